// Throughput and lag of the last minutes. What is unknown is a gap, not a zero.

import { find, h, render } from "./dom.js";
import { duration, isKnown, size } from "./words.js";

const HEIGHT = 100;
// In the order of a sample's values. `least` keeps noise from filling the height.
const CHARTS = [
  { name: "Throughput", words: (bytes) => `${size(bytes)}/s`, least: 1000 },
  { name: "Relay behind the source", words: duration, least: 5 },
  { name: "Sending to the slowest replica", words: duration, least: 5 },
];

// The stretches without a gap, as lists of points.
function stretches(values, top) {
  const found = [[]];
  values.forEach((value, at) => {
    if (isKnown(value)) found.at(-1).push([at, (HEIGHT * (1 - value / top)).toFixed(1)]);
    else found.push([]);
  });
  return found.filter((points) => points.length);
}

function chart({ name, words, least }, values, seconds) {
  const known = values.filter(isKnown);
  if (!known.length) return null;
  const peak = Math.max(0, ...known);
  const parts = stretches(values, Math.max(least, peak));
  const line = (points) => `M${points[0]} ${points.map((point) => `L${point}`).join(" ")}`;
  const area = (points) => `${line(points)} V${HEIGHT} H${points[0][0]} Z`;
  const last = values.slice(-2).findLast(isKnown); // another member's newest sample may be on its way
  return h(
    "figure",
    { key: name, class: "panel" },
    h("figcaption", null, h("h2", null, name), h("strong", null, isKnown(last) ? words(last) : "–")),
    h(
      "svg",
      { viewBox: `0 0 ${values.length - 1} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
      h("path", { class: "area", d: parts.map(area).join(" ") }),
      h("path", { class: "line", d: parts.map(line).join(" ") }),
    ),
    h(
      "p",
      { class: "note" },
      h("span", null, `last ${duration(seconds)}`),
      h("span", null, `peak ${words(peak)}`),
    ),
  );
}

export function showCharts({ history: { samples, step_seconds: step } }) {
  const valuesOf = (at) => samples.map((sample) => sample[at]);
  const charts = CHARTS.map((each, at) => chart(each, valuesOf(at), samples.length * step));
  render(find("charts"), charts);
  find("charts").hidden = !charts.some(Boolean);
}
