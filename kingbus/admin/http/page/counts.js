// The figures of the relay.

import { find, h, render } from "./dom.js";
import { statesOf } from "./replicas.js";
import { count, duration, isKnown, moment, number } from "./words.js";

function tile(name, value, note) {
  return h("div", null, h("dt", null, name), h("dd", { class: "figure" }, value), h("dd", null, note));
}

const share = (part, whole) => [number(part), " ", h("small", null, `of ${number(whole)}`)];

function members({ members: all }) {
  const leader = all.find(({ role }) => role === "leader");
  const up = all.filter(({ isUp }) => isUp).length;
  return tile("Members up", share(up, all.length), leader ? `${leader.name} is the leader` : "no leader");
}

function replicas({ replicas: all, members: nodes }) {
  const unlisted = nodes.reduce((sum, member) => sum + member.replicas_left_out, 0);
  const attached = all.filter(({ node }) => node);
  const lags = attached.map(({ lag_seconds: seconds }) => seconds);
  const unknown = lags.filter((seconds) => !isKnown(seconds)).length;
  const notes = [
    ...statesOf(all),
    unknown && `${number(unknown)} with unknown lag`,
    unlisted && `${number(unlisted)} not listed`,
  ].filter(Boolean);
  // This says nothing about the source: the relay itself may be behind.
  const usual = all.length ? `sending is ${duration(Math.max(0, ...lags))} behind the relay` : "none has connected";
  const note = notes.join(", ") || usual;
  return tile("Replicas attached", share(attached.length + unlisted, all.length + unlisted), note);
}

function lag({ sources }) {
  const known = sources.filter(({ mysql_addr: address, status }) => address || !status);
  if (!known.length) return tile("Relay lag", "–", "no source is set");
  const lags = known.map((source) => source.seconds_behind_source);
  if (known.every(({ status }) => !status)) return tile("Relay lag", "unknown", "the leader does not report");
  const running = known.filter(({ status }) => status === "running").length;
  const one = running ? "behind the source" : "not receiving";
  const note = known.length > 1 ? `${running} of ${known.length} sources running` : one;
  return tile("Relay lag", lags.every(isKnown) ? duration(Math.max(...lags)) : "unknown", note);
}

const reach = ({ since }, now) => (since ? duration(now - since) : "unknown");

function log({ logs, now }) {
  const held = Object.entries(logs).flatMap(([channel, files]) => (files ? [{ channel, ...files }] : []));
  if (!held.length) return tile("Log reaches back", "–", "no file yet");
  const shortest = held.reduce((a, b) => (b.since > a.since ? b : a));
  const { oldest, files } = shortest;
  const channel = shortest.channel ? `channel ${shortest.channel}` : "the default channel";
  const note = held.length > 1 ? `shortest, in ${channel}` : `${count(files, "file")} from ${oldest}`;
  return tile("Log reaches back", reach(shortest, now), note);
}

function archive({ archive: status, archived, now }) {
  if (!status) return null;
  const end = status.recoverable_until ? `complete until ${moment(status.recoverable_until)}` : "nothing is archived yet";
  return tile("Archive reaches back", archived ? reach(archived, now) : "–", end);
}

export function showCounts(facts) {
  render(find("counts"), [members, replicas, lag, log, archive].map((make) => make(facts)));
}
