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
let source = null;
let nextAttempt = null;

function present() {
  if (!latestState || isPaused) return;
  show(latestState);
  showActions(latestState);
  showCommands();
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
function connect() {
  source?.close();
  clearTimeout(nextAttempt);
  if (document.hidden) return;
  source = new EventSource("/events");
  source.onmessage = event => {
    latestState = JSON.parse(event.data);
    tell(true, isPaused ? "paused" : "live");
    present();
  };
  source.onerror = () => {  // the browser itself would wait longer, and give up after some errors
    source.close();
    tell(false, "no answer");
    say("headline", "");
    lost(latestState);
    nextAttempt = setTimeout(connect, 1000);
  };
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
