// The table of all replicas, with search and sort.

import { find, h, render } from "./dom.js";
import { byName, duration, isKnown, moment, number, rank, size } from "./words.js";

const STATES = ["refused", "cut off", "lagging", "away", "attached"];

// Lag is no part of the default order of healthy replicas, or their rows would never stand still.
const urgency = ({ severity, state, lag_seconds: lag }) =>
  10 * rank(severity) + STATES.indexOf(state) + (state === "lagging" ? 1 / lag : 0);

// A relay knows what it has sent, not what a replica has applied.
function sent({ node, since, lag_bytes: bytes, lag_seconds: seconds }) {
  if (!node) return since ? `last seen ${moment(since)}` : "";
  if (bytes === 0) return "all";
  return isKnown(seconds) ? `${duration(seconds)} behind` : "unknown";
}

function cutOff({ state, seconds_until_cut_off: left }) {
  if (state === "cut off") return "what it needs is purged";
  return isKnown(left) ? `in ${duration(left)}${state === "attached" ? " if it stops" : ""}` : "";
}

// A recorded server has the same name here as in the picture and among the instances.
const nameOf = ({ instance, name }) => instance ?? name;
const link = ({ node, tls, semi_sync: semiSync }) => node && `${tls || "not encrypted"}${semiSync ? ", semi-sync" : ""}`;

// `value` is what a column is sorted by, the most interesting first.
const COLUMNS = [
  { name: "Replica", text: nameOf, value: nameOf },
  { name: "State", text: (row) => h("span", { class: `mark ${row.severity || "ok"}` }, row.state), value: urgency },
  { name: "Sent", text: sent, value: (row) => -(row.lag_seconds ?? -1), isDescending: true },
  { name: "Unsent", text: (row) => row.lag_bytes > 0 && size(row.lag_bytes), value: (row) => -(row.lag_bytes ?? -1), isDescending: true },
  { name: "Member", text: (row) => row.node, value: (row) => row.node ?? "" },
  { name: "Cut off", text: cutOff, value: (row) => row.seconds_until_cut_off ?? Number.MAX_VALUE },
  { name: "Connection", text: link, value: (row) => link(row) ?? "" },
];

let all = [];
let order = { column: COLUMNS[1], direction: 1 };

// "3 away" and so on, for each state but the usual one.
export function statesOf(rows) {
  return STATES.slice(0, -1).flatMap((state) => {
    const found = rows.filter((row) => row.state === state).length;
    return found ? [`${number(found)} ${state}`] : [];
  });
}

function matches(row, word) {
  if (word.startsWith("member:")) return word === `member:${(row.node ?? "none").toLowerCase()}`;
  // A short word would be found in every other uuid.
  const texts = [row.name, row.instance, row.node, row.state, row.channel, link(row), word.length >= 8 && row.uuid];
  return word === String(row.server_id) || texts.some((text) => text && text.toLowerCase().includes(word));
}

function compare(a, b) {
  const [x, y] = [order.column.value(a), order.column.value(b)];
  return order.direction * (typeof x === "string" ? byName(x, y) : x - y) || byName(nameOf(a), nameOf(b));
}

function heading(column) {
  const isSorted = order.column === column;
  const sort = () => {
    order = { column, direction: order.column === column ? -order.direction : 1 };
    showFromTop();
  };
  const direction = order.direction > 0 === Boolean(column.isDescending) ? "descending" : "ascending";
  return h(
    "th",
    { scope: "col", "aria-sort": isSorted ? direction : undefined },
    h("button", { type: "button", onclick: sort }, column.name),
  );
}

function line(row) {
  const [name, ...others] = COLUMNS.map(({ text }) => text(row));
  const title = [row.name, row.uuid, row.server_id && `server id ${row.server_id}`].filter(Boolean).join("\n");
  return h(
    "tr",
    { key: `${row.channel} ${row.uuid || row.name}`, class: row.severity || undefined },
    h("th", { scope: "row", title }, name),
    others.map((text) => h("td", null, text)),
  );
}

function show() {
  const words = find("search").value.toLowerCase().split(/\s+/).filter(Boolean);
  const rows = all.filter((row) => words.every((word) => matches(row, word))).sort(compare);
  render(find("columns"), COLUMNS.map(heading));
  render(find("replicas"), rows.map(line));
  render(find("matches"), words.length ? `${number(rows.length)} of ${number(all.length)}` : number(all.length));
  find("table").hidden = all.length === 0;
  find("no-replicas").hidden = rows.length > 0;
}

function showFromTop() {
  show();
  find("table").querySelector(".scroll").scrollTop = 0;
}

export function showReplicas({ replicas }) {
  all = replicas;
  show();
}

export function searchFor(text) {
  find("search").value = text;
  find("search").focus();
  showFromTop();
}

find("search").addEventListener("input", showFromTop);
