// Logs in, follows the node's data, and hands it to the parts of the page. The node judges; the
// page only shows.
//
//   health, answers, topology, instances, counts, replicas, events, charts   one part each
//   servers   the database servers and guards in the topology
//   actions   the dialogs that change something
//   node      requests;   dom   updates of the document;   words   numbers and times

import { showAnswers } from "./answers.js";
import { showCharts } from "./charts.js";
import { showCounts } from "./counts.js";
import { find } from "./dom.js";
import { showEvents } from "./events.js";
import { showHeadline, showProblems } from "./health.js";
import { showInstances } from "./instances.js";
import { SILENT_MS, token, watch } from "./node.js";
import { showReplicas } from "./replicas.js";
import { showTopology } from "./topology.js";
import { duration, moment } from "./words.js";

let facts = {};
let heardAt = 0;
let shownAt = 0;
let failure = "";

function take(news) {
  // After an upgrade, the data may not fit this script.
  if (facts.version && news.version && news.version !== facts.version) location.reload();
  facts = { ...facts, ...news };
  if (!news.members) return;
  shownAt = Date.now();
  failure = "";
  document.body.classList.remove("stale");
  find("silence").hidden = true;
  find("facts").hidden = find("answers").hidden = find("problems").hidden = false;
  find("facts").classList.toggle("only-relay", facts.sites.length === 0);
  find("leave").hidden = !token.get();
  const { node, role } = facts.viewer ?? {};
  find("viewer").textContent = node ? `${facts.version} · on ${node} · role ${role}` : "";
  showHeadline(facts.headline);
  for (const show of [showAnswers, showProblems, showCounts, showEvents, showInstances, showReplicas, showCharts]) show(facts);
  find("past").hidden = [...find("past").children].every((panel) => panel.hidden);
  showTopology(facts); // last, because its lines depend on the layout
}

// What the node said last may no longer be true, so it loses its colours.
function lose(reason, detail) {
  document.body.classList.add("stale");
  showHeadline({ word: "DOWN", severity: "down", text: reason });
  const rest = shownAt ? ` Everything below is from ${moment(shownAt)}.` : "";
  const wayOut = "If none is, and commits wait for the relay: kingbus source semi-sync off HOST:PORT --as USER";
  find("silence").textContent = `${detail}${rest} Other members may still be up: open the page of one. ${wayOut}`;
  find("silence").hidden = false;
}

function checkSilence() {
  const silent = Date.now() - heardAt;
  if (failure) lose(failure, "This node refuses to send data.");
  else if (silent > SILENT_MS) lose("this node has said nothing", `No data for ${duration(silent / 1000)}.`);
}

async function follow() {
  heardAt = Date.now();
  const checks = setInterval(checkSilence, 500);
  const refusal = await watch({
    take,
    heard: () => (heardAt = Date.now()),
    failed: (message) => (failure = message),
  });
  clearInterval(checks);
  askToken(refusal);
}

function askToken(refusal) {
  find("refusal").textContent = token.get() ? refusal : "";
  token.forget();
  document.body.classList.remove("stale");
  for (const id of ["facts", "answers", "problems", "silence", "leave"]) find(id).hidden = true;
  find("viewer").textContent = "";
  find("login").hidden = false;
  showHeadline({ text: "Log in to see this cluster" });
  find("token").focus();
}

find("login").addEventListener("submit", (event) => {
  event.preventDefault();
  token.set(find("token").value.trim());
  find("token").value = "";
  find("login").hidden = true;
  follow();
});

find("leave").addEventListener("click", () => {
  token.forget();
  location.reload();
});

follow();
