// Lets an operator who has signed in find actors, see what one has saved, and call it. All of that is shown as text.

let chosen = "";  // the address of the actor that is shown

async function browse(request) {
  const answer = await send("/actors", new URLSearchParams(request))
    .catch(error => { throw new Error(`${whyUnanswered(error)}${request.do === "call" ? " The method may have run." : ""}`); });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

/* Returns a list that loads its first page at once, and each further one with a button. load: takes a cursor. */
function paged(load, row, nothing) {
  const [box, items, note, more] = [element("div"), element("ol"), element("p", "empty"), element("button", "", "More")];
  let after = "";
  more.onclick = async () => {
    more.hidden = true;
    note.textContent = "Looking …";
    try {
      const page = await load(after);
      items.append(...page.items.map(row));
      after = page.cursor;
      more.hidden = !after;
      note.textContent = items.children.length ? "" : nothing;
    } catch (error) {
      more.hidden = false;
      note.textContent = error.message;
    }
  };
  more.onclick();
  box.append(items, note, more);
  return box;
}

function collection(actor, { name, count: rows }) {
  const [details, summary] = [element("details"), element("summary")];
  summary.append(element("span", "", name), element("span", "soft", rows === null ? "" : count(rows, "row", "rows")));
  details.append(summary);
  const row = ({ key, value }) => entry(element("code", "soft", key), element("code", "", value));
  details.ontoggle = () => {
    if (details.children.length === 1) details.append(paged(after => browse({ do: "rows", actor, collection: name, after }), row, "It is empty."));
  };
  return details;
}

function scheduledRow(call) {
  const notes = [call.call, call.every && `every ${call.every}`, call.attempts && count(call.attempts, "failed attempt", "failed attempts"), call.problem];
  const when = call.at === null ? element("span", "failed", "parked") : element("span", "soft", call.at ? dated(call.at) : "");
  return entry(element("span", "", call.name), when, element("small", "soft", notes.filter(Boolean).join(" · ")));
}

function closeActor() {
  chosen = "";
  $("actor").hidden = true;
  $("call").reset();
  say("browse-note", "");
}

/* Shows an actor as it is saved now. */
async function showActor(address) {
  if (chosen !== address) closeActor();
  chosen = address;
  for (const button of $("found").querySelectorAll("li button")) button.setAttribute("aria-pressed", button.value === address);
  try {
    const actor = await browse({ do: "show", actor: address });
    if (chosen !== address) return;
    const home = actor.home ? `active on ${actor.home}` : actor.silent.length ? `${actor.silent.join(", ")} did not answer` : "not active";
    say("actor-name", actor.name);
    say("actor-facts", actor.version ? `version ${whole.format(actor.version)} · ${count(actor.bytes, "byte", "bytes")} · ${home}` : home);
    say("actor-state", actor.state || (actor.version ? "Only a node that hosts this type can read the state." : "It has no state."));
    $("collections").replaceChildren(...actor.collections.length ? actor.collections.map(one => collection(address, one)) : [element("p", "empty", "It has none.")]);
    const someCalls = async after => ({ items: actor.calls.slice(+after, +after + 20), cursor: +after + 20 < actor.calls.length && +after + 20 });
    $("scheduled").replaceChildren(paged(someCalls, scheduledRow, "It has none."));
    $("known-methods").replaceChildren(...Object.entries(actor.methods).map(([name, takes]) => new Option(`${name}(${takes})`, name)));
    $("actor").hidden = false;
    say("browse-note", "");
  } catch (error) {
    if (chosen === address) say("browse-note", error.message);
  }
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
    onclick: () => showActor(address).then(() => $("actor").scrollIntoView({ block: "nearest" })),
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
  $("found").replaceChildren();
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
  button.disabled = true;  // one call at a time, so that no outcome replaces another unseen
  say("last-call-name", `Your last call: ${request.method}(${request.arguments}) on ${$("actor-name").textContent}`);
  say("result", "…");
  $("result").classList.remove("failed");
  $("last-call").hidden = false;
  const [text, hasFailed] = await browse(request)
    .then(answer => [answer.result ?? answer.problem, !!answer.problem], error => [error.message, true]);
  if (actor === chosen) await showActor(actor);
  button.disabled = false;
  say("result", text);
  $("result").classList.toggle("failed", hasFailed);
});
