// The database servers and the guards, as they are drawn in the topology.

import { h } from "./dom.js";
import { byName, count, number, rank } from "./words.js";

const NAMED_MAX = 3; // in one place of the picture; further servers become small marks

export const isPrimary = ({ role }) => role === "primary";
export const isFormerPrimary = ({ role }) => role === "former primary";
export const isSuccessor = ({ fitness }) => fitness === "successor";
export const instancesOf = (sites) => sites.flatMap(({ channel, instances }) => instances.map((row) => ({ ...row, channel })));
export const byUrgency = (a, b) =>
  rank(a.severity) - rank(b.severity) || isSuccessor(b) - isSuccessor(a) || byName(a.address, b.address);

// A dead server has the red cross even if the site can spare the server.
const lookOf = ({ severity, state }) => (state === "down" ? "down" : severity);
export const stateMark = (row) => h("span", { class: `mark ${lookOf(row)}` }, row.state);

function serverBox(row) {
  return h(
    "div",
    { key: `${row.channel} ${row.address}`, class: `box server ${lookOf(row)}`, title: row.reason || undefined, "data-address": row.address },
    h("strong", null, row.address),
    stateMark(row),
    isSuccessor(row) && h("span", { class: "tag successor" }, "would take over"),
    isFormerPrimary(row) && h("span", { class: "tag" }, "former primary"),
  );
}

function smallMarks(rows, areFurther) {
  const mark = (row) => {
    const { address, state } = row;
    const name = `${address}: ${state}`;
    return h("span", { key: address, class: `mark ${lookOf(row)}`, role: "img", title: name, "aria-label": name, "data-address": address });
  };
  const label = areFurther ? `${number(rows.length)} more` : count(rows.length, "instance");
  return h("div", { key: "marks", class: "box marks" }, h("strong", null, label), rows.map(mark));
}

// Draws every server. Where there are many, only the successor and servers in trouble have their names.
export function serverBoxes(rows) {
  const sorted = [...rows].sort(byUrgency);
  if (sorted.length <= NAMED_MAX) return sorted.map(serverBox);
  const troubled = sorted.filter(({ severity }) => severity !== "ok").slice(0, NAMED_MAX);
  const named = sorted.filter((row) => isSuccessor(row) || troubled.includes(row));
  const rest = sorted.filter((row) => !named.includes(row));
  return [named.map(serverBox), rest.length > 0 && smallMarks(rest, named.length > 0)];
}

export function guardBox({ guards, guard_rows: rows }) {
  const line = ({ name, state, severity }) =>
    h("p", { key: name }, h("span", { class: `mark ${severity}` }, state), " ", name && h("span", { class: "note" }, name));
  return h(
    "div",
    { class: `box guards ${guards.severity}` },
    h("strong", null, "Guards"),
    rows.length ? rows.map(line) : h("p", { class: "note" }, guards.text),
  );
}
