// Lets an operator who has signed in find actors, see what one has saved, and call it. All of that is shown as text.

/* Milliseconds between two looks at the actor that is shown. */
const ACTOR_INTERVAL = 1000;

let chosen = "";  // the address of the actor that is shown
let shownActor = null;
let nextActorLook = null;
let actorLooks = 0;  // numbers the requests, so that the answer to an earlier one is dropped

async function browse(request) {
  const answer = await send("/actors", new URLSearchParams(request))
    .catch(() => { throw new Error(`${UNANSWERED}${request.do === "call" ? " The method may have run." : ""}`); });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

/* Returns a list that loads its first page at once, and each further one with a button. Its `reload` keeps its length.
   load: takes a cursor. */
function paged(load, row, nothing) {
  const [box, items, note, more] = [element("div"), element("ol"), element("p", "empty"), element("button", "", "More")];
  let shown = [];
  let after = "";
  let wanted = 0;
  let loads = 0;  // numbers the requests, so that the answer to an earlier one is dropped
  const extend = async (found, cursor) => {
    const mine = ++loads;
    try {
      do {
        const page = await load(cursor);
        if (mine !== loads) return;
        found = [...found, ...page.items];
        cursor = page.cursor;
      } while (cursor && found.length < wanted);
    } catch (error) {
      more.hidden = false;
      note.textContent = error.message;
      return;
    }
    shown = found;
    after = cursor;
    list(items, shown, JSON.stringify, row, () => {});
    more.hidden = !after;
    note.textContent = shown.length ? "" : nothing;
  };
  more.onclick = () => {
    more.hidden = true;
    note.textContent = "Looking …";
    wanted = shown.length + 1;
    extend(after ? shown : [], after);
  };
  more.onclick();
  box.append(items, note, more);
  return Object.assign(box, { reload: () => extend([], "") });
}

function collection(actor, name) {
  const [details, summary] = [element("details"), element("summary")];
  summary.append(element("span", "", name), element("span", "soft"));
  details.append(summary);
  const row = ({ key, value }) => entry(element("code", "soft", key), element("code", "", value));
  details.ontoggle = () => {
    details.children[1]?.remove();
    if (details.open) details.append(paged(after => browse({ do: "rows", actor, collection: name, after }), row, "It is empty."));
  };
  return details;
}

function updateCollection(details, { count: rows }) {
  details.firstChild.lastChild.textContent = rows === null ? "" : count(rows, "row", "rows");
}

function scheduledRow(call) {
  const notes = [call.call, call.every && `every ${call.every}`, call.attempts && count(call.attempts, "failed attempt", "failed attempts"), call.problem];
  const when = element("span", call.is_parked ? "failed" : "soft", call.is_parked ? "parked " : call.at === null ? "paused" : call.at ? dated(call.at) : "");
  if (call.is_parked) when.append(repairButton(retryCall({ actor: chosen, name: call.name }), "scheduled-outcome"));
  return entry(element("span", "", call.name), when, element("small", "soft", notes.filter(Boolean).join(" · ")));
}

async function someCalls(after) {
  const end = +after + 20;
  return { items: shownActor.calls.slice(+after, end), cursor: end < shownActor.calls.length && end };
}

function closeActor() {
  chosen = "";
  shownActor = null;
  actorLooks++;
  clearTimeout(nextActorLook);
  $("actor").hidden = true;
  for (const part of ["collections", "scheduled", "scheduled-outcome"]) $(part).replaceChildren();
  $("call").reset();
  say("browse-note", "");
}

function openActor(address) {
  if (chosen !== address) closeActor();
  chosen = address;
  for (const button of $("found").querySelectorAll("li button")) button.setAttribute("aria-pressed", button.value === address);
  return lookAtActor();
}

/* Shows the chosen actor as it is saved now, and keeps doing so. */
async function lookAtActor() {
  clearTimeout(nextActorLook);
  const mine = ++actorLooks;
  const began = performance.now();
  try {
    const actor = await browse({ do: "show", actor: chosen });
    if (mine === actorLooks) await showActor(actor);
  } catch (error) {
    if (mine === actorLooks) say("browse-note", `${shownActor ? "This may be out of date. " : ""}${error.message}`);
  }
  if (mine === actorLooks) lookAtActorLater(restAfter(began, ACTOR_INTERVAL));
}

function lookAtActorLater(delay) {
  const isIdle = () => isPaused || document.hidden || $("main").dataset.view !== "cluster";
  nextActorLook = setTimeout(() => isIdle() ? lookAtActorLater(ACTOR_INTERVAL) : lookAtActor(), delay);
}

async function showActor(actor) {
  const hasChanged = actor.version !== shownActor?.version;
  shownActor = actor;
  const home = actor.home ? `active on ${actor.home}` : actor.silent.length ? `${actor.silent.join(", ")} did not answer` : "not active";
  say("actor-name", actor.name);
  say("actor-facts", actor.version ? `version ${whole.format(actor.version)} · ${count(actor.bytes, "byte", "bytes")} · ${home}` : home);
  say("actor-state", actor.state || (actor.version ? "Only a node that hosts this type can read the state." : "It has no state."));
  list($("collections"), actor.collections, ({ name }) => name, ({ name }) => collection(chosen, name), updateCollection);
  if ($("scheduled").firstChild) $("scheduled").firstChild.reload();
  else $("scheduled").append(paged(someCalls, scheduledRow, "It has none."));
  list($("known-methods"), Object.entries(actor.methods), JSON.stringify, ([name, takes]) => new Option(`${name}(${takes})`, name), () => {});
  $("actor").hidden = false;
  say("browse-note", "");
  if (hasChanged) await Promise.all([...$("collections").querySelectorAll("details > div")].map(rows => rows.reload()));
}

function findActors() {
  const request = { do: "find", type: $("actor-type").value, prefix: $("actor-key").value };
  const load = async after => {
    const page = await browse({ ...request, after });
    if (after || page.items.length || request.prefix === trimmed(request.prefix)) return page;
    request.prefix = trimmed(request.prefix);
    return load(after);
  };
  const row = ({ name, address }) => entry(Object.assign(element("button", "", name), {
    value: address,
    onclick: () => openActor(address).then(() => $("actor").scrollIntoView({ block: "nearest" })),
  }));
  closeActor();
  $("found").replaceChildren(paged(load, row, "No saved actor has such a key."));
}

async function listTypes() {
  try {
    const { types } = await browse({ do: "types" });
    list($("actor-type"), types, name => name, name => new Option(name, name), () => {});
    say("browse-note", types.length ? "" : "No actor is saved yet.");
  } catch (error) {
    say("browse-note", error.message);
  }
}

function beginBrowsing() {
  $("browse").hidden = false;
  listTypes();
}

function endBrowsing() {
  $("browse").hidden = true;
  $("last-call").hidden = true;
  closeActor();
}

$("actor-type").addEventListener("focus", listTypes);
$("actor-filter").addEventListener("submit", event => {
  event.preventDefault();
  findActors();
});
$("call").addEventListener("submit", async event => {
  event.preventDefault();
  const [actor, button] = [chosen, $("call").querySelector("button")];
  const request = { do: "call", actor, method: trimmed($("call-method").value), arguments: $("call-arguments").value };
  say("last-call-name", `Your last call: ${request.method}(${request.arguments}) on ${$("actor-name").textContent}`);
  say("result", "…");
  $("result").classList.remove("failed");
  $("last-call").hidden = false;
  $("last-call").scrollIntoView({ block: "nearest" });
  const call = async () => {
    const outcome = await browse(request)
      .then(answer => [answer.result ?? answer.problem, !!answer.problem], error => [error.message, true]);
    if (actor === chosen) await lookAtActor();
    return outcome;
  };
  const outcome = await resting(button, whileSignedIn(call()));  // one at a time, so that no outcome replaces another unseen
  if (!outcome) return;
  const [text, hasFailed] = outcome;
  say("result", text);
  $("result").classList.toggle("failed", hasFailed);
  if ($("call").contains(document.activeElement)) $("last-call").scrollIntoView({ block: "nearest" });
});
