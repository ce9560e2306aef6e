// Lists the runs of workflows, and the steps of one. It asks only when the visitor does, since a listing reads the store.

let cursor = "";
let listing = 0;  // numbers the listings, so that the answer to an earlier one is dropped

async function ask(request) {
  const answer = await fetch(`/runs?${new URLSearchParams(request)}`, { method: "POST", headers: { authorization: `Bearer ${token}` } })
    .catch(() => { throw new Error("The node did not answer."); });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

/* Returns the parts of a line about a run or a step. */
function described(name, status, notes) {
  return [element("span", "", name), element("span", `status ${status}`, status), element("small", "soft", notes.filter(Boolean).join(" · "))];
}

function stepRow(step) {
  const row = element("li");
  const isOpen = ["started", "retrying"].includes(step.status);
  const time = isOpen ? step.due_ms && `${step.status === "retrying" ? "again at" : "until"} ${dated(step.due_ms)}` : step.began_ms && milliseconds(Math.max(0, step.changed_ms - step.began_ms));
  const notes = [step.kind === "step" ? "" : step.kind, step.attempts > 1 && `${step.attempts} attempts`, time, step.problem];
  row.append(...described(step.count > 1 ? `${step.name} (${step.count})` : step.name, step.status, notes));
  return row;
}

function runRow(run) {
  const [row, summary, steps] = [element("details"), element("summary"), element("ol")];
  const describe = run => {
    const waits = run.status === "waiting" ? [run.signals.length && `for ${run.signals.join(", ")}`, run.due_ms && `until ${dated(run.due_ms)}`] : [];
    summary.replaceChildren(...described(`${run.actor} ${run.method} ${run.id}`, run.status, [`started ${dated(run.created_ms)}`, ...waits, run.problem]));
  };
  describe(run);
  row.append(summary, steps);
  row.ontoggle = async () => {
    if (!row.open) return;
    try {
      const found = await ask({ actor: run.address, id: run.id });
      const note = found.has_earlier_steps ? "`orbit-lite workflows show` has the earlier steps." : found.steps.length ? "" : "No step has ended yet.";
      describe(found);
      steps.replaceChildren(...note ? [element("li", "soft", note)] : [], ...found.steps.map(stepRow));
    } catch (error) {
      steps.replaceChildren(element("li", "failed", error.message));
    }
  };
  return row;
}

async function listRuns(isContinued) {
  const mine = ++listing;
  if (!isContinued) $("runs").replaceChildren();
  $("more-runs").hidden = true;
  say("runs-note", "Looking …");
  try {
    let page = { cursor: isContinued ? cursor : "" };
    do {
      page = await ask({ status: $("run-status").value, type: $("run-type").value.trim(), after: page.cursor });
      if (mine !== listing) return;
    } while (page.cursor && !page.runs.length);
    cursor = page.cursor;
    $("runs").append(...page.runs.map(runRow));
    $("more-runs").hidden = !cursor;
    say("runs-note", cursor || $("runs").children.length ? "" : "There is no such run.");
  } catch (error) {
    if (mine === listing) say("runs-note", error.message);
  }
}

$("run-filter").addEventListener("submit", event => {
  event.preventDefault();
  listRuns(false);
});
$("more-runs").addEventListener("click", () => listRuns(true));
