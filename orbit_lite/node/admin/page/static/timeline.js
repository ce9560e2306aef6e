// Draws the steps of a run as bars on one axis of time.
//
// A bar knows its times, in milliseconds since the axis began, and the style sheet divides them by the axis's length.
// So while a run goes on, only the rows that have changed are drawn again.

/* In a run with more steps than this, neighbours that have fared alike share a row. */
const MAX_UNFOLDED = 50;
/* The steps in such a row. */
const MIN_FOLD = 5;
const MAX_FOLD = 100;
/* The last steps always have rows of their own: there a run goes on, or has failed. */
const LAST_STEPS = 5;
/* The distances between the marks of an axis, in milliseconds. */
const TICKS = [1, 2, 5, 10, 20, 50, 100, 200, 500, ...[1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800].map(seconds => seconds * 1000),
  ...[1, 2, 3, 6, 12, 24, 48, 120, 240, 720, 2400, 8760].map(hours => hours * 3600000)];
const STEP_KINDS = { child: "child run", wait: "wait for a signal", sleep: "sleep", slot: "wait for a slot", patch: "patch", cancel: "cancellation" };

const isOpenStep = step => ["started", "retrying"].includes(step.status);
const stepBegan = step => step.began_ms ?? step.changed_ms;
const stepKey = step => `${step.kind} ${step.count} ${step.name}`;
const stepName = step => step.count > 1 ? `${step.name} (${step.count})` : step.name;
const exactly = ms => `${dated(ms)}.${String(ms % 1000).padStart(3, "0")}`;

function duration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 60000) return `${Number((ms / 1000).toFixed(1))} s`;
  const seconds = Math.floor(ms / 1000);
  const rest = seconds % [86400, 3600, 60].find(unit => seconds >= unit);
  const hasRest = rest >= (seconds >= 86400 ? 3600 : seconds >= 3600 ? 60 : 1);
  return hasRest ? `${span(seconds)} ${span(rest)}` : span(seconds);
}

/* to: null for a bar that grows with the axis. */
function bar(look, from, to, origin) {
  const made = element("i", to === null ? `${look} open` : look);
  made.style.setProperty("--from", Math.max(0, from - origin));
  made.style.setProperty("--to", to === null ? "var(--length)" : Math.max(0, to - origin));
  return made;
}

/* Returns the attempts of a step whose times are saved: the failed ones, and the one that runs or has ended otherwise. */
function attemptsOf(step) {
  const failed = step.failed_attempts.map(attempt => ({ ...attempt, status: "failed" }));
  const isListed = step.status === "retrying" || (step.status === "failed" && failed.at(-1)?.began_ms >= step.attempt_began_ms);
  if (!failed.length || isListed) return failed;
  const number = step.attempts + (["completed", "failed"].includes(step.status) ? 0 : 1);
  return [...failed, { number, status: step.status, began_ms: step.attempt_began_ms, ended_ms: isOpenStep(step) ? null : step.changed_ms }];
}

/* A retry of the run begins to count a step's attempts anew. */
const attemptCount = step => Math.max(step.attempts, attemptsOf(step).length);

function stepBars(step, origin) {
  const end = isOpenStep(step) ? null : step.changed_ms;
  const attempts = attemptsOf(step).map(attempt => bar(`work ${attempt.status}`, attempt.began_ms, attempt.ended_ms, origin));
  if (attempts.length) return [bar("between", stepBegan(step), end, origin), ...attempts];
  const look = { step: "work", child: "child" }[step.kind] ?? "wait";
  return [bar(`${look} ${step.status}`, stepBegan(step), end, origin)];
}

function track(steps, origin) {
  const made = element("span", "track");
  made.append(...steps.flatMap(step => stepBars(step, origin)));
  return made;
}

const preformatted = (text, look) => Object.assign(element("pre", look, text), { tabIndex: 0 });
const block = (title, text) => text ? [element("h3", "", title), preformatted(text)] : [];

function stepNote(step) {
  const notes = [["started", "completed"].includes(step.status) ? "" : step.status, attemptCount(step) > 1 && `${attemptCount(step)} attempts`];
  if (isOpenStep(step) && step.due_ms) notes.push(`${step.status === "retrying" ? "again at" : "until"} ${dated(step.due_ms)}`);
  if (step.status !== "completed") notes.push(step.problem);
  return notes.filter(Boolean).join(" · ");
}

/* A traceback that the next attempt has, too, is shown only there. */
function attemptRow(attempt, place, attempts) {
  const took = attempt.ended_ms === null ? "" : ` · took ${duration(attempt.ended_ms - attempt.began_ms)}`;
  const row = entry(element("b", "", `Attempt ${attempt.number} `), element("span", `status ${attempt.status}`, attempt.status), element("span", "soft", ` · began ${exactly(attempt.began_ms)}${took}`));
  if (attempt.traceback && attempt.traceback !== attempts[place + 1]?.traceback) row.append(preformatted(attempt.traceback, "traceback"));
  else if (attempt.problem) row.append(element("p", "", attempt.problem));
  return row;
}

function stepDetails(step) {
  const facts = [`${STEP_KINDS[step.kind] ?? step.kind} “${stepName(step)}”`, step.status, `began ${exactly(stepBegan(step))}`];
  if (!isOpenStep(step)) facts.push(`ended ${exactly(step.changed_ms)}`);
  const parts = [element("p", "soft", facts.join(" · "))];
  if (step.child) parts.push(runLink(step.child, step.child.label));
  const attempts = attemptsOf(step);
  const rows = element("ol");
  rows.append(...attempts.map(attemptRow));
  if (step.attempts > Math.max(1, attempts.length)) rows.append(element("li", "soft", `Not all of the ${step.attempts} attempts are saved.`));
  const isProblemShown = attempts.some(attempt => attempt.problem === step.problem);
  return [...parts, rows, ...block("Error", isProblemShown ? "" : step.problem), ...block("Result", step.result)];
}

function timelineRow(look) {
  const row = element("details", look);
  row.append(element("summary"), element("div"));
  return row;
}

function drawStep(row, step, origin) {
  const name = element("span", "label");
  name.title = stepName(step);
  name.append(step.child ? runLink(step.child, stepName(step)) : stepName(step));
  if (step.kind !== "step" && step.kind !== step.name) name.append(element("span", "soft", ` ${step.kind}`));
  const note = element("small", `status ${step.status}`, stepNote(step));
  row.firstChild.replaceChildren(name, track([step], origin), element("span", "took"), note);
  row.lastChild.replaceChildren(...stepDetails(step));
}

function drawFold(row, steps, origin) {
  const names = new Set(steps.map(step => step.name));
  const label = element("span", "label");
  label.title = `${stepName(steps[0])} … ${stepName(steps.at(-1))}`;
  if (names.size === 1) label.append(element("b", "", `${steps.length} × `), steps[0].name);
  else label.append(element("b", "", `${steps.length} steps`), element("span", "soft", " from "), stepName(steps[0]));
  const notes = [steps[0].status === "completed" ? "" : steps[0].status, attemptCount(steps[0]) > 1 && "several attempts each"];
  const note = element("small", `status ${steps[0].status}`, notes.filter(Boolean).join(" · "));
  row.firstChild.replaceChildren(label, track(steps, origin), element("span", "took"), note);
}

/* Returns the steps in groups, of which each gets one row. */
function folded(steps) {
  if (steps.length <= MAX_UNFOLDED) return steps.map(step => [step]);
  const fate = step => `${step.status} ${attemptCount(step) > 1}`;
  const groups = [];
  for (const step of steps.slice(0, -LAST_STEPS)) {
    const group = groups.at(-1);
    if (group && group.length < MAX_FOLD && fate(group[0]) === fate(step)) group.push(step);
    else groups.push([step]);
  }
  groups.push(...steps.slice(-LAST_STEPS).map(step => [step]));
  return groups.flatMap(group => group.length < MIN_FOLD ? group.map(step => [step]) : [group]);
}

function drawAxis(length) {
  const most = Math.max(2, Math.floor($("axis").clientWidth / 90));
  const tick = TICKS.find(distance => length / distance <= most) ?? length;
  const marks = Array.from({ length: Math.ceil(length * .92 / tick) }, (_, number) => number * tick);
  $("timeline").style.setProperty("--length", length);
  $("timeline").style.setProperty("--tick", tick);
  list($("axis"), marks, mark => mark, () => element("span"), (label, mark) => {
    label.textContent = mark ? duration(mark) : "0";
    label.style.setProperty("--from", mark);
  });
}

/* Shows the steps of a run. The rows that are there stay open, and keep the focus. */
function showTimeline(run) {
  const steps = run.steps.toSorted((left, right) => stepBegan(left) - stepBegan(right));
  $("timeline").hidden = !steps.length;
  const present = run.ended_ms ?? run.now_ms;
  const endOf = step => isOpenStep(step) ? present : step.changed_ms;
  const firstBegan = steps.length ? stepBegan(steps[0]) : run.created_ms;
  const origin = run.has_earlier_steps ? firstBegan : Math.min(run.began_ms, firstBegan);
  const end = Math.max(run.has_later_steps ? origin : present, ...steps.map(endOf));
  drawAxis(Math.max(1, end - origin));

  const update = (row, group, drawRow) => {
    const drawn = JSON.stringify([group, origin]);
    if (row.drawn !== drawn) drawRow();
    row.drawn = drawn;
    const took = row.firstChild.querySelector(".took");
    const text = duration(Math.max(...group.map(endOf)) - stepBegan(group[0]));
    if (took.textContent !== text) took.textContent = text;
  };
  const updateStep = (row, step) => update(row, [step], () => drawStep(row, step, origin));
  const look = group => group.length > 1 ? "fold" : "step";
  list($("steps"), folded(steps), group => `${look(group)} ${stepKey(group[0])}`, group => timelineRow(look(group)), (row, group) => {
    if (group.length === 1) return updateStep(row, group[0]);
    update(row, group, () => drawFold(row, group, origin));
    list(row.lastChild, group, stepKey, () => timelineRow("step"), updateStep);
  });
}
