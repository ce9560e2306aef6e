"""What each ORB code means: the cause, how to check it, and how to fix it.

This is the one source of `orbit-lite explain`, of docs/reference/errors.md and of runbooks for alerts. A new class of
error with a code of its own needs an entry here; `tests/cli/test_codes.py` compares them. Commands are in
backticks, and a test parses them. Links are relative to docs/.
"""

from __future__ import annotations

import re
from typing import NamedTuple

_LINK = re.compile(r"\[[^]]+\]\(([^)#]+)[^)]*\)")


class Explanation(NamedTuple):
    """The explanation of one ORB error code.

    Attributes:
        name: the name of the error's class.
        cause: why the error occurs.
        check: how to confirm the cause; may be empty.
        fix: how to remove the cause; empty if there is nothing to do.
    """

    name: str
    cause: str
    check: str = ""
    fix: str = ""


def without_links(text: str) -> str:
    """Return the text for a terminal, with each Markdown link replaced by the path of its file in docs/."""
    return _LINK.sub(r"docs/\1", text)


#: The first digits of a code → what its family is about.
FAMILIES: dict[str, str] = {
    "ORB-10": "Other errors",
    "ORB-11": "Connections",
    "ORB-12": "Time limits",
    "ORB-13": "The cluster and its actors",
    "ORB-14": "Your actors' own errors",
    "ORB-15": "Data that cannot be read or written",
    "ORB-16": "Settings",
    "ORB-17": "Identity and permission",
    "ORB-18": "Files",
    "ORB-19": "Bugs",
    "ORB-20": "Statuses of gRPC servers",
    "ORB-30": "Consensus",
}

_LOG = "The log of the server says more."

CODES: dict[str, Explanation] = {
    "ORB-1000": Explanation(
        "OrbitError",
        "A peer sent an error of no known kind, for example from a newer version or from Orbit-RS.",
        _LOG,
    ),
    # ------------------------------------------------------------ connections
    "ORB-1100": Explanation(
        "NetworkError",
        "The connection to a peer failed. The call may have run.",
        "`orbit-lite health --endpoint HOST:PORT` tells whether the peer answers.",
        "Repeat the call if a second execution does no harm.",
    ),
    "ORB-1101": Explanation(
        "ConnectError",
        "Nobody accepted the connection, so nothing was sent: no server runs there, the address is wrong, a firewall "
        "blocks the port, or one side uses TLS and the other does not.",
        "`orbit-lite health --endpoint HOST:PORT` from the same machine. The message contains the system's reason.",
        "Start the server, or correct the address. `https://` uses TLS, `http://` does not.",
    ),
    "ORB-1102": Explanation(
        "ConnectionLost",
        "The connection ended before the answer came: the peer stopped or crashed, or the network was cut. The call "
        "may have run.",
        "`orbit-lite health --endpoint HOST:PORT`, and the last lines of the peer's log.",
        "Repeat the call if a second execution does no harm. A retry by `OrbitClient` changes a durable actor only "
        "once.",
    ),
    "ORB-1103": Explanation(
        "BreakerOpen",
        "The endpoint failed several calls in a row, so its breaker refuses calls for a while. Nothing was sent.",
        "The message has the last failure. `orbit-lite health --endpoint HOST:PORT`, and the peer's log.",
        "Repair the peer. The circuit breaker closes by itself once the peer answers.",
    ),
    "ORB-1200": Explanation(
        "TimeoutError",
        "The answer did not come in time. `executed` says whether the call may have run.",
        "The server's metrics show how long its methods take. For a cluster, `orbit-lite status` shows that, too.",
        "Make the method faster, or give the call more time: `timeout=` or `--timeout`. Calls of actors also have "
        "`actor_system.invocation_timeout`.",
    ),
    # ------------------------------------------------------------ the cluster
    "ORB-1300": Explanation(
        "ClusterError",
        "The node's code does not fit the saved data. Or the node and its caller, or two nodes, do not fit together: "
        "another cluster, the same id twice, or an address at which somebody else answers. The message says which.",
        "`orbit-lite actors check` tries code on the saved data. `orbit-lite nodes` shows the members, their addresses "
        "and the last error of each.",
        "Do what the message says. If it is about nodes, give all of them the same `--cluster-id`, and each an id and "
        "an address of its own.",
    ),
    "ORB-1301": Explanation(
        "NodeNotFound",
        "No address is known for the node: it is no member, or it has not announced itself yet.",
        "`orbit-lite nodes` lists the members that this node knows.",
        "Start the node with `--join` and the address of a member.",
    ),
    "ORB-1302": Explanation(
        "AddressableNotFound",
        "No node hosts actors of this type.",
        "`orbit-lite nodes` lists the types that each node hosts. Types are case-sensitive.",
        "Start a node with `--actors MODULE`, or register the class: `OrbitNode(actors=[Account])`.",
    ),
    "ORB-1303": Explanation(
        "LeaseExpired",
        "The node has lost contact with its cluster, so it may not run actors any more. Another node runs them.",
        "`orbit-lite doctor` examines the connections between all members.",
        "Repair the network between the nodes. Calls find the actor's new node by themselves.",
    ),
    "ORB-1304": Explanation(
        "DrainingError",
        "The server shuts down and takes no new work.",
        "`orbit-lite health HOST:PORT` tells whether it is back. In a cluster, `orbit-lite nodes` shows which members "
        "are ACTIVE.",
        "Repeat the call at another server. A `BalancedChannel` or an `OrbitClient` with several addresses does so by "
        "itself.",
    ),
    "ORB-1305": Explanation(
        "OverloadedError",
        "A queue is full: calls come faster than a pool, a server or an actor can take them. The call did not run.",
        "The message names the limit. In a cluster, `orbit-lite actors` shows the actors with the most calls that "
        "wait, and `orbit-lite status` the slow methods.",
        "Repeat the call later, or raise that limit. In a cluster, such limits are under `[actor_system]`, and more "
        "actors or nodes spread the work.",
    ),
    "ORB-1306": Explanation(
        "NodeSuperseded",
        "Another process was started under this node's id later, so this process hosts nothing any more.",
        "`orbit-lite nodes` shows the address of the process that has the id now.",
        "Stop one of the two processes, or give it another `--node-id` and `--data-dir`.",
    ),
    "ORB-1307": Explanation(
        "PlacementUnavailable",
        "The cluster could not agree where the actor lives, because no majority of its members can be reached. With "
        "`--directory`, the directory's server or the node in the message does not answer. Nothing ran.",
        "`orbit-lite doctor` says which members do not answer, and why.",
        "Start the missing nodes again with their data directories, or repair the network between them. Calls that "
        "wait go on by themselves.",
    ),
    "ORB-1308": Explanation(
        "CommitRefused",
        "A change was refused, and nothing of it is saved. The actor has moved or was changed elsewhere, a task or "
        "thread may not write to the actor now, or a member's release is too old for the change.",
        "The message gives the cause, and `retryable` says whether a retry can help.",
        "After a move, repeat the call: proxies do that by themselves where it is safe. Upgrade a member that the "
        "message names, or remove its `compatible_with`. A task must call its actor to change it: see "
        "[Start a task](app/actors.md#start-a-task).",
    ),
    "ORB-1309": Explanation(
        "StateUnknown",
        "The cluster did not say whether it saved the change, because it lost its leader, majority or database.",
        "`orbit-lite doctor` shows whether they are back.",
        "Repeat the call with the same idempotency key or transaction id. It then takes effect only once.",
    ),
    "ORB-1310": Explanation(
        "TransactionAborted",
        "A transaction has changed nothing. The message says why: an error of its function, a lock that was lost, or a "
        "participant that refused.",
        "`orbit-lite tx list` shows the transactions that hold actors.",
        "If the error is `retryable`, run the transaction again.",
    ),
    "ORB-1311": Explanation(
        "TransactionInDoubt",
        "The cluster was lost while a transaction committed, so nobody could say how it ended.",
        "`orbit-lite tx show ID` knows the outcome once the cluster is back.",
        "Call `transact` with the same `id` again: it gives the outcome, and does not run twice.",
    ),
    "ORB-1312": Explanation(
        "DeadlockError",
        "Actors call each other in a cycle: the called actor is itself waiting for the caller.",
        "The message names the actors of the cycle.",
        "Break the cycle: schedule one of the calls with `context.later`, or let one actor return what the other "
        "needs. Do not catch the error and retry inside the same method.",
    ),
    "ORB-1313": Explanation(
        "UniqueViolation",
        "Another actor of the type has the same value in a field that is marked `Unique`. Nothing has changed.",
        "The message names the field and that actor.",
        "Choose another value, or change the other actor first.",
    ),
    "ORB-1314": Explanation(
        "IndexNotReady",
        "An index does not have all saved actors yet, so a query would be incomplete, or a unique value might be taken "
        "twice. Nothing has changed.",
        "`orbit-lite actors indexes TYPE` shows whether filling it has stopped, and why.",
        "Try again when the index is ready. It cannot become ready while nodes with an older class change such actors.",
    ),
    "ORB-1320": Explanation(
        "LoadShed",
        "Calls keep waiting longer than `max_queue_time` for the server's event loop, or this call has waited "
        "`max_thread_wait` for a thread. Or the server runs `max_concurrent_calls` calls. The server has refused this "
        "call, or the client has held it back. The call did not run, unless `executed` says otherwise.",
        "`orbit_server_shed_total` counts the calls. In a cluster, `orbit-lite top` shows the busy actor types.",
        "Add servers or workers, or move blocking work to threads. In a cluster, add nodes or shards. Calls of "
        "actors are retried until their timeout.",
    ),
    "ORB-1330": Explanation(
        "StateUnavailable",
        "The database that `state` names does not answer, is read-only, or does not have all records yet.",
        "`orbit-lite doctor` shows what each node gets from the database.",
        "Bring the database back. Nodes reconnect by themselves, and the call can be retried.",
    ),
    "ORB-1340": Explanation(
        "Compacted",
        "etcd no longer has the history that a read or a watch needs. It was compacted, or restored from a backup.",
        "etcd's `--auto-compaction-retention` says how long it keeps history.",
        "Read the current keys, and watch from their revision. `Etcd.mirror` does both.",
    ),
    "ORB-1360": Explanation(
        "CursorExpired",
        "The actor no longer has the events after a cursor: they are too old, or it was deleted or restored.",
        "The message says which. `keep_events` of `@actor` says how many events it keeps.",
        "Read the actor's state again with `watch`, and subscribe after the cursor of that value.",
    ),
    "ORB-1361": Explanation(
        "SubscriberTooSlow",
        "A subscriber was dropped: its next event is no longer kept.",
        "Compare the time that its loop takes for an event with the rate at which the actor publishes.",
        "Do less in the loop, raise `keep_events`, or use `watch`, which skips values. Then subscribe again.",
    ),
    # ------------------------------------------------------------ actors
    "ORB-1400": Explanation(
        "InvocationFailed",
        "The method of an actor raised an exception. The caller learns only its class.",
        "The log of the node that ran it has the traceback, under the `reference` of the message.",
        "Fix the method. To tell callers a reason, raise `InvocationFailed.because(reason)` or register the exception.",
    ),
    "ORB-1401": Explanation(
        "WorkflowCancelled",
        "The run of a workflow was cancelled, so it has no result.",
        "A caller, an operator or the run's parent has cancelled it.",
        "Launch a run with another id.",
    ),
    "ORB-1402": Explanation(
        "RunNotFound",
        "The actor has no run of this id, or it has expired.",
        "`orbit-lite workflows list --type TYPE --key KEY` shows its runs.",
        "Check the actor and the id. To keep ended runs for longer, write `@workflow(keep=…)`.",
    ),
    "ORB-1410": Explanation(
        "IdempotencyKeyReused",
        "A request has the idempotency key or the id of an earlier one, but another function or other arguments.",
        "Look for an argument that differs between two tries of a request, such as the time or a random id. If a "
        "method or job has run again after a crash, its first call may have taken effect.",
        "Give other work another key or id. To repeat a request, send the same arguments. A web handler answers with "
        "status 422. In code that runs again, pass `due_time()`, and give each call of a loop an idempotency key.",
    ),
    # ------------------------------------------------------------ data
    "ORB-1500": Explanation(
        "SerializationError",
        "A value cannot be written as JSON or protobuf, or bytes cannot be read.",
        "The message names the value or its type.",
        "Use the types that [Actors](app/actors.md#say-what-goes-in-and-out) lists.",
    ),
    "ORB-1501": Explanation(
        "ConversionError",
        "A message lacks a field, or a field has a value that is not allowed. The message names the field.",
        "`orbit-lite status` shows the version of each side.",
        "Correct the program that sent it. Between nodes of the same version this is a bug: please report it.",
    ),
    "ORB-1502": Explanation(
        "ParseError",
        "Text from an option, a file or a URL is malformed, or a value is too large, such as a command for Raft's "
        "`propose`. The message says which.",
        "",
        "Correct the text: `--help` of each command shows its form. Split a large command, or raise `max_entry_bytes`.",
    ),
    "ORB-1503": Explanation(
        "DecodeError",
        "Bytes are no valid encoding of the message: damaged data, or another message type than expected.",
        "`path` and `offset` of the error say where.",
        "Compare the `.proto` files of both sides.",
    ),
    "ORB-1504": Explanation(
        "EncodeError",
        "A message holds a value that its field cannot carry, such as text in a number.",
        "`path` of the error names the field.",
        "Correct the program that built the message.",
    ),
    "ORB-1505": Explanation(
        "DescriptorError",
        "A server's description of its messages contradicts itself.",
        "",
        "Generate the classes and descriptors of that server again.",
    ),
    "ORB-1506": Explanation(
        "SymbolNotFound",
        "The server describes no service or message of this name.",
        "`orbit-lite call HOST:PORT list` lists what it has.",
        "Correct the name; the message suggests similar ones.",
    ),
    "ORB-1507": Explanation(
        "JsonError",
        "JSON does not fit the message.",
        "`orbit-lite call HOST:PORT describe NAME` shows its fields.",
        "Correct the place that the message names, such as `$.operations[2]`.",
    ),
    "ORB-1508": Explanation(
        "MetadataError",
        "Metadata of a call has a name or a value that HTTP/2 cannot carry, lacks one of its stub's names, or "
        "contradicts its channel's. Nothing was sent.",
        "",
        "Use names of lower-case letters, digits, `_`, `-` and `.`. Bytes need a name that ends in `-bin`. Give a "
        "call's metadata each name that its stub has.",
    ),
    "ORB-1509": Explanation(
        "InvalidQuery",
        "A query names a field that the state lacks or that has no index, has a value of another type or another "
        "query's cursor, or runs in a transaction.",
        "`orbit-lite actors indexes TYPE` lists the indexed fields.",
        "Correct the query. Mark the field as `Indexed`, or ask for a scan.",
    ),
    # ------------------------------------------------------------ settings, identity, files, bugs
    "ORB-1600": Explanation(
        "ConfigurationError",
        "A setting is unknown or has a value that is not allowed. The message names both.",
        "For a cluster's node, `orbit-lite config --changed` shows each setting and where its value comes from.",
        "Correct the setting where it comes from. [Configuration](reference/configuration.md) lists all settings.",
    ),
    "ORB-1700": Explanation(
        "AuthenticationError",
        "The peer did not prove who it is, or may not do this.",
        "By default, a node accepts commands that change something only from its own machine.",
        "Run the command on the node's machine, or with the credentials of an operator: [Secure a "
        "cluster](cluster/certificates.md).",
    ),
    "ORB-1800": Explanation(
        "IoError",
        "A file or a port cannot be used. The message has the system's reason. If a server cannot listen, the error "
        "is also an `OSError`, with the system's `errno`.",
        "",
        "Check that the path exists and that you may write to it, or choose a free port with `--grpc-port`.",
    ),
    "ORB-1801": Explanation(
        "StorageError",
        "Stored data is damaged, or there is no room for it.",
        "`orbit-lite raft inspect --data-dir DIR` checks every byte of a stopped node's store.",
        "Make room on the disk. For damaged data see [Lost nodes and disks](cluster/recover.md).",
    ),
    "ORB-1900": Explanation(
        "InternalError",
        "orbit-lite broke one of its own rules.",
        _LOG,
        "Please report this bug with the message and the traceback.",
    ),
    # ------------------------------------------------------------ gRPC
    "ORB-2001": Explanation("Cancelled", "The call was cancelled, by the caller or by the server."),
    "ORB-2002": Explanation(
        "RpcError",
        "The handler of a gRPC service raised an exception.",
        "The server's log has the traceback.",
        "Fix the handler. To tell callers a reason, raise an `RpcError` with the status that fits.",
    ),
    "ORB-2003": Explanation(
        "InvalidArgument",
        "The server refuses the request as wrong.",
        "`orbit-lite call HOST:PORT describe NAME` shows what it expects.",
        "Correct the field that the message names.",
    ),
    "ORB-2004": Explanation(
        "DeadlineExceeded",
        "The call's time limit passed before the answer came. The call may have run.",
        "The server's metrics show how long its methods take. For a cluster, `orbit-lite status` shows that, too.",
        "Give the call more time, or make the method faster.",
    ),
    "ORB-2005": Explanation("NotFound", "The server does not have what the request names.", "", "Correct the name."),
    "ORB-2006": Explanation("AlreadyExists", "The request would create something that exists already."),
    "ORB-2007": Explanation(
        "PermissionDenied",
        "The server knows the caller, and does not allow it this call.",
        "The server's guard or handler decides that. By default, a cluster's node accepts commands that change "
        "something only from its own machine.",
        "Call with a token or a certificate that has this right. In a cluster, run the command on the node's machine, "
        "or with the credentials of an operator: [Secure a cluster](cluster/certificates.md).",
    ),
    "ORB-2008": Explanation(
        "ResourceExhausted",
        "A limit of the server was reached, for example the size of a message or the number of calls.",
        "The message names the limit.",
        "Send less, or raise the limit in `ServerConfig` or `TransportConfig`. A cluster has it under "
        "`[protocols.grpc]`.",
    ),
    "ORB-2009": Explanation(
        "FailedPrecondition", "The server is not in the state that the call needs. The message says which."
    ),
    "ORB-2010": Explanation("Aborted", "The call lost a conflict with another one.", "", "Repeat the whole operation."),
    "ORB-2011": Explanation(
        "OutOfRange",
        "A position is past the end, or an Orbit-RS node found the request too large.",
        "",
        "Send a smaller request.",
    ),
    "ORB-2012": Explanation(
        "Unimplemented",
        "The server does not have this service or method: it is another program or another version.",
        "Compare the `.proto` files of both sides. In a cluster, `orbit-lite status` shows each node's version.",
        "Correct the address or the name: `orbit-lite call HOST:PORT list` lists what the server has.",
    ),
    "ORB-2013": Explanation(
        "Internal",
        "The server failed an internal check, or one side broke the protocol.",
        _LOG,
        "Check that nothing between the two, such as a proxy, changes HTTP/2 traffic.",
    ),
    "ORB-2014": Explanation(
        "Unavailable",
        "The server cannot serve calls now.",
        "`orbit-lite health --endpoint HOST:PORT` says why not.",
        "Repeat the call later, or at another server.",
    ),
    "ORB-2015": Explanation("DataLoss", "The server has lost data, or found it damaged.", _LOG),
    "ORB-2016": Explanation(
        "Unauthenticated",
        "The caller sent no valid proof of who it is.",
        "",
        "Check the certificate or the token that the caller uses, and whether it has expired. For a cluster, see "
        "[Secure a cluster](cluster/certificates.md).",
    ),
    # ------------------------------------------------------------ consensus
    "ORB-3001": Explanation(
        "NotLeader",
        "Only the leader of the cluster can do this. Nothing was done.",
        "`orbit-lite raft status` names the leader.",
        "Ask the leader. `orbit-lite nodes` lists where each node is.",
    ),
    "ORB-3002": Explanation(
        "ProposalDropped",
        "Changes come faster than a majority can save them, or a member that must have them is away. This change was "
        "not begun.",
        "`orbit-lite doctor` finds slow disks and silent members.",
        "Repeat the change later. If a disk is slow, move other programs off it, or use a faster disk.",
    ),
    "ORB-3003": Explanation(
        "ProposalLost",
        "The outcome of a change is unknown: its timeout has passed, its node has stopped, or the leader has changed. "
        "It may be saved already, or later.",
        "`orbit-lite raft status` shows the present leader.",
        "Propose the command again with the same `client`, `seq` and `since`, so that it is applied only once.",
    ),
    "ORB-3004": Explanation(
        "ChangeRefused",
        "The members of the cluster cannot change like this now. Nothing was done.",
        "The message says why; `orbit-lite raft status` of the leader shows all members.",
        "Wait until missing members are back and the last change has ended, or correct the address of a new node.",
    ),
    "ORB-3005": Explanation(
        "TransferFailed",
        "The leadership did not go to the chosen node: it is no voter, is behind, or does not answer.",
        "`orbit-lite raft status` of the leader shows how far each member is.",
        "Choose another node. If you name no node, the voter with the longest log leads.",
    ),
    "ORB-3006": Explanation(
        "ClusterMismatch",
        "Two nodes do not belong to the same cluster, or one of them was removed from it.",
        "`orbit-lite status` of both shows cluster and id.",
        "Start the node with the right `--cluster-id` and `--node-id`. A node that was removed needs an empty "
        "`--data-dir` and `--join`.",
    ),
    "ORB-3007": Explanation(
        "WipedNode",
        "A node came back under its old id without its data, so it has forgotten what it had confirmed.",
        "Is `--data-dir` the same folder as before, and is its disk mounted?",
        "Start it with its old data. If that is lost, run `orbit-lite raft remove NODE` at the leader; then the node "
        "can join again.",
    ),
    "ORB-3008": Explanation(
        "StoreCorrupt",
        "The files of a node do not hold what was written to them: a broken disk, an old copy, or another program.",
        "`orbit-lite raft inspect --data-dir DIR` says what is damaged.",
        "If a backup is damaged, use another backup. If a member is damaged, remove it and let it join with an empty "
        "directory. From a lone node, export what is intact: [Lost nodes and "
        "disks](cluster/recover.md#the-disk-of-a-node-is-lost-or-damaged).",
    ),
    "ORB-3009": Explanation(
        "StoreFailed",
        "A write did not reach the disk: it is full or broken. The node takes no part in consensus until it restarts.",
        "`df -h DIR`, and the system's log.",
        "Make room: `orbit-lite serve` then exits, so that its supervisor restarts it. Restart an embedded node "
        "yourself. See [A disk is full](cluster/recover.md#a-disk-is-full).",
    ),
    "ORB-3010": Explanation(
        "StoreLocked",
        "Another process has the node's store open: the node runs already, or a command works on its files.",
        "`orbit-lite status` shows whether it runs.",
        "Stop that process first, or give this node a `--data-dir` of its own.",
    ),
    "ORB-3011": Explanation(
        "SessionForgotten",
        "A command was repeated so late that the cluster no longer knows whether it was applied.",
        "",
        "Read the state to find out. Take `since` anew for each command, and give each concurrent task its own "
        "`client`. Use fewer client names than `raft.max_sessions`: a running cluster cannot change that limit.",
    ),
    "ORB-3012": Explanation(
        "FoundedApart",
        "Two clusters have the same name, because `--new-cluster` was given to two nodes. They cannot be merged.",
        "`orbit-lite nodes` of both shows who belongs to which.",
        "Keep one cluster. Start the other cluster's nodes with an empty `--data-dir` and `--join`.",
    ),
    "ORB-3013": Explanation(
        "JoinRefused",
        "The cluster does not take this node in. The message says why.",
        "`orbit-lite nodes` of a member shows who is there already.",
        "Correct what the message names, then start the node again.",
    ),
    "ORB-3014": Explanation(
        "MachineMissing",
        "A member lacks the command's state machine, or its version, so the command was not begun.",
        "The message names the member.",
        "Restart that member with the version of your program that has the machine.",
    ),
}
