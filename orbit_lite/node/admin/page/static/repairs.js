// Offers each repair: as a button to an operator who has signed in, and as a command to everybody else.
// A repair has a `text`, the `request` that its button sends, and the `words` of its command, or null if it has none.

const ownEndpoint = () => endpointOf(latestState?.nodes.find(node => node.is_self)?.url ?? "");

const makeLeader = node => ({
  text: `Make ${node} the leader`,
  request: { do: "lead", node },
  words: commandLine(["raft", "transfer"], [node], ownEndpoint()),
});

const retryParkedCalls = () => ({
  text: "Retry parked calls",
  request: { do: "retry" },
  words: commandLine(["actors", "retry", "--parked"], [], ownEndpoint()),
});

const retryCall = ({ actor, name }) => ({
  text: "Retry",
  request: { do: "retry-call", actor, name },
  words: actorCommand(["actors", "retry"], actor, name, ownEndpoint()),
});

const resumeQueue = queue => ({
  text: "Resume the queue",
  request: { do: "resume-queue", queue },
  words: commandLine(["queues", "resume"], [queue], ownEndpoint()),
});

/* place: the id of the element that shows the outcome. */
function repairButton({ text, request }, place) {
  const button = element("button", "", text);
  button.onclick = () => {
    passFocus(button, $(place));  // a repair takes its button away
    act(request, button, place);
  };
  return button;
}

function waitingRow({ repair, run }) {
  const row = entry(run ? runLink(run, "") : element("span"));
  if (repair && token) {
    row.append(repairButton(repair, "waiting-outcome"));
  } else if (repair?.words) {
    const command = element("div", "command");
    command.append(...commandParts(repair.text, repair.words));
    row.append(command);
  }
  return row;
}

/* Shows what waits. A row with a repair keeps its button while its text changes. */
function showWaiting(state) {
  const queues = (state.queues ?? []).filter(queue => queue.depth || queue.running || queue.is_paused);
  const rows = [
    ...queues.map(queue => ({ text: queueText(queue), repair: queue.is_paused && resumeQueue(queue.name) })),
    ...state.transactions.map(transaction => ({ text: transactionText(transaction) })),
    ...state.recorded.map(call => ({ text: callText(call, state.at), repair: call.retry && retryCall(call.retry), run: call.run })),
    ...furtherWaiting(state).map(text => ({ text })),
  ];
  const key = ({ text, repair, run }) => JSON.stringify(repair ? [repair, !token] : [text, run]);
  list($("waiting"), rows, key, waitingRow, (row, { text }) => {
    if (row.firstChild.textContent !== escaped(text)) row.firstChild.textContent = text;
  });
}

function showRepairs(state) {
  const voters = state.nodes.filter(node => node.role === "voter" && node.state === "up");
  const repairs = voters.map(node => makeLeader(node.name));
  if (state.parked_count) repairs.push(retryParkedCalls());
  list($("actions"), repairs, ({ text }) => text, repair => repairButton(repair, "outcome"), () => {});
  const commands = repairs.filter(({ words }) => words).map(({ text, words }) => [text, words]);
  if (state.parked_count) commands.push(["List actors with parked calls", commandLine(["actors", "list", "--parked"], [], ownEndpoint())]);
  list($("commands"), commands, JSON.stringify, commandRow, () => {});
  $("terminal").hidden = !!token || !commands.length;
  $("operate").classList.toggle("without-tokens", !token && state.is_redacted === false);
}
