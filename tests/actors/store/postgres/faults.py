"""What the tests of outages and of strangers share: a link to the database that can fail, and short waits."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from relay import Relay


class Link(Relay):
    """One node's way to the database."""

    def __init__(self, database_url: str) -> None:
        super().__init__(urlsplit(database_url).port)
        self._database_url = database_url
        #: The statements that it has carried.
        self.executed = 0
        #: The bytes of each reply, if only one connection is used at a time. Each reply is a round trip.
        self.replies: list[int] = []
        self._reply = 0
        self.to_server.watch = self._note_request
        self.to_client.watch = self._note_reply

    @property
    def url(self) -> str:
        """The node's `state`."""
        return self._database_url.replace(f":{self.target}/", f":{self.port}/")

    def _note_request(self, data: bytes) -> None:
        self.executed += data.count(b"E\0\0\0\x09\0\0\0\0\0")  # the message Execute

    def _note_reply(self, data: bytes) -> None:
        self._reply += len(data)
        if data[-6:-1] == b"Z\0\0\0\x05":  # the message ReadyForQuery
            self.replies.append(self._reply)
            self._reply = 0


def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let nodes give up on the database, look at it, and look after their runs within fractions of a second."""
    monkeypatch.setattr("orbit_lite.actors.store.journal._PATIENCE", 0.3)
    monkeypatch.setattr("orbit_lite.actors.store.postgres.store._READ_PATIENCE", 0.1)
    monkeypatch.setattr("orbit_lite.actors.store.postgres.upkeep._PROBE", 0.1)
    monkeypatch.setattr("orbit_lite.node.cluster.database._CHECK_INTERVAL", 0.1)
    monkeypatch.setattr("orbit_lite.actors.workflows.activation.recoveries._MIN_DELAY", 200)
    monkeypatch.setattr("orbit_lite.actors.workflows.activation.recoveries._MAX_DELAY", 200)
