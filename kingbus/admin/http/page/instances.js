// The table of the recorded database servers of all channels.

import { find, h, render } from "./dom.js";
import { byUrgency, instancesOf, isPrimary, isSuccessor, stateMark } from "./servers.js";
import { duration, isKnown, moment, number } from "./words.js";

function fitness(row) {
  const word = isSuccessor(row) ? h("span", { class: "tag successor" }, row.fitness) : row.fitness;
  // The row already has the address and the state, with which many reasons begin.
  const reason = row.reason.replace(`${row.address}: `, "").replace(`${row.address} is ${row.state}: `, "");
  return [word, reason && `: ${reason}`];
}

const COLUMNS = [
  { name: "Instance", text: (row) => [row.address, row.channel && [" ", h("span", { class: "tag" }, row.channel)]] },
  { name: "Role", text: (row) => row.role },
  { name: "State", text: stateMark },
  { name: "Lag", text: (row) => isKnown(row.lag) && duration(row.lag) },
  { name: "Priority", text: (row) => row.priority },
  { name: "Fitness", text: fitness },
  { name: "Verified", text: (row) => (row.verified_at ? moment(row.verified_at) : "never") },
];

function line(row) {
  const [first, ...others] = COLUMNS;
  return h(
    "tr",
    { key: `${row.channel} ${row.address}`, class: row.severity === "ok" ? undefined : row.severity },
    h("th", { scope: "row" }, first.text(row)),
    others.map(({ name, text }) => h("td", { "data-column": name }, text(row))),
  );
}

export function showInstances({ sites }) {
  const rows = instancesOf(sites).sort((a, b) => isPrimary(b) - isPrimary(a) || isSuccessor(b) - isSuccessor(a) || byUrgency(a, b));
  render(find("instance-columns"), COLUMNS.map(({ name }) => h("th", { scope: "col" }, name)));
  render(find("instance-rows"), rows.map(line));
  render(find("instance-count"), number(rows.length));
  find("instances").hidden = rows.length === 0;
}
