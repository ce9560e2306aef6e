// Receives the states of the cluster, and lets the visitor pause and choose light or dark.

/* Milliseconds of silence after which the node counts as lost. It sends a state each second, or in a large cluster
   with silent members after four and a half. */
const MAX_SILENCE = 6000;

const withoutZeros = shape => (values, y) => shape(values.map(value => value || null), y);
const charts = [
  new Chart($("calls"), {
    paths: [["area", "calls", area], ["main", "calls", line], ["failed", "errors", withoutZeros(line)], ["failed dots", "errors", withoutZeros(dots)]],
    scale: linear,
    scaled: ["calls"],
    label: value => whole.format(value),
    read: ({ load }, at) => [whole.format(load.calls[at] ?? 0), load.errors[at] ? `${whole.format(load.errors[at])} failed` : ""],
  }),
  new Chart($("latency"), {
    paths: [["second", "slow", line], ["second dots", "slow", dots], ["main", "median", line], ["main dots", "median", dots]],
    scale: logarithmic,
    scaled: ["median", "slow"],
    label: value => latency(value).replace(".0", ""),
    read: ({ load }, at) => [latency(load.median[at]), load.slow[at] === null ? "no calls" : `slowest 1 %: ${latency(load.slow[at])}`],
  }),
];

let isPaused = false;
let isLive = false;  // whether the node sends states
let latestState = null;
let connection = null;
let nextAttempt = null;

function present() {
  show(latestState);
  showWaiting(latestState);
  showRepairs(latestState);
  showCommands();
  $("redacted").hidden = !latestState.is_redacted;
  charts.forEach(chart => chart.show(latestState));
  $("main").setAttribute("aria-busy", "false");
}

/* Drops what only an operator may see. Neither true nor false, `is_redacted` lets the next state replace a paused one. */
function forgetState() {
  if (!latestState) return;
  const nodes = latestState.nodes.map(node => ({ ...node, problems: ["…"] }));
  const methods = latestState.methods.map(method => ({ ...method, problem: method.problem && "…" }));
  latestState = { ...latestState, is_redacted: null, nodes, methods, events: [], queues: [], recorded: [], transactions: [] };
  present();
  if (!isLive) lost(latestState);
}

function showLiveness() {
  $("live").className = `live ${isLive ? "on" : "off"}`;
  $("live").lastElementChild.textContent = !isLive ? "no answer" : isPaused ? "paused" : "live";
  $("main").classList.toggle("stale", !isLive);
}

/* Connects while the page is visible. Browsers open six connections to a node for all tabs together: a further tab,
   or /metrics, would never load. */
async function connect() {
  connection?.abort();
  clearTimeout(nextAttempt);
  if (document.hidden) return;
  const { signal } = connection = new AbortController();
  for await (const state of statesOfCluster(signal)) {
    if (signal.aborted) return;
    if (token && state.is_redacted) return dropRevokedToken();
    const outdatesPause = !isLive || state.is_redacted !== latestState.is_redacted;
    latestState = state;
    isLive = true;
    showLiveness();
    if (!isPaused || outdatesPause) present();
  }
  if (signal.aborted) return;
  isLive = false;
  showLiveness();
  lost(latestState);
  nextAttempt = setTimeout(connect, 1000);
}

/* Yields the node's events until the connection ends or falls silent. An EventSource could not send the token. */
async function* statesOfCluster(closing) {
  const silence = new AbortController();
  const inTime = promise => {
    const timer = setTimeout(() => silence.abort(), MAX_SILENCE);
    return promise.finally(() => clearTimeout(timer));
  };
  try {
    const signal = AbortSignal.any([closing, silence.signal]);
    const answer = await inTime(fetch("/events", { signal, headers: token ? { authorization: `Bearer ${token}` } : {} }));
    if (!answer.ok) return;
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await inTime(reader.read()); !part.done; part = await inTime(reader.read())) {
      const events = (rest + part.value).split("\n\n");
      rest = events.pop();
      for (const event of events) yield JSON.parse(event.slice("data: ".length));
    }
  } catch {  // the node is gone, or the page has closed the connection
  }
}

function pause() {
  isPaused = !isPaused;
  $("pause").setAttribute("aria-pressed", isPaused);
  if (!isLive) return;
  showLiveness();
  if (!isPaused) present();
}

function changeTheme() {
  const root = document.documentElement;
  const isDark = (root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light")) === "dark";
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
}

if (localStorage.getItem("theme")) document.documentElement.dataset.theme = localStorage.getItem("theme");
$("pause").addEventListener("click", pause);
$("theme").addEventListener("click", changeTheme);
document.addEventListener("keydown", event => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, select")) return;
  ({ p: pause, t: changeTheme })[event.key]?.();
});
fetch("/version").then(answer => answer.json()).then(about => {
  $("version").textContent = `orbit-lite ${about.version}, ${about.python}`;
});
document.addEventListener("visibilitychange", connect);
connect();
