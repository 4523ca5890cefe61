"use strict";
// Facts reach the page as text nodes only: names and errors come from others.

const find = (id) => document.getElementById(id);
const SILENT_MS = 3500;
let facts = {};
let heard = 0;

// Talking to the node.

function headers() {
  const token = sessionStorage.getItem("token");
  if (!token) return {};
  // Each character of a header is a byte, and passwords are UTF-8.
  return { Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(token))}` };
}

async function ask(method, path, body) {
  const reply = await fetch(path, { method, headers: headers(), body: body && JSON.stringify(body) });
  const said = await reply.json();
  if (!reply.ok) {
    const error = new Error(said.hint ? `${said.message} (${said.hint})` : said.message);
    error.status = reply.status;
    throw error;
  }
  return said.data;
}

async function watch() {
  for (;;) {
    try {
      const reply = await fetch("/live", { headers: headers() });
      if (reply.status === 401 || reply.status === 403) {
        askToken((await reply.json()).message);
        return;
      }
      if (!reply.ok) throw new Error((await reply.json()).message);
      await read(reply.body.pipeThrough(new TextDecoderStream()).getReader());
    } catch (error) {
      if (!(error instanceof TypeError)) say("DOWN", error.message); // a TypeError: no connection
    }
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

async function read(reader) {
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const events = (text + value).split("\n\n");
    text = events.pop();
    heard = Date.now();
    for (const event of events) {
      if (event.startsWith("data: ")) take(JSON.parse(event.slice("data: ".length)));
    }
  }
}

function take(news) {
  facts = { ...facts, ...news };
  if (facts.members) show();
}

setInterval(() => {
  if (heard && Date.now() - heard > SILENT_MS) {
    say("DOWN", `this node has said nothing for ${Math.round((Date.now() - heard) / 1000)} s`);
  }
}, 1000);

function askToken(message) {
  find("refusal").textContent = sessionStorage.getItem("token") ? message : "";
  sessionStorage.removeItem("token");
  find("login").hidden = false;
  find("main").hidden = find("leave").hidden = true;
  say("", "");
  find("token").focus();
}

find("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", find("token").value.trim());
  find("token").value = "";
  find("login").hidden = true;
  watch();
});

find("leave").addEventListener("click", () => {
  sessionStorage.removeItem("token");
  location.reload();
});

// Showing the facts.

function make(tag, text = "", kind = "") {
  const element = document.createElement(tag);
  element.textContent = text;
  element.className = kind;
  return element;
}

function say(status, text) {
  const words = `${status} ${text}`.trim();
  const verdict = find("verdict");
  if (verdict.textContent !== words) verdict.textContent = words; // it is read aloud when it changes
  verdict.className = status.toLowerCase();
  document.title = status ? `${status} kingbus` : "kingbus";
}

function duration(seconds) {
  for (const [size, unit] of [[86400, "d"], [3600, "h"], [60, "min"]]) {
    if (seconds >= 2 * size) return `${Math.floor(seconds / size)} ${unit}`;
  }
  return `${Math.floor(seconds)} s`;
}

const nameOf = (replica) => replica.name ?? `${replica.host} (${replica.uuid})`;
const behind = (seconds) => (seconds === null || seconds === undefined ? "" : `${duration(seconds)} behind`);
const lagOf = (replica) => (replica.lag_bytes === 0 ? "up to date" : behind(replica.lag_seconds));
const mayOperate = () => ["operate", "admin"].includes(facts.viewer?.role);

function card(id, name, lines, { isOff = false, actions = [], url = "" } = {}) {
  const item = make("li", "", isOff ? "card off" : "card");
  item.id = id;
  const title = make("strong", url ? "" : name);
  if (url) title.append(Object.assign(make("a", name), { id: `${id}-link`, href: url }));
  item.append(title, ...lines.filter(Boolean).map((line) => make("p", line)));
  actions.forEach(([label, act], number) => {
    const button = make("button", label);
    button.type = "button";
    button.id = `${id}-${number}`;
    button.addEventListener("click", act);
    item.append(button);
  });
  return item;
}

function sourceCard(source, number) {
  const address = source.current_addr || source.mysql_addr;
  const semiSync = source.semi_sync ? `semi-sync ${source.semi_sync_active ? "on" : "not active"}` : "";
  const lines = [
    source.channel && `channel ${source.channel}`,
    source.status ?? "unknown",
    source.error,
    behind(source.seconds_behind_source), // a phone has no lines between the cards
    source.source_version && `version ${source.source_version}`,
    semiSync,
    address && source.tls && `TLS ${source.tls}`,
  ];
  const actions = [["Fail over", () => askFailover(source)], ["Purge files", () => askPurge(source.channel)]];
  return card(`source-${number}`, address || (source.error ? "not known now" : "none"), lines, {
    isOff: Boolean(address) && source.status !== "running",
    actions: mayOperate() && address ? actions : [],
  });
}

function memberCard(member) {
  const since = member.since && `since ${new Date(member.since).toLocaleString()}`;
  const state = member.isUp ? (member.problem ? "no answer" : "up") : "down";
  // Its own page; an address of a loopback is good only where this page is from the same machine.
  const url = member.adminURLs.find((each) => /^https?:/.test(each) && each !== location.origin);
  const canLead = mayOperate() && member.role === "voter" && member.isUp;
  return card(
    `member-${member.Id}`,
    member.name,
    [`${member.role}, ${state}`, since, member.problem, member.listener && `replicas at ${member.listener}`],
    { isOff: state !== "up", actions: canLead ? [["Make leader", () => askTransfer(member.name)]] : [], url },
  );
}

function replicaCard(replica, number) {
  const left = replica.seconds_until_cut_off;
  const isAway = !replica.node;
  const cutOff = `cut off in ${duration(left)}${replica.lag_bytes === 0 ? " if it stops" : ""}`;
  const lines = [
    isAway ? `away since ${new Date(replica.last_seen).toLocaleString()}` : `at ${replica.node}`,
    isAway ? replica.refusal && "refused with error 1236" : lagOf(replica),
    replica.is_cut_off ? "is cut off: what it needs is purged" : left !== null && cutOff,
  ];
  return card(`replica-${number}`, nameOf(replica), lines, { isOff: isAway });
}

function show() {
  const focused = document.activeElement?.id;
  find("main").hidden = false;
  find("leave").hidden = !sessionStorage.getItem("token");
  say(facts.verdict.status, facts.verdict.reason);
  find("warnings").replaceChildren(...facts.warnings.map((text) => make("li", text)));
  find("sources").replaceChildren(...facts.sources.map(sourceCard));
  find("members").replaceChildren(...facts.members.map(memberCard));
  const replicas = [...facts.replicas, ...facts.away].map(replicaCard);
  if (facts.left_out) replicas.push(make("li", `and ${facts.left_out} more`));
  find("replicas").replaceChildren(...(replicas.length ? replicas : [make("li", "none")]));
  find("lately").replaceChildren(
    ...facts.lately.map(({ time, text }) => make("li", `${new Date(time).toLocaleString()}  ${text}`)),
  );
  draw();
  if (focused) find(focused)?.focus();
}

function draw() {
  const lines = find("lines");
  const frame = lines.getBoundingClientRect();
  const shapes = [];
  const line = (from, to, text, isOff) => {
    if (!from || !to) return;
    const [a, b] = [from.getBoundingClientRect(), to.getBoundingClientRect()];
    const [x1, y1] = [a.right - frame.left, a.top + a.height / 2 - frame.top];
    const [x2, y2] = [b.left - frame.left, b.top + b.height / 2 - frame.top];
    const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
    const middle = (x1 + x2) / 2;
    path.setAttribute("d", `M${x1},${y1} C${middle},${y1} ${middle},${y2} ${x2},${y2}`);
    if (isOff) path.setAttribute("class", "off");
    const label = document.createElementNS("http://www.w3.org/2000/svg", "text");
    label.setAttribute("x", middle);
    label.setAttribute("y", (y1 + y2) / 2 - 4);
    label.textContent = text;
    shapes.push(path, label);
  };
  const leader = facts.members.find((member) => member.role === "leader");
  facts.sources.forEach((source, number) => {
    if (!leader || !source.mysql_addr) return;
    const lag = behind(source.seconds_behind_source) || source.status;
    line(find(`source-${number}`), find(`member-${leader.Id}`), lag, source.status !== "running");
  });
  const ids = new Map(facts.members.map((member) => [member.name, member.Id]));
  facts.replicas.forEach((replica, number) => {
    line(find(`member-${ids.get(replica.node)}`), find(`replica-${number}`), lagOf(replica), false);
  });
  lines.replaceChildren(...shapes);
}

addEventListener("resize", () => facts.members && draw());

// What may be done here. Each action names its consequence, and is performed only when confirmed.

let perform = null;

function openDialog(question, consequence, label, act, choice = null) {
  perform = act;
  find("question").textContent = question;
  find("consequence").textContent = consequence;
  find("confirm").textContent = label;
  find("confirm").disabled = Boolean(choice?.changed); // until that has named the consequence
  find("problem").textContent = "";
  find("choice").hidden = !choice;
  find("chosen").required = Boolean(choice);
  find("chosen").value = "";
  find("chosen").oninput = choice?.changed ?? null;
  find("choice-name").textContent = choice?.name ?? "";
  find("choices").replaceChildren(
    ...(choice?.from ?? []).map((value) => Object.assign(document.createElement("option"), { value })),
  );
  find("dialog").showModal();
}

find("dialog").querySelector("form").addEventListener("submit", async (event) => {
  if (event.submitter?.value !== "confirm") return;
  event.preventDefault();
  find("confirm").disabled = true;
  find("problem").textContent = "";
  const chosen = find("chosen").value;
  try {
    await perform(chosen.trim());
    find("dialog").close();
  } catch (error) {
    find("problem").textContent = error.message;
  }
  if (!find("chosen").oninput || find("chosen").value === chosen) find("confirm").disabled = false;
});

function askTransfer(name) {
  openDialog(`Make ${name} the leader?`, "Writing pauses for a moment. Replicas notice nothing.", "Make leader", () =>
    ask("POST", "/leader/transfer", { name }),
  );
}

const ofChannel = (channel) => (channel ? { channel } : {});

function askFailover({ channel, mysql_addrs: known, current_addr: current }) {
  const others = (known ?? []).filter((each) => each !== current);
  openDialog(
    "Pull from another source?",
    "It is compared with what the relay has. If it lacks something, nothing changes.",
    "Fail over",
    (to) => ask("PUT", "/binlog/syncer/failover", { to, ...ofChannel(channel) }),
    { name: "New source (HOST:PORT)", from: others },
  );
}

async function askPurge(channel) {
  const query = (words) => new URLSearchParams({ ...words, ...ofChannel(channel) });
  let files = [];
  try {
    files = await ask("GET", `/binlog/files?${query({ gtids: false })}`);
  } catch (error) {
    say(facts.verdict.status, error.message);
    return;
  }
  const consequenceOf = async (to) => {
    try {
      const lost = await ask("GET", `/binlog/purge?${query({ to })}`);
      return lost.length
        ? `These replicas were last reading files before it, and may be cut off: ${lost.map(nameOf).join(", ")}`
        : "No known replica needs the files before it.";
    } catch (error) {
      return `It is not known which replicas this would cut off: ${error.message}`;
    }
  };
  const changed = async () => {
    const to = find("chosen").value.trim();
    find("consequence").textContent = "";
    find("confirm").disabled = true;
    if (!files.some((file) => file.name === to)) return;
    const consequence = await consequenceOf(to);
    // By now another file may be chosen, or another dialog open.
    if (find("chosen").oninput !== changed || find("chosen").value.trim() !== to) return;
    find("consequence").textContent = consequence;
    find("confirm").disabled = false;
  };
  openDialog("Purge files on all members?", "", "Purge", (to) => ask("POST", "/binlog/purge", { to, ...ofChannel(channel) }), {
    name: "Keep this file and those after it",
    from: files.map((file) => file.name),
    changed,
  });
}

watch();
