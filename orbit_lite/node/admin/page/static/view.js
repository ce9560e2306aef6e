// Shows one state of the cluster. Cluster data is rendered as text, never HTML.

const $ = id => document.getElementById(id);
const whole = new Intl.NumberFormat("en");

/* Characters that change the direction of text can make one key or amount look like another. */
const DIRECTIONS = /[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
const escaped = text => text.replace(DIRECTIONS, found => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`);

function escapeAll(node) {
  const shown = node.nodeType === Node.TEXT_NODE ? "data" : "title";
  if (node[shown] && node[shown] !== escaped(node[shown])) node[shown] = escaped(node[shown]);
  node.childNodes.forEach(escapeAll);
}

// It runs before the browser paints, whichever script has written the text. The values of forms stay as they are.
new MutationObserver(changes => new Set(changes.map(change => change.target)).forEach(escapeAll))
  .observe(document, { subtree: true, childList: true, characterData: true, attributeFilter: ["title"] });

function element(tag, name = "", text = "") {
  const made = document.createElement(tag);
  if (name) made.className = name;
  made.textContent = text;
  return made;
}

function entry(...parts) {
  const row = element("li");
  row.append(...parts);
  return row;
}

function milliseconds(value) {
  if (value === null) return "–";
  if (value >= 1000) return `${(value / 1000).toFixed(value < 10000 ? 1 : 0)} s`;
  return `${value.toFixed(value < 10 ? 1 : 0)} ms`;
}

/* Returns a call's duration, given in milliseconds. Nodes tell durations apart up to an hour. */
function latency(value) {
  if (value > 3600000) return "> 1 h";
  if (value >= 120000) return `${Math.round(value / 60000)} min`;
  return value && value < 1 ? `${Math.round(value * 1000)} µs` : milliseconds(value);
}

function span(seconds) {
  for (const [unit, size] of [["d", 86400], ["h", 3600], ["min", 60]]) {
    if (seconds >= size) return `${Math.floor(seconds / size)} ${unit}`;
  }
  return `${seconds} s`;
}

const days = seconds => count(Math.floor(seconds / 86400), "day", "days");
const clock = seconds => new Date(seconds * 1000).toLocaleTimeString("en-GB");
const dated = ms => new Date(ms).toLocaleString("en-GB");
const isSameDay = (ms, other) => new Date(ms).toDateString() === new Date(other).toDateString();
/* Returns a time, with its date unless that is the date of `near`. */
const moment = (ms, near) => isSameDay(ms, near) ? clock(ms / 1000) : dated(ms);
const count = (number, one, many) => `${whole.format(number)} ${number === 1 ? one : many}`;
const kind = node => node.state.replace(" ", "-");
/* Returns a text without the blanks that copying has left around it. */
const trimmed = text => text.replace(/^[\s\u200b]+|[\s\u200b]+$/g, "");
const latest = values => values[values.length - 1] ?? 0;

/* Keeps one child of `parent` for each item, and updates it: the focused element keeps its focus. */
function list(parent, items, key, make, update) {
  const before = new Map([...parent.children].map(child => [child.dataset.key, child]));
  items.forEach((item, place) => {
    const name = String(key(item));
    const child = before.get(name) ?? make(item);
    child.dataset.key = name;
    before.delete(name);  // another item may have the same key
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place] ?? null);
    update(child, item);
  });
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  const empty = $(`no-${parent.id}`);
  if (empty) empty.hidden = items.length > 0;
}

// ---------------------------------------------------------------- the sentence on top

/* Returns what works, and what does not: as sentences, of which those about runs name their status. */
function headline(state) {
  const { nodes, leader } = state;
  const troubled = nodes.filter(node => node.state !== "up");
  if (state.has_consensus && !leader) {
    const down = nodes.filter(node => node.state === "down");
    return ["Nobody leads the cluster.", [[`${down.length ? `${statesOf(down)} ` : ""}Nothing can be saved.`]]];
  }
  const work = [];
  if (state.failed_runs) work.push([`${count(state.failed_runs, "run has", "runs have")} failed.`, "failed"]);
  if (state.paused_runs) work.push([`${count(state.paused_runs, "run is", "runs are")} paused.`, "paused"]);
  if (state.parked_count) work.push([`${count(state.parked_count, "scheduled call is", "scheduled calls are")} parked.`]);
  if (!troubled.length) return [["The node works.", "Both nodes work."][nodes.length - 1] ?? `All ${nodes.length} nodes work.`, work];
  return [`${nodes.length - troubled.length} of ${nodes.length} nodes work.`, [[statesOf(troubled)], ...work]];
}

/* Returns a sentence that names the first of these nodes, each with its state. */
function statesOf(nodes) {
  const words = nodes.slice(0, 4).map(node => `${unbroken(node.name)} is ${node.state}`);
  if (nodes.length > 4) words.push(`${nodes.length - 4} more`);
  return `${words.join(", ")}.`;
}

function showTrouble(sentences) {
  const make = ([, status]) => {
    const sentence = element("span");
    sentence.append("", status ? Object.assign(element("a"), { href: addressOf("runs", { status }) }) : element("span"));
    return sentence;
  };
  list($("trouble"), sentences, ([, status]) => status, make, (sentence, [text]) => {
    const gap = sentence.previousSibling ? " " : "";
    if (sentence.textContent === gap + escaped(text)) return;
    sentence.firstChild.data = gap;
    sentence.lastChild.textContent = text;
  });
}

let viewTitle = "";
let clusterName = "";

function setTitle(title) {
  viewTitle = title;
  document.title = [viewTitle, clusterName, "orbit-lite"].filter(Boolean).join(" · ");
}

/* Keeps a name in one line. */
const unbroken = name => name.replaceAll("-", "\u2011");

function say(place, text) {
  if ($(place).textContent !== escaped(`${text}`)) $(place).textContent = text;  // screen readers read each change
}

function summary(state) {
  const actors = state.nodes.reduce((sum, node) => sum + node.actors, 0);
  const parts = state.leader ? [`${state.leader} leads`] : [];
  parts.push(count(actors, "actor is active", "actors are active"));
  return parts.join(" · ");
}

function top(state) {
  const [works, trouble] = headline(state);
  say("headline", works);
  showTrouble(trouble);
  $("summary").textContent = summary(state);
  $("cluster").textContent = `cluster ${state.cluster}`;
  const problems = state.nodes.filter(node => node.state === "not ready").map(node => `${node.name}: ${node.problems[0]}`);
  if (problems.length > 5) problems.splice(4, Infinity, `and ${problems.length - 4} more nodes are not ready`);
  list($("problems"), problems, problem => problem, () => element("li"), (row, text) => { row.textContent = text; });
  clusterName = state.cluster;
  setTitle(viewTitle);
}

// ---------------------------------------------------------------- nodes

const RADIUS = 66;

function orbit(state) {
  const svg = $("orbit");
  if (!svg.firstChild) draw(svg, "circle", { class: "path", r: RADIUS });
  const { nodes } = state;
  const places = new Map(nodes.map((node, number) => {
    const angle = 2 * Math.PI * number / nodes.length - Math.PI / 2;
    return [node.name, [RADIUS * Math.cos(angle), RADIUS * Math.sin(angle)]];
  }));
  const drawn = new Map([...svg.querySelectorAll("g")].map(group => [group.dataset.name, group]));
  const most = Math.max(1, ...nodes.map(node => latest(node.calls)));
  for (const node of nodes) {
    const [x, y] = places.get(node.name);
    const group = drawn.get(node.name) ?? draw(svg, "g");
    drawn.delete(node.name);
    if (!group.firstChild) {
      group.dataset.name = node.name;
      draw(group, "line");
      draw(group, "circle", { class: "body" });
      draw(group, "text");
      draw(group, "circle", { class: "shards" });
    }
    group.setAttribute("class", `${kind(node)} ${node.role}`);
    const [link, body, label, ring] = group.children;
    const [toX, toY] = places.get(state.leader) ?? [x, y];
    for (const [name, value] of Object.entries({ x1: x, y1: y, x2: toX, y2: toY })) link.setAttribute(name, value);
    body.setAttribute("cx", x);
    body.setAttribute("cy", y);
    body.setAttribute("r", nodes.length > 12 ? 5 : 7 + 5 * Math.sqrt(latest(node.calls) / most));
    const around = node.shards > 1 ? Number(body.getAttribute("r")) + 2.5 : 0;  // one arc for each shard
    for (const [name, value] of Object.entries({ cx: x, cy: y, r: around, pathLength: 6 * node.shards })) ring.setAttribute(name, value);
    label.textContent = nodes.length > 12 ? "" : node.name.slice(0, 16);
    const isTop = Math.abs(x) < 1;
    label.setAttribute("x", isTop ? 0 : x + Math.sign(x) * 18);
    label.setAttribute("y", isTop ? y + Math.sign(y) * 21 : y);
    label.setAttribute("text-anchor", isTop ? "middle" : x > 0 ? "start" : "end");
  }
  drawn.forEach(group => group.remove());
}

function nodeRow() {
  const row = element("tr");
  const name = element("td");
  const title = element("div", "name");
  title.append(element("i", "dot"), element("b"), element("span", "note"));
  name.append(title);
  const past = element("td", "wide");
  draw(past, "svg", { class: "spark", preserveAspectRatio: "none", "aria-hidden": "true" });
  row.append(name, past, element("td", "number"), element("td", "number"), element("td", "number wide"));
  return row;
}

function page(node) {
  if (!node.page_port || node.is_self || node.state === "down") return null;
  const host = new URL(node.url).hostname;
  return `http://${host === "127.0.0.1" ? location.hostname : host}:${node.page_port}/`;
}

function updateNode(row, node) {
  row.className = kind(node);
  const [, name, note] = row.querySelectorAll(".name > *");
  const address = page(node);
  if (name.dataset.page !== `${address}`) {
    name.dataset.page = `${address}`;
    name.replaceChildren(address ? Object.assign(element("a", "", node.name), { href: address }) : node.name);
  }
  const notes = [node.state === "up" ? "" : node.state, node.role === "leader" ? "leads" : "", node.is_self ? "this page" : ""];
  if (node.shards > 1) notes.push(`${node.shards}\u00a0shards`);
  note.textContent = notes.filter(Boolean).join(", ");
  sparkline(row.querySelector("svg"), node.calls);
  const isDown = node.state === "down";
  row.children[2].textContent = isDown ? "–" : whole.format(latest(node.calls));
  row.children[3].textContent = isDown ? "–" : whole.format(node.actors);
  row.children[4].textContent = isDown ? "–" : span(node.uptime);
}

/* Shows when the next certificate expires. Nodes renew theirs long before. */
function certificates(state) {
  const note = $("certificates");
  const [first] = state.nodes.filter(node => node.certificate_expires).sort((a, b) => a.certificate_expires - b.certificate_expires);
  note.hidden = !first;
  if (!first) return;
  const left = first.certificate_expires - state.at;
  note.textContent = left > 0 ? `All certificates are valid for another ${left < 86400 ? span(left) : days(left)}.` : `The certificate of ${first.name} has expired.`;
  note.classList.toggle("soon", left < 7 * 86400);
}

/* Links to the other nodes when this one is gone. */
function lost(state) {
  const others = state?.nodes.filter(page) ?? [];
  say("headline", "");
  say("summary", "");
  showTrouble([[state ? "This page has lost its node." : "The node does not know its cluster yet."]]);
  list($("problems"), others, node => node.name, () => element("li"), (row, node) => {
    row.replaceChildren("Look from ", Object.assign(element("a", "", node.name), { href: page(node) }));
  });
}

// ---------------------------------------------------------------- tables and lists

function methodRow() {
  const row = element("tr");
  const name = element("td", "name");
  name.append(element("span"), element("small"));
  row.append(name, ...Array.from({ length: 4 }, () => element("td", "number")));
  return row;
}

function updateMethod(row, method) {
  const [name, calls, errors, median, slow] = row.children;
  name.firstChild.textContent = method.method;
  const workflow = method.launches ? `workflow, ${whole.format(method.launches)} launched` : "workflow";
  const notes = [method.launches !== null && workflow, method.problem && `fails with ${method.problem}`];
  name.lastChild.textContent = notes.filter(Boolean).join("\n");
  const [code] = method.problem.match(/ORB-\d+/) ?? [];
  name.lastChild.title = code ? `orbit-lite explain ${code}` : "";
  calls.textContent = whole.format(method.calls);
  errors.textContent = whole.format(method.errors);
  errors.className = `number ${method.errors ? "failed" : "zero"}`;
  median.textContent = latency(method.calls ? method.median : null);
  slow.textContent = latency(method.calls ? method.slow : null);
}

function eventRow(event) {
  const row = element("li", event.mood);
  row.append(element("time", "", clock(event.at)), element("span", "", event.text));
  return row;
}

function typeRow() {
  const row = element("li");
  row.append(element("span"), element("span"), element("div", "share"));
  return row;
}

function updateType(row, type) {
  const [name, number, share] = row.children;
  name.textContent = type.type;
  number.textContent = whole.format(type.actors);
  list(share, Object.entries(type.nodes).sort(), ([node]) => node, () => element("i"), (part, [node, actors]) => {
    part.style.flexGrow = actors;
    part.title = `${whole.format(actors)} on ${node}`;
  });
}

function queueText(queue) {
  const oldest = queue.depth ? `, the oldest for ${span(Math.round(queue.oldest_wait_ms / 1000))}` : "";
  return `Queue ${queue.name}${queue.is_paused ? " is paused" : ""}: ${whole.format(queue.running)} running, ${whole.format(queue.depth)} queued${oldest}${queue.problem ? `: ${queue.problem}` : ""}`;
}

const transactionText = ({ id, since, coordinator }) => `Transaction ${id} is in doubt since ${clock(since)}. ${coordinator} has to decide.`;

function callText(call, now) {
  const what = `${call.target} ${call.purpose || call.method}`;
  const repeats = call.every ? `, every ${call.every}` : "";
  if (call.at) return `${what}: next at ${moment(call.at * 1000, now * 1000)}${repeats}${call.problem ? `: ${call.problem}` : ""}`;
  if (call.at === 0) return what;
  if (call.purpose) return `${call.target} waits for an operator: ${call.problem}`;
  const name = call.retry ? ` (${call.retry.name})` : "";  // an actor may have several calls of one method
  return `${what}${name}: waits for an operator after ${count(call.attempts, "attempt", "attempts")}: ${call.problem}`;
}

/* Returns notes on the transactions and scheduled calls that have no row. */
function furtherWaiting(state) {
  const notes = [];
  const more = state.transactions_in_doubt - state.transactions.length + (state.waiting_count ?? state.recorded.length) - state.recorded.length;
  if (more > 0) notes.push(`and ${whole.format(more)} more`);
  if (state.waiting_count === null) notes.push(`${count(state.recorded_count, "scheduled call", "scheduled calls")} in all, including one to delete each ended run`);
  return notes;
}

/* Returns the first items of a list, and shows the note below it if there are more. */
function first(name, items, most) {
  $(`more-${name}`).hidden = items.length <= most;
  return items.slice(0, most);
}

function show(state) {
  top(state);
  orbit(state);
  list($("nodes"), state.nodes, node => node.name, nodeRow, updateNode);
  certificates(state);
  list($("methods"), first("methods", state.methods, 7), method => method.method, methodRow, updateMethod);
  list($("events"), first("events", state.events, 8), event => event.at + event.text, eventRow, () => {});
  list($("types"), first("types", state.types, 8), type => type.type, typeRow, updateType);
}
