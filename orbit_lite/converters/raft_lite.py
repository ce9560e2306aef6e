"""Convert the Raft messages that only orbit-lite nodes exchange (orbit.lite.RaftPeer). Node ids travel as text."""

from __future__ import annotations

from functools import partial

from orbit_lite.converters.commands import RaftCommandConverter
from orbit_lite.converters.derived import Converter, Custom, Field, write_items
from orbit_lite.converters.forms import Form
from orbit_lite.converters.presence import Fields, build, domain, fields, inside, texts, uint64
from orbit_lite.model import LiteKind, RaftCommand, VoteRequest, VoteResponse
from orbit_lite.raft.core.configurations import decode_configuration, encode_configuration
from orbit_lite.raft.core.messages import (
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotMeta,
    TimeoutNowRequest,
    TimeoutNowResponse,
)
from orbit_lite.raft.trust import Introduction
from orbit_proto.orbit import lite


def _position(state: Fields) -> tuple[int, int] | None:
    if state["term"] is None or state["last_index"] is None:
        return None
    return uint64(state, "term"), uint64(state, "last_index")


class IntroductionConverter(Converter[Introduction, lite.IdentifyResponse]):
    """Converts a node's description of itself (`Introduction`) to and from an IdentifyResponse."""

    store = Field("store_id")
    position = Custom(["term", "last_index"], tuple, _position)
    kinds = Custom(["kinds"], lambda kinds: [sorted(kinds)], lambda state: frozenset(texts(state, "kinds") or LiteKind))


class PreVoteRequestConverter(Converter[PreVoteRequest, lite.BallotRequest]):
    """Converts between PreVoteRequest and the protobuf type BallotRequest."""


class PreVoteResponseConverter(Converter[PreVoteResponse, lite.BallotResponse]):
    """Converts between PreVoteResponse and the protobuf type BallotResponse."""


class TransferVoteRequestConverter(Converter[VoteRequest, lite.BallotRequest]):
    """Converts between VoteRequest and the protobuf type BallotRequest, for a transfer of Raft leadership.

    The request comes from the candidate that the current leader has chosen as its successor.
    """


class TransferVoteResponseConverter(Converter[VoteResponse, lite.BallotResponse]):
    """Converts between VoteResponse and the protobuf type BallotResponse."""


class SnapshotMetaConverter(Converter[SnapshotMeta, lite.SnapshotMeta]):
    """Converts a SnapshotMeta to and from its protobuf message, which has the configuration as canonical JSON."""

    configuration = Field(form=Form(encode_configuration, partial(domain, "", decode_configuration)))


class InstallSnapshotRequestConverter(Converter[InstallSnapshotRequest, lite.InstallSnapshotRequest]):
    """Converts Raft's InstallSnapshotRequest to and from its protobuf message."""


class InstallSnapshotResponseConverter(Converter[InstallSnapshotResponse, lite.InstallSnapshotResponse]):
    """Converts Raft's InstallSnapshotResponse to and from its protobuf message."""


class TimeoutNowRequestConverter(Converter[TimeoutNowRequest, lite.TimeoutNowRequest]):
    """Converts Raft's TimeoutNowRequest to and from its protobuf message."""


class TimeoutNowResponseConverter(Converter[TimeoutNowResponse, lite.TimeoutNowResponse]):
    """Converts Raft's TimeoutNowResponse to and from its protobuf message."""


class ReadIndexRequestConverter(Converter[ReadIndexRequest, lite.ReadIndexRequest]):
    """Converts Raft's ReadIndexRequest to and from its protobuf message."""


class ReadIndexResponseConverter(Converter[ReadIndexResponse, lite.ReadIndexResponse]):
    """Converts Raft's ReadIndexResponse to and from its protobuf message."""

    leader = Field("leader_id")


class CommandsConverter:
    """Converts the commands that a follower forwards to the leader to and from a ProposeRequest."""

    @staticmethod
    def to_proto(value: tuple[RaftCommand, ...]) -> lite.ProposeRequest:
        return build(lite.ProposeRequest, commands=write_items("commands", RaftCommandConverter.to_proto, value))

    @staticmethod
    def from_proto(proto: lite.ProposeRequest) -> tuple[RaftCommand, ...]:
        commands = texts(fields(proto), "commands")
        return tuple(
            inside(f"commands[{at}]", RaftCommandConverter.from_proto, text) for at, text in enumerate(commands)
        )
