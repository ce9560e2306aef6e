"""Hypothesis strategies for every domain value, and for messages of any betterproto class.

    from orbit_lite.testing import strategies as orbit

    @given(orbit.messages())
    def test_my_handler(message): ...

Each function returns a strategy of valid values: their converter can write and read them. Text is any Unicode that
UTF-8 can encode, and numbers reach the ends of their ranges. Arguments narrow what is drawn.
"""

from __future__ import annotations

import functools
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Any, TypeVar

import betterproto

from orbit_lite import model, raft
from orbit_lite.codec._json.extensions import IMPORTED
from orbit_lite.converters.json_text import dump_json

try:
    from hypothesis import strategies as st
    from hypothesis.strategies import SearchStrategy

    from orbit_lite.testing.protos import Messages
except ModuleNotFoundError as error:
    if error.name != "hypothesis":
        raise
    raise ModuleNotFoundError(
        'orbit_lite.testing.strategies needs Hypothesis: pip install "orbit-lite[testing]"', name="hypothesis"
    ) from error

__all__ = [
    "addressable_leases",
    "addressable_references",
    "append_entries_requests",
    "append_entries_responses",
    "configurations",
    "contents",
    "install_snapshot_requests",
    "install_snapshot_responses",
    "invocation_requests",
    "json_texts",
    "json_values",
    "keys",
    "log_entries",
    "members",
    "messages",
    "namespaced_addressable_references",
    "node_capabilities",
    "node_ids",
    "node_infos",
    "node_leases",
    "node_statuses",
    "pre_vote_requests",
    "pre_vote_responses",
    "protos",
    "raft_commands",
    "read_index_requests",
    "read_index_responses",
    "snapshot_metas",
    "targets",
    "timeout_now_requests",
    "timeout_now_responses",
    "timestamps",
    "transaction_ids",
    "transaction_messages",
    "transaction_operations",
    "transaction_states",
    "transaction_votes",
    "vote_requests",
    "vote_responses",
]

_M = TypeVar("_M", bound=betterproto.Message)

_int32 = st.integers(-(1 << 31), (1 << 31) - 1)
_int64 = st.integers(-(1 << 63), (1 << 63) - 1)
_uint32 = st.integers(0, (1 << 32) - 1)
_uint64 = st.integers(0, (1 << 64) - 1)
_words = st.text(min_size=1, max_size=20)
_phrases = st.text(max_size=40)


# Identifiers


def node_ids() -> SearchStrategy[model.NodeId]:
    """Draw node ids: ordinary ones such as `node-7`, and odd ones that test the conversion to and from text.

    The odd ids have colons, parentheses, empty namespaces, or any Unicode characters.
    """
    everyday = st.builds(model.NodeId, st.from_regex(r"node-[0-9]{1,3}", fullmatch=True))
    # Two strategies: in one alphabet with all of Unicode, the punctuation would hardly ever be drawn.
    odd = st.text("():a", min_size=1, max_size=4) | _words
    odd_key = odd.filter(lambda key: not key.endswith(")"))
    odd_namespace = st.just("") | odd.filter(lambda name: ":" not in name and not name.startswith("("))
    return everyday | st.builds(model.NodeId, odd_key, odd_namespace)


def keys(*, kinds: Collection[model.KeyKind] = tuple(model.KeyKind)) -> SearchStrategy[model.Key]:
    """Draw keys of the given kinds."""
    of_kind: dict[model.KeyKind, SearchStrategy[model.Key]] = {
        model.KeyKind.STRING: st.builds(model.StringKey, st.text(max_size=20)),
        model.KeyKind.INT32: st.builds(model.Int32Key, _int32),
        model.KeyKind.INT64: st.builds(model.Int64Key, _int64),
        model.KeyKind.NONE: st.just(model.NoKey()),
    }
    return st.one_of([of_kind[kind] for kind in kinds])


def addressable_references(
    *, kinds: Collection[model.KeyKind] = tuple(model.KeyKind)
) -> SearchStrategy[model.AddressableReference]:
    """Draw references to actors with keys of the given kinds."""
    return st.builds(model.AddressableReference, _words, keys(kinds=kinds))


def namespaced_addressable_references() -> SearchStrategy[model.NamespacedAddressableReference]:
    """Draw references to actors, each with a namespace. The namespace may be the empty string."""
    return st.builds(model.NamespacedAddressableReference, st.text(max_size=10), addressable_references())


def timestamps() -> SearchStrategy[datetime]:
    """Draw aware UTC datetimes, years 1 to 9999, to the microsecond."""
    return st.datetimes(timezones=st.just(UTC))


# Nodes


def node_statuses() -> SearchStrategy[model.NodeStatus]:
    """Draw any `NodeStatus`."""
    return st.sampled_from(model.NodeStatus)


def node_capabilities() -> SearchStrategy[model.NodeCapabilities]:
    """Draw a node's capabilities: its actor types, its limit and its tags, each of which may be missing."""
    return st.builds(
        model.NodeCapabilities,
        st.lists(_words, max_size=4).map(tuple),
        st.none() | _uint32,
        st.dictionaries(st.text(max_size=10), st.text(max_size=10), max_size=3),
    )


def node_leases(*, node_id: SearchStrategy[model.NodeId] | None = None) -> SearchStrategy[model.NodeLease]:
    """Draw leases of any node, or of `node_id`. The two timestamps of a lease are arbitrary."""
    owner = node_ids() if node_id is None else node_id
    return st.builds(model.NodeLease, owner, timestamps(), timestamps(), st.none() | _phrases)


def addressable_leases() -> SearchStrategy[model.AddressableLease]:
    """Draw leases of actors. The two timestamps of a lease are arbitrary, and may be in either order."""
    return st.builds(model.AddressableLease, addressable_references(), node_ids(), timestamps(), timestamps())


def node_infos() -> SearchStrategy[model.NodeInfo]:
    """Draw descriptions of nodes (`NodeInfo`), with and without a lease of that node."""
    return node_ids().flatmap(_node_infos_of)


def _node_infos_of(node_id: model.NodeId) -> SearchStrategy[model.NodeInfo]:
    own = st.just(node_id)
    url = st.builds("http://node-{}:{}".format, st.integers(1, 99), st.integers(1, 65535))
    lease = st.none() | node_leases(node_id=own)
    return st.builds(model.NodeInfo, own, url, st.integers(0, 65535), node_capabilities(), node_statuses(), lease)


# Messages of an actor stream


def json_values(*, max_leaves: int = 8) -> SearchStrategy[model.Json]:
    """Draw JSON values whose numbers every implementation can hold: 64-bit integers and finite doubles."""
    scalars: SearchStrategy[model.Json] = (
        st.none() | st.booleans() | _int64 | st.floats(allow_nan=False, allow_infinity=False) | st.text(max_size=20)
    )
    return st.recursive(
        scalars,
        lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=10), inner, max_size=4),
        max_leaves=max_leaves,
    )


def json_texts() -> SearchStrategy[str]:
    """Draw JSON values as compact text."""
    return json_values().map(lambda value: dump_json("", value))


def invocation_requests() -> SearchStrategy[model.InvocationRequest]:
    """Draw requests for actor calls, whose arguments are a JSON array.

    The arguments are plain values, or objects with the keys `value` and `type_name`, as Orbit-RS sends them. The fields
    `transaction`, `call_id` and `attempt` keep their defaults, because Orbit-RS's message has no place for them.
    """
    raw = st.lists(json_values(max_leaves=4), max_size=3)
    arguments = (raw | raw.map(_wrapped)).map(lambda values: dump_json("", values))
    return st.builds(
        model.InvocationRequest,
        addressable_references(),
        st.text(max_size=20),
        arguments,
        st.sampled_from(model.InvocationReason),
    )


def _wrapped(arguments: list[model.Json]) -> list[model.Json]:
    return [{"value": value, "type_name": "dynamic"} for value in arguments]


def contents() -> SearchStrategy[model.Content]:
    """Draw each of the six kinds of content that a message of an actor stream can have."""
    return st.one_of(
        invocation_requests(),
        st.builds(model.InvocationResponse, json_texts()),
        st.builds(model.InvocationError, _phrases, _phrases),
        st.builds(model.ErrorContent, _phrases),
        st.just(model.InfoRequest()),
        st.builds(model.InfoResponse, node_ids()),
    )


def targets() -> SearchStrategy[model.Target]:
    """Draw message targets: a `Unicast`, whose node may be None, or a `RoutedUnicast` over at least one node."""
    path = st.lists(node_ids(), min_size=1, max_size=4).map(tuple)
    return st.builds(model.Unicast, st.none() | node_ids()) | st.builds(model.RoutedUnicast, path)


def messages(*, content: SearchStrategy[model.Content] | None = None) -> SearchStrategy[model.Message]:
    """Draw the messages of an actor stream, with and without a source and a target.

    Their content comes from the strategy `content`, or is arbitrary.
    """
    content = contents() if content is None else content
    return st.builds(model.Message, _int64, content, st.none() | node_ids(), st.none() | targets(), _int64)


# Transactions


def transaction_ids() -> SearchStrategy[model.TransactionId]:
    """Draw transaction ids. The id's text is a UUID or any other text, and its creation time has whole milliseconds."""
    created = timestamps().map(lambda moment: moment.replace(microsecond=moment.microsecond // 1000 * 1000))
    return st.builds(model.TransactionId, st.uuids(version=4).map(str) | _words, node_ids(), created)


def transaction_operations(
    *, actor: SearchStrategy[model.AddressableReference] | None = None
) -> SearchStrategy[model.TransactionOperation]:
    """Draw operations of a two-phase commit. Their target actors come from the strategy `actor`, or are arbitrary."""
    actor = addressable_references() if actor is None else actor
    return st.builds(model.TransactionOperation, _phrases, actor, _phrases, json_values(), json_values())


def transaction_votes() -> SearchStrategy[model.TransactionVote]:
    """Draw votes of two-phase commit: YES, NO or UNCERTAIN. Only a NO or an UNCERTAIN may have a reason."""
    reasoned = st.sampled_from([model.VoteType.NO, model.VoteType.UNCERTAIN])
    return st.just(model.TransactionVote(model.VoteType.YES)) | st.builds(
        model.TransactionVote, reasoned, st.none() | _phrases
    )


def transaction_states() -> SearchStrategy[model.TransactionState]:
    """Draw transaction states of every type, with and without details."""
    return st.builds(model.TransactionState, st.sampled_from(model.StateType), st.none() | _phrases)


def transaction_messages(
    *, actor: SearchStrategy[model.AddressableReference] | None = None
) -> SearchStrategy[model.TransactionMessage]:
    """Draw the seven kinds of two-phase commit messages, about any actors or the given actors.

    The wire format loses the kind of a key. To compare messages after a round trip, draw actors with keys of one kind:
    `actor=addressable_references(kinds=[KeyKind.STRING])`.
    """
    actor = addressable_references() if actor is None else actor
    ids = transaction_ids()
    operations = st.lists(transaction_operations(actor=actor), max_size=3).map(tuple)
    milliseconds = st.integers(0, 1 << 52)
    return st.one_of(
        st.builds(model.Prepare, ids, operations, milliseconds.map(lambda number: number / 1000)),
        st.builds(model.Vote, ids, actor, transaction_votes()),
        st.builds(model.Commit, ids),
        st.builds(model.Abort, ids, _phrases),
        st.builds(model.Acknowledge, ids, actor, st.just(True)),
        st.builds(model.Acknowledge, ids, actor, st.just(False), st.none() | _phrases),
        st.builds(model.QueryStatus, ids),
        st.builds(model.StatusResponse, ids, transaction_states()),
    )


# Raft


_kinds = st.sampled_from([*model.LiteKind, "ledger"])


def raft_commands() -> SearchStrategy[model.RaftCommand]:
    """Draw commands for the Raft log: the five kinds that Orbit-RS defines, and orbit-lite's `LiteCommand`."""
    return st.one_of(
        st.just(model.HeartBeat()),
        st.builds(model.ElectLeader, node_ids()),
        st.builds(model.CoordinatorAssignment, _phrases, node_ids()),
        st.builds(model.NodeJoin, node_ids()),
        st.builds(model.NodeLeave, node_ids()),
        st.builds(model.LiteCommand, _kinds, _phrases, _uint64, st.binary(max_size=40), _uint64),
    )


def log_entries() -> SearchStrategy[model.LogEntry]:
    """Draw Raft log entries with any term, index and command."""
    return st.builds(model.LogEntry, _uint64, _uint64, raft_commands(), _int64)


def vote_requests() -> SearchStrategy[model.VoteRequest]:
    """Draw Raft vote requests for any term."""
    return st.builds(model.VoteRequest, _uint64, node_ids(), _uint64, _uint64)


def vote_responses() -> SearchStrategy[model.VoteResponse]:
    """Draw granted and refused votes."""
    return st.builds(model.VoteResponse, _uint64, st.booleans(), node_ids())


def append_entries_requests() -> SearchStrategy[model.AppendEntriesRequest]:
    """Draw heartbeats, and requests whose entries need not be contiguous."""
    entries = st.lists(log_entries(), max_size=3).map(tuple)
    return st.builds(model.AppendEntriesRequest, _uint64, node_ids(), _uint64, _uint64, entries, _uint64)


def append_entries_responses() -> SearchStrategy[model.AppendEntriesResponse]:
    """Draw accepting and refusing responses."""
    return st.builds(model.AppendEntriesResponse, _uint64, st.booleans(), node_ids(), _uint64)


def members() -> SearchStrategy[raft.Member]:
    """Draw voters and learners, with and without an address."""
    return st.builds(raft.Member, node_ids(), _phrases, st.booleans())


def configurations() -> SearchStrategy[raft.Configuration]:
    """Draw Raft memberships of up to four nodes. Some have no voter, like that of a node which has not joined yet."""
    nodes = st.lists(members(), max_size=4, unique_by=lambda member: member.node_id).map(tuple)
    return st.builds(raft.Configuration, _phrases, nodes, _phrases)


def snapshot_metas() -> SearchStrategy[raft.SnapshotMeta]:
    """Draw descriptions of snapshots of any size."""
    checksum = st.from_regex(r"[0-9a-f]{64}", fullmatch=True)
    return st.builds(raft.SnapshotMeta, _uint64, _uint64, configurations(), _uint64, checksum)


def pre_vote_requests() -> SearchStrategy[raft.PreVoteRequest]:
    """Draw Raft pre-vote requests for any term."""
    return st.builds(raft.PreVoteRequest, _uint64, node_ids(), _uint64, _uint64)


def pre_vote_responses() -> SearchStrategy[raft.PreVoteResponse]:
    """Draw granted and refused pre-votes."""
    return st.builds(raft.PreVoteResponse, _uint64, st.booleans(), node_ids())


def install_snapshot_requests() -> SearchStrategy[raft.InstallSnapshotRequest]:
    """Draw Raft InstallSnapshot requests, with chunks at any offset, including empty chunks."""
    return st.builds(
        raft.InstallSnapshotRequest, _uint64, node_ids(), snapshot_metas(), _uint64, st.binary(max_size=40)
    )


def install_snapshot_responses() -> SearchStrategy[raft.InstallSnapshotResponse]:
    """Draw Raft InstallSnapshot responses that report any progress of the transfer."""
    return st.builds(raft.InstallSnapshotResponse, _uint64, node_ids(), _uint64)


def timeout_now_requests() -> SearchStrategy[raft.TimeoutNowRequest]:
    """Draw Raft TimeoutNow requests from any leader."""
    return st.builds(raft.TimeoutNowRequest, _uint64, node_ids())


def timeout_now_responses() -> SearchStrategy[raft.TimeoutNowResponse]:
    """Draw Raft TimeoutNow responses from any follower."""
    return st.builds(raft.TimeoutNowResponse, _uint64, node_ids())


def read_index_requests() -> SearchStrategy[raft.ReadIndexRequest]:
    """Draw Raft ReadIndex requests from any follower."""
    return st.builds(raft.ReadIndexRequest, _uint64, node_ids())


def read_index_responses() -> SearchStrategy[raft.ReadIndexResponse]:
    """Draw Raft ReadIndex responses, with and without an index and a leader."""
    return st.builds(raft.ReadIndexResponse, _uint64, st.none() | _uint64, st.none() | node_ids())


# Messages of any class


def protos(cls: type[_M], *, unknown_fields: bool = False) -> SearchStrategy[_M]:
    """Draw messages of any betterproto class: well-formed, but with any field unset and any enum number.

    Use them to test code that must handle anything a peer may send. Required fields are set, closed enums have only
    their own numbers, and well-known types are valid. An Any holds a well-known type, or a generated message from the
    module of `cls`. Extensions whose modules are imported are set in some of the messages.

    Lists and maps have up to three items, a recursive type has up to four further levels, and times have whole
    microseconds. Hypothesis prints a failing message that has extensions or unknown fields as `Order.FromString(b"…")`,
    and `to_text(message, unknown_fields=True)` makes it readable.

    To draw a generated enum's members, use `st.sampled_from(Color)` or `st.from_type(Color)`. For an enum from
    betterproto's plugin, write `st.sampled_from(list(Color))`.

    Args:
        unknown_fields: whether to add fields that the class lacks, as a peer with a newer schema does. An Any may then
            also hold a type that this process does not know.
    """
    return _protos(cls, unknown_fields, sum(map(len, IMPORTED.values())))


@functools.cache
def _protos(cls: type, unknown_fields: bool, _extensions: int) -> SearchStrategy[Any]:
    """Build a strategy once, and again after the number of imported extensions has changed."""
    return Messages(cls.__module__, unknown_fields=unknown_fields).of(cls)
