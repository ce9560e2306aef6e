// Lists the runs of workflows, and finds one by its id. It asks only when the visitor does, since a listing reads the store.

const OPEN_RUNS = "queued running waiting paused";

let listed = { filter: "", runs: [], cursor: "" };
let listing = 0;  // numbers the listings, so that the answer to an earlier one is dropped

/* Returns the node's answer about runs. Its error has the `status` of a refusal. */
async function ask(request) {
  const answer = await post("/runs", request).catch(() => { throw new Error(UNANSWERED); });
  if (answer.status === 403) offerSignIn();
  if (!answer.ok) throw Object.assign(new Error(await answer.text()), { status: answer.status });
  return answer.json();
}

/* Returns a link to a run's page, or to the search for it: release 0.3.0 has not saved the actor of a completed child. */
function runLink({ address, id }, text) {
  return Object.assign(element("a", "", text), { href: address ? addressOf("run", { actor: address, id }) : addressOf("runs", { id }) });
}

function updateRun(row, run) {
  const waits = ["queued", "waiting"].includes(run.status) ? [run.signals.length && `for ${run.signals.join(", ")}`, run.due_ms && `until ${dated(run.due_ms)}`] : [];
  const notes = [`started ${dated(run.created_ms)}`, ...waits, run.problem].filter(Boolean);
  const name = element("span");
  name.append(element("bdi", "", run.actor_label), element("span", "soft", ` ${run.method} `), element("bdi", "", run.id_label));
  row.replaceChildren(name, element("span", `status ${run.status}`, run.status), element("small", "soft", notes.join(" · ")));
}

function showRuns() {
  list($("runs"), listed.runs, run => JSON.stringify([run.address, run.id]), run => runLink(run, ""), updateRun);
}

function forgetRuns(filter = "") {
  listed = { filter, runs: [], cursor: "" };
  showRuns();
  $("more-runs").hidden = true;
}

/* Lists runs from a cursor on, until there are `wanted` in all. Returns whether they are shown. */
async function listRuns(filter, runs, cursor, wanted) {
  const mine = ++listing;
  say("runs-note", "Looking …");
  try {
    do {
      const page = await ask({ ...JSON.parse(filter), after: cursor });
      if (mine !== listing) return false;
      runs = [...runs, ...page.runs];
      cursor = page.cursor;
    } while (cursor && runs.length < wanted);
  } catch (error) {
    if (mine === listing) say("runs-note", error.message);
    return false;
  }
  listed = { filter, runs, cursor };
  showRuns();
  $("more-runs").hidden = !cursor;
  say("runs-note", runs.length ? "" : "There is no such run, or it has expired.");
  return true;
}

/* Returns the filters that a search tries in turn. A label has quotes if it differs from its id, and an actor's has a colon. */
function searchesFor(typed) {
  const readings = text => [text.startsWith('"') && { id_label: text }, { find: text }, text.includes(":") && { actor_label: text }];
  return [...new Set([typed, trimmed(typed)])].filter(Boolean).flatMap(readings).filter(Boolean);
}

/* Shows the list that an address names; null: none. A list that the visitor comes back to keeps its length. */
async function openRuns(fields) {
  listing++;
  if (!fields) return;
  const { type = "", id = "" } = fields;
  const status = fields.status === "all" ? "" : fields.status ?? OPEN_RUNS;
  $("run-status").value = status;
  $("run-type").value = type;
  $("run-id").value = id;
  setTitle("Runs");
  for (const search of id ? searchesFor(id) : [{ status, type }]) {
    const filter = JSON.stringify(search);
    if (listed.filter !== filter) forgetRuns(filter);
    if (!await listRuns(filter, [], "", Math.max(id ? 2 : 1, listed.runs.length))) return;
    if (listed.runs.length) break;
  }
  if (id && listed.runs.length === 1) location.replace($("runs").firstChild.href);
}

$("run-filter").addEventListener("submit", event => {
  event.preventDefault();
  const status = $("run-status").value || "all";
  go("runs", { status: status === OPEN_RUNS ? "" : status, type: trimmed($("run-type").value) });
});
$("run-search").addEventListener("submit", event => {
  event.preventDefault();
  go("runs", { id: $("run-id").value });
});
$("more-runs").addEventListener("click", () => listRuns(listed.filter, listed.runs, listed.cursor, listed.runs.length + 1));
