// Lets an operator sign in and act. The token stays in this tab's memory, so a reload signs out.

/* Milliseconds after which the page gives up a request. The node gives a method half as long. */
const REQUEST_TIMEOUT = 60000;

let token = "";  // one that the node has accepted; only `useToken` changes it
let requests = new AbortController();  // ends what was asked with this token

function send(url, body, bearer = token) {
  const signal = AbortSignal.any([requests.signal, AbortSignal.timeout(REQUEST_TIMEOUT)]);
  return fetch(url, { method: "POST", headers: { authorization: `Bearer ${bearer}` }, body, signal });
}

const post = (path, request, bearer) => send(`${path}?${new URLSearchParams(request)}`, null, bearer);
const whyUnanswered = error => error.name === "AbortError" ? "You were signed out before the node answered." : "The node did not answer.";

/* Sends an action, and returns whether it succeeded, and the answer. */
async function perform(request, bearer) {
  try {
    const answer = await post("/actions", request, bearer);
    return [answer.ok, await answer.text()];
  } catch (error) {
    return [false, `${whyUnanswered(error)}${request.do === "sign-in" ? "" : " The action may have run."}`];
  }
}

function showOutcome(isDone, text) {
  say("outcome", text);
  $("outcome").classList.toggle("refused", !isDone);
}

/* Sends an action, shows the answer, and returns whether it succeeded. Its button rests meanwhile. */
async function act(request, button, bearer) {
  showOutcome(true, "…");
  button.disabled = true;
  const [isDone, text] = await perform(request, bearer);
  button.disabled = false;
  showOutcome(isDone, text);
  return isDone;
}

/* Shows the form to sign in, also on the pages of runs. */
function offerSignIn() {
  $("operate").classList.add("needed");
  $("operate").open = true;
  $("sign-in").hidden = !isSecureContext;
}

/* Goes on with another token, or with none. Closes what the earlier one has opened, and takes no further answer for it. */
function useToken(accepted) {
  requests.abort();
  requests = new AbortController();
  token = accepted;
  $("actions").hidden = !token;
  if (token) beginBrowsing();
  else endBrowsing();
  forgetRuns();
  connect();
  route();
}

/* Forgets a token that the node no longer accepts. */
function signOut() {
  useToken("");
  offerSignIn();
  showOutcome(false, "The node no longer accepts your token. Sign in again.");
}

function showActions(state) {
  const voters = state.nodes.filter(node => node.role === "voter" && node.state === "up");
  const actions = voters.map(node => [`Make ${node.name} the leader`, { do: "lead", node: node.name }]);
  if (state.parked_count) actions.push(["Retry parked calls", { do: "retry" }]);
  const button = ([text, request]) => Object.assign(element("button", "", text), { onclick: event => act(request, event.target) });
  list($("actions"), actions, ([text]) => text, button, () => {});
}

if (!isSecureContext) {  // neither localhost nor HTTPS: the token would cross the network in the clear
  $("sign-in").hidden = true;
  say("outcome", "To sign in, open this page as localhost, for example through an SSH tunnel.");
}
$("sign-in").addEventListener("submit", async event => {
  event.preventDefault();
  const typed = trimmed($("token").value);
  $("token").value = "";
  const [foreign] = typed.match(/[^ -~]/u) ?? [];  // a header cannot carry it
  if (foreign) {
    const code = foreign.codePointAt(0).toString(16).toUpperCase().padStart(4, "0");
    return showOutcome(false, `The token contains ${foreign} (U+${code}), but a token has only ASCII characters. Paste it again, without quotes.`);
  }
  if (token) signOut();  // the node has refused a request, and so the form is back
  if (!await act({ do: "sign-in" }, $("sign-in").querySelector("button"), typed)) return;
  $("sign-in").hidden = true;
  useToken(typed);
});
