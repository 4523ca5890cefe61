// What happened lately, who changed what, and the steps of the last failover.

import { find, h, render } from "./dom.js";
import { moment } from "./words.js";

const keyOf = ({ time, text }) => `${time} ${text}`;

function line(event) {
  const { time, kind, text } = event;
  return h(
    "li",
    { key: keyOf(event), "data-kind": kind },
    h("time", { datetime: time, title: time }, moment(time)),
    h("span", null, text),
  );
}

export function showEvents({ lately, failover_steps: steps, sites }) {
  render(find("failover-steps"), steps.map(line));
  find("failover").hidden = steps.length === 0;
  find("failover").classList.toggle("earlier", !sites.some((site) => site.recent_failover));
  const told = new Set(steps.map(keyOf));
  const others = lately.filter((event) => !told.has(keyOf(event)));
  render(find("lately"), others.map(line));
  find("events").hidden = others.length === 0;
}
