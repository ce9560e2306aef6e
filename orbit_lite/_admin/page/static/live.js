// Receives the states of the cluster, and lets the visitor pause and choose light or dark.

const charts = [
  new Chart($("calls"), {
    paths: [["area", "calls", area], ["main", "calls", line], ["failed", "errors", (values, y) => line(values.map(value => value || null), y)]],
    scale: linear,
    scaled: ["calls"],
    label: value => whole.format(value),
    read: ({ load }, at) => [whole.format(load.calls[at] ?? 0), load.errors[at] ? `${whole.format(load.errors[at])} failed` : ""],
  }),
  new Chart($("latency"), {
    paths: [["second", "slow", line], ["main", "median", line]],
    scale: logarithmic,
    scaled: ["median", "slow"],
    label: value => milliseconds(value).replace(".0", ""),
    read: ({ load }, at) => [milliseconds(load.median[at]), load.slow[at] === null ? "no calls" : `slowest 1 %: ${milliseconds(load.slow[at])}`],
  }),
];

let isPaused = false;
let latestState = null;
let connection = null;
let nextAttempt = null;

function present() {
  if (!latestState || isPaused) return;
  show(latestState);
  showActions(latestState);
  showCommands();
  $("redacted").hidden = !latestState.is_redacted;
  charts.forEach(chart => chart.show(latestState));
  $("main").setAttribute("aria-busy", "false");
}

function tell(isOn, text) {
  $("live").className = `live ${isOn ? "on" : "off"}`;
  $("live").lastElementChild.textContent = text;
  $("main").classList.toggle("stale", !isOn);
}

/* Connects while the page is visible. Browsers open six connections to a node for all tabs together: a further tab,
   or /metrics, would never load. */
async function connect() {
  connection?.abort();
  clearTimeout(nextAttempt);
  if (document.hidden) return;
  const { signal } = connection = new AbortController();
  const isSignedIn = token !== "";
  for await (const state of statesOfCluster(signal)) {
    if (signal.aborted) return;
    if (isSignedIn && token && state.is_redacted) signOut();
    latestState = state;
    tell(true, isPaused ? "paused" : "live");
    present();
  }
  if (signal.aborted) return;
  tell(false, "no answer");
  say("headline", "");
  lost(latestState);
  nextAttempt = setTimeout(connect, 1000);
}

/* Yields the node's events until the connection ends. An EventSource could not send the token. */
async function* statesOfCluster(signal) {
  try {
    const answer = await fetch("/events", { signal, headers: token ? { authorization: `Bearer ${token}` } : {} });
    if (!answer.ok) return;
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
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
  tell(true, isPaused ? "paused" : "live");
  present();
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
