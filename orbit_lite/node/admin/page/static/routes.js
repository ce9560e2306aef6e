// Shows the view that the address names: the cluster, #/runs?status=failed, or #/run?actor=Order:s:77&id=order-77.
// The part after "#" never reaches the node, so the token in this tab's memory outlasts a change of the view.

function addressOf(view, fields) {
  const query = `${new URLSearchParams(Object.entries(fields).filter(([, value]) => value))}`;
  return `#/${view}${query && "?"}${query.replaceAll("%3A", ":")}`;
}

function go(view, fields) {
  const address = addressOf(view, fields);
  if (location.hash === address) route();
  else location.hash = address;
}

function route() {
  const [, name, query] = location.hash.match(/^#\/(runs?)(?:\?(.*))?$/s) ?? [];
  const fields = Object.fromEntries(new URLSearchParams(query));
  const view = name === "run" && !(fields.actor && fields.id) ? "runs" : name ?? "cluster";
  $("main").dataset.view = view;
  $("operate").classList.remove("needed");
  $("to-cluster").ariaCurrent = view === "cluster" ? "page" : null;
  $("to-runs").ariaCurrent = view === "runs" ? "page" : null;
  setTitle("");
  openRuns(view === "runs" ? fields : null);
  followRun(view === "run" ? fields : null);
}

const titleOfView = () => $({ cluster: "cluster-title", runs: "runs-title", run: "run-title" }[$("main").dataset.view]);

addEventListener("hashchange", () => {
  const viewBefore = $("main").dataset.view;
  say("late-outcome", "");
  route();
  if (!history.state) scrollTo(0, 0);  // the browser itself goes back to where the visitor has left a view
  history.replaceState("visited", "");
  const view = $("main").dataset.view;
  if (view === "run" || view !== viewBefore) titleOfView().focus({ preventScroll: true });
});
history.replaceState("visited", "");
route();
