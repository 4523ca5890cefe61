// The four answers about each channel's databases, in the words of `kingbus status`.

import { find, h, render } from "./dom.js";
import { rank } from "./words.js";

const QUESTIONS = { primary: "Primary", commits: "Commits", successor: "Automatic failover", guards: "Guards" };
const OPEN_MAX = 2; // more channels would push the problems off the first screen

const urgency = (site) => Math.min(...Object.keys(QUESTIONS).map((key) => rank(site[key].severity)));

// The words up to the first colon are the answer itself, and the rest explains the answer.
function wording(text) {
  const [, answer, explanation] = /^(.*?)(?:: (.*))?$/s.exec(text);
  return h("p", null, h("strong", null, answer), explanation && [h("span", { class: "colon" }, ": "), h("span", null, explanation)]);
}

function answers(site) {
  const answer = ([key, question]) =>
    h(
      "div",
      { class: site[key].severity, "data-question": key },
      h("dt", null, question, site.channel && [" ", h("span", { class: "tag" }, site.channel)]),
      h("dd", null, h("span", { class: "mark", role: "img", "aria-label": site[key].severity }), wording(site[key].text)),
    );
  return h("dl", { key: site.channel }, Object.entries(QUESTIONS).map(answer));
}

export function showAnswers({ sites }) {
  const rows = [...sites].sort((a, b) => urgency(a) - urgency(b)).map(answers);
  const rest = rows.splice(rows.length > OPEN_MAX + 1 ? OPEN_MAX : rows.length);
  const more = h("details", null, h("summary", null, `${rest.length} more channels`), rest);
  render(find("answers"), rows, rest.length > 0 && more);
}
