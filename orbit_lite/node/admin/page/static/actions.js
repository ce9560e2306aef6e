// Lets an operator sign in, act and sign out. The token stays in this tab's memory, so a reload signs out.

/* Milliseconds after which the page gives up a request. The node gives a method half as long. */
const REQUEST_TIMEOUT = 60000;
/* A view that asks again and again waits so many times as long as its last answer took, so that it does not keep the node busy. */
const MIN_REST = 5;

let token = "";  // one that the node has accepted; only `useToken` changes it
let requests = new AbortController();  // ends what was asked with this token
let changes = 0;  // the requests under way that may change something

function send(url, body, bearer = token) {
  const signal = AbortSignal.any([requests.signal, AbortSignal.timeout(REQUEST_TIMEOUT)]);
  return fetch(url, { method: "POST", headers: bearer ? { authorization: `Bearer ${bearer}` } : {}, body, signal });
}

const post = (path, request, bearer) => send(`${path}?${new URLSearchParams(request)}`, null, bearer);
const UNANSWERED = "The node did not answer.";
/* Returns the milliseconds until a view asks again, which has last asked at `began`. */
const restAfter = (began, least) => Math.max(least, Math.min(30000, MIN_REST * (performance.now() - began)));

/* Awaits a request that may change something. Returns null if its operator has signed out meanwhile. */
async function whileSignedIn(answering) {
  const { signal } = requests;
  changes++;
  const answer = await answering;
  changes--;
  return signal.aborted ? null : answer;
}

/* Sends an action, and returns whether it succeeded, and the answer. */
async function perform(request, bearer) {
  try {
    const answer = await post("/actions", request, bearer);
    return [answer.ok, await answer.text()];
  } catch {
    return [false, `${UNANSWERED}${request.do === "sign-in" ? "" : " The action may have run."}`];
  }
}

function showOutcome(isDone, text, place = "outcome") {
  say(place, text);
  $(place).classList.toggle("refused", !isDone);
}

/* Sends an action, shows the answer in `place`, and returns whether it succeeded. Its button rests meanwhile. */
async function act(request, button, place, bearer) {
  showOutcome(true, "…", place);
  const outcome = await resting(button, whileSignedIn(perform(request, bearer)));
  if (outcome) showOutcome(...outcome, place);
  return outcome?.[0];
}

/* Moves the focus on from a part of the page that is about to vanish. A keyboard would else begin at the top again. */
function passFocus(vanishing, next) {
  if (vanishing.contains(document.activeElement)) next.focus({ preventScroll: true });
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
  $("sign-out").hidden = !token;
  if (token) beginBrowsing();
  else endBrowsing();
  forgetRuns();
  connect();
  route();
}

/* Forgets the token, and all that its operator has seen or typed. */
function signOut(isWanted, text) {
  const doubt = changes ? " A request was still under way, and may have run." : "";
  for (const part of document.querySelectorAll("[data-private]")) part.replaceChildren();
  for (const form of document.forms) form.reset();
  forgetRun();
  useToken("");
  forgetState();
  offerSignIn();
  showOutcome(isWanted, text + doubt);
}

const dropRevokedToken = () => signOut(false, "The node no longer accepts your token. Sign in again.");

if (!isSecureContext) {  // neither localhost nor HTTPS: the token would cross the network in the clear
  $("sign-in").hidden = true;
  say("outcome", "To sign in, open this page as localhost, for example through an SSH tunnel.");
}
$("sign-out").addEventListener("click", () => {
  signOut(true, "You have signed out.");
  $("token").focus();
});
$("sign-in").addEventListener("submit", async event => {
  event.preventDefault();
  const typed = trimmed($("token").value);
  $("token").value = "";
  const [foreign] = typed.match(/[^ -~]/u) ?? [];  // a header cannot carry it
  if (foreign) {
    const code = foreign.codePointAt(0).toString(16).toUpperCase().padStart(4, "0");
    return showOutcome(false, `The token contains ${foreign} (U+${code}), but a token has only ASCII characters. Paste it again, without quotes.`);
  }
  if (token) dropRevokedToken();  // the node has refused a request, and so the form is back
  if (!await act({ do: "sign-in" }, $("sign-in").querySelector("button"), "outcome", typed)) return;
  passFocus($("sign-in"), $("main").dataset.view === "cluster" ? $("outcome") : titleOfView());
  $("sign-in").hidden = true;
  useToken(typed);
});
