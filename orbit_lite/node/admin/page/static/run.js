// The page of one run. It asks again and again until the run has completed.

const RUN_STATES = { failed: "has failed.", completed: "has completed.", cancelled: "was cancelled." };
const RUN_ACTIONS = { retry: "Retry", resume: "Resume", cancel: "Cancel" };
/* Milliseconds between two looks at an open run, and at one that only an operator can change. */
const OPEN_INTERVAL = 1000;
const ENDED_INTERVAL = 3000;

let wantedRun = null;  // the fields of the address; null on the other pages
let shownRun = null;
let changingRun = null;  // `wantedRun`, while an action is under way
let isRefused = false;
let nextLook = null;
let looks = 0;  // numbers the requests, so that the answer to an earlier one is dropped

/* Shows the page of another run; null: of none. */
function followRun(fields) {
  wantedRun = fields;
  looks++;
  clearTimeout(nextLook);
  if (!fields) return;
  isRefused = false;
  $("steps").replaceChildren();
  $("run-confirm").hidden = true;
  say("run-outcome", "");
  showNoRun("Looking …");
  lookAtRun();
}

function forgetRun() {
  shownRun = null;
  for (const link of ["earlier-steps", "last-steps"]) $(link).removeAttribute("href");
}

async function lookAtRun() {
  clearTimeout(nextLook);
  if (!wantedRun) return;
  const mine = ++looks;
  const began = performance.now();
  try {
    const run = await ask(wantedRun);
    if (mine !== looks) return;
    isRefused = false;
    showRun(run);
  } catch (error) {
    if (mine !== looks) return;
    isRefused = error.status === 403;
    if (shownRun && !isRefused) say("run-note", `This may be out of date. ${error.message}`);
    else showNoRun(error.message);
    if (isRefused || error.status === 400) return;
  }
  if (shownRun?.status === "completed") return;
  lookLater(restAfter(began, shownRun && !shownRun.ended_ms ? OPEN_INTERVAL : ENDED_INTERVAL));
}

function lookLater(delay) {
  nextLook = setTimeout(() => isPaused || document.hidden ? lookLater(OPEN_INTERVAL) : lookAtRun(), delay);
}

function showNoRun(why) {
  shownRun = null;
  setTitle(wantedRun.id);
  say("run-name", "Run");
  say("run-state", "");
  say("run-note", why);
  showFacts([["Id", wantedRun.id], ["Actor", wantedRun.actor]]);
  for (const name of ["run-problem", "run-actions", "run-steps", "run-values"]) $(name).hidden = true;
  $("run-terminal").open = true;
  showCommands();
}

/* facts: [name, text, the run that it links to]. */
function showFacts(facts) {
  const make = ([name, text, linked]) => {
    const fact = element("div");
    fact.append(element("dt", "", name), element("dd"));
    if (linked) fact.lastChild.append(runLink(linked, text));
    return fact;
  };
  const key = ([name, , linked]) => JSON.stringify([name, linked]);
  list($("run-facts"), facts.filter(([, text]) => text), key, make, (fact, [, text, linked]) => {
    if (!linked && fact.lastChild.textContent !== escaped(text)) fact.lastChild.textContent = text;
  });
}

function runFacts(run) {
  const isWaiting = run.status === "waiting";
  return [
    ["Id", run.id_label],
    ["Actor", run.actor_label],
    ...run.parents.map(parent => ["Parent", parent.label, parent]),
    ["Started", dated(run.created_ms)],
    ["Retried", run.retried_ms && dated(run.retried_ms)],
    [run.ended_ms ? "Took" : "Open for", duration((run.ended_ms ?? run.now_ms) - run.created_ms)],
    ["Queue", run.queue && `${run.queue.name}${run.queue.is_paused ? " (paused)" : ""}`],
    ["Waits for", isWaiting && run.signals.join(", ")],
    ["Waits until", !run.ended_ms && run.due_ms && dated(run.due_ms)],
    ["Kept until", run.ended_ms && run.due_ms && dated(run.due_ms)],
  ];
}

function showRun(run) {
  if (!shownRun) $("run-terminal").open = !run.is_operator;
  shownRun = run;
  setTitle(`${run.id} · ${run.status}`);
  say("run-name", `${run.type}.${run.method}`);
  say("run-state", RUN_STATES[run.status] ?? `is ${run.status}.`);
  $("run-state").className = `status ${run.status}`;
  say("run-note", "");
  showFacts(runFacts(run));
  say("run-problem", run.problem ?? "");
  $("run-problem").className = run.status;
  $("run-problem").hidden = !run.problem;
  showRunActions(run);
  showCommands();
  showSteps(run);
  $("run-values").hidden = !run.is_operator;
  for (const name of ["traceback", "input", "result"]) {
    say(`run-${name}`, run[name] ?? "");
    $(`run-${name}`).parentElement.hidden = !run[name];
  }
}

function showSteps(run) {
  const place = { actor: run.address, id: run.id };
  const isPart = run.has_earlier_steps || run.has_later_steps;
  $("run-steps").hidden = false;
  say("step-count", run.steps.length ? `${count(run.steps.length, "step", "steps")}${isPart ? " of more" : ""}` : "");
  $("earlier-steps").hidden = !run.has_earlier_steps;
  $("earlier-steps").href = addressOf("run", { ...place, before: run.earlier });
  $("last-steps").hidden = !run.has_later_steps;
  $("last-steps").href = addressOf("run", place);
  showTimeline(run);
}

// ---------------------------------------------------------------- retry, resume and cancel

function showCommands() {
  if (!wantedRun) return;
  const verbs = shownRun?.actions ?? (isRefused ? Object.keys(RUN_ACTIONS) : []);
  const queue = shownRun?.queue?.is_paused ? [resumeQueue(shownRun.queue.name)] : [];
  const commands = [["Input, result, traceback", "show"], ...verbs.map(verb => [RUN_ACTIONS[verb], verb])]
    .map(([purpose, verb]) => [purpose, commandWords(verb, wantedRun.actor, wantedRun.id, ownEndpoint())])
    .concat(queue.map(({ text, words }) => [text, words]))
    .filter(([, words]) => words);
  list($("run-commands"), commands, JSON.stringify, commandRow, () => {});
  $("run-terminal").hidden = !shownRun && !isRefused;
}

function showRunActions(run) {
  const verbs = run.is_operator ? [...run.queue?.is_paused ? ["resume-queue"] : [], ...run.actions] : [];
  $("run-actions").hidden = !verbs.length;
  if (!verbs.includes("cancel")) $("run-confirm").hidden = true;
  const button = verb => Object.assign(element("button", verb, RUN_ACTIONS[verb] ?? resumeQueue(run.queue.name).text), {
    onclick: () => verb === "cancel" ? confirmCancel() : changeRun(verb),
  });
  list($("run-actions"), verbs, verb => verb, button, () => {});
}

function confirmCancel() {
  $("run-confirm").hidden = false;
  $("keep-run").focus();
}

async function changeRun(verb) {
  const [fields, run] = [wantedRun, shownRun];
  if (changingRun === fields) return;
  changingRun = fields;
  $("run-confirm").hidden = true;
  $("run-title").focus();  // the button is about to vanish
  say("run-outcome", "…");
  const request = verb in RUN_ACTIONS ? { do: `${verb}-run`, actor: fields.actor, id: fields.id } : resumeQueue(run.queue.name).request;
  const outcome = await whileSignedIn(perform(request));
  if (changingRun === fields) changingRun = null;
  if (!outcome) return;
  const [isDone, text] = outcome;
  const hasLeft = fields !== wantedRun;
  const place = hasLeft ? "late-outcome" : "run-outcome";
  say(place, hasLeft ? `Run ${run.id_label} of ${run.actor_label}: ${text}` : text);
  $(place).className = isDone ? "soft" : "failed";
  if (!hasLeft) lookAtRun();
}

$("cancel-run").addEventListener("click", () => changeRun("cancel"));
$("keep-run").addEventListener("click", () => {
  $("run-confirm").hidden = true;
  $("run-actions").querySelector(".cancel")?.focus();
});
addEventListener("resize", () => wantedRun && shownRun && showTimeline(shownRun));
