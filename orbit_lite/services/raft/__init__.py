"""Raft over gRPC: the server, the transport, the admission of new members, and the RPCs for operators."""

from orbit_lite import _lazy

_lazy.offer(__name__)
