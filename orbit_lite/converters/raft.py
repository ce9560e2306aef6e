"""Convert Raft's requests and responses (orbit.consensus). Node ids travel as text, see `NodeIdConverter`."""

from __future__ import annotations

from orbit_lite.converters.commands import RaftCommandConverter
from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.forms import Form
from orbit_lite.model import AppendEntriesRequest, AppendEntriesResponse, LogEntry, VoteRequest, VoteResponse
from orbit_proto.orbit.consensus import (
    AppendEntriesRequestProto,
    AppendEntriesResponseProto,
    LogEntryProto,
    VoteRequestProto,
    VoteResponseProto,
)


class VoteRequestConverter(Converter[VoteRequest, VoteRequestProto]):
    """Converts between VoteRequest and the protobuf type VoteRequestProto."""


class VoteResponseConverter(Converter[VoteResponse, VoteResponseProto]):
    """Converts between VoteResponse and the protobuf type VoteResponseProto."""


class LogEntryConverter(Converter[LogEntry, LogEntryProto]):
    """Converts between LogEntry and the protobuf type LogEntryProto. Errors in a command name the field `command`."""

    command = Field(form=Form(RaftCommandConverter.to_proto, RaftCommandConverter.from_proto))
    timestamp_ms = Field("timestamp")


class AppendEntriesRequestConverter(Converter[AppendEntriesRequest, AppendEntriesRequestProto]):
    """Converts between AppendEntriesRequest and the protobuf type AppendEntriesRequestProto."""


class AppendEntriesResponseConverter(Converter[AppendEntriesResponse, AppendEntriesResponseProto]):
    """Converts between AppendEntriesResponse and the protobuf type AppendEntriesResponseProto."""
