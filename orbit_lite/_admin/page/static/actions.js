// Lets an operator sign in and act. The token stays in this tab's memory, so a reload signs out.

let token = "";

const post = (path, request) => fetch(`${path}?${new URLSearchParams(request)}`, { method: "POST", headers: { authorization: `Bearer ${token}` } });

/* Sends an action, and returns whether it succeeded, and the answer. */
async function perform(request) {
  try {
    const answer = await post("/actions", request);
    return [answer.ok, await answer.text()];
  } catch {
    return [false, "The node did not answer. The action may have run."];
  }
}

/* Sends an action, shows the answer, and returns whether it succeeded. */
async function act(request) {
  say("outcome", "…");
  const [isDone, text] = await perform(request);
  say("outcome", text);
  $("outcome").classList.toggle("refused", !isDone);
  return isDone;
}

/* Shows the form to sign in, also on the pages of runs. */
function offerSignIn() {
  $("operate").classList.add("needed");
  $("operate").open = true;
  $("sign-in").hidden = !isSecureContext;
}

/* Forgets a token that the node no longer accepts. */
function signOut() {
  token = "";
  $("actions").hidden = true;
  offerSignIn();
  say("outcome", "The node no longer accepts your token. Sign in again.");
}

function showActions(state) {
  const voters = state.nodes.filter(node => node.role === "voter" && node.state === "up");
  const actions = voters.map(node => [`Make ${node.name} the leader`, { do: "lead", node: node.name }]);
  if (state.parked_count) actions.push(["Retry parked calls", { do: "retry" }]);
  const button = ([text, request]) => Object.assign(element("button", "", text), { onclick: () => act(request) });
  list($("actions"), actions, ([text]) => text, button, () => {});
}

if (!isSecureContext) {  // neither localhost nor HTTPS: the token would cross the network in the clear
  $("sign-in").hidden = true;
  say("outcome", "To sign in, open this page as localhost, for example through an SSH tunnel.");
}
$("sign-in").addEventListener("submit", async event => {
  event.preventDefault();
  token = $("token").value.trim();
  $("token").value = "";
  $("sign-in").hidden = await act({ do: "sign-in" });
  $("actions").hidden = !$("sign-in").hidden;
  if (!$("sign-in").hidden) {
    token = "";
    return;
  }
  connect();
  beginBrowsing();
  route();
});
