"""The replicated part of a simulation: a state machine under test with client sessions, and a key-value store."""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from random import Random
from typing import Protocol, TypeVar

from orbit_lite.raft import StateMachine
from orbit_lite.testing.simulation.kernel.world import Violation
from orbit_lite.testing.simulation.linearizability import ILLEGAL, Model

OperationT = TypeVar("OperationT")


class Workload(Model[OperationT], Protocol[OperationT]):
    """Generates the clients' operations on a state machine. As a `Model`, it also says which results are correct.

    An operation can be a value of any type that the user chooses. Reports show it with `str`.
    """

    def draw(self, client: str, number: int, random: Random, /) -> OperationT:
        """Return the client's next operation.

        Args:
            number: counts the client's operations, to make values unique.
        """
        ...

    def command(self, operation: OperationT, /) -> bytes | None:
        """Return the command to propose, or None for a read, which `query` answers."""
        ...

    def query(self, machine: StateMachine, operation: OperationT, /) -> bytes:
        """Answer the read `operation` from `machine`.

        The simulation calls this only once the node has applied enough entries for the read to be linearizable.
        """
        ...


# ---------------------------------------------------------------- a small key-value store


@dataclass(frozen=True, slots=True)
class KeyValueOperation:
    """An operation on the key-value store.

    Attributes:
        kind: get, put, append (adds `value`), or swap (sets `value` if the old value is `expected`).
    """

    kind: str
    key: str
    value: str = ""
    expected: str = ""

    def __str__(self) -> str:
        shown = {
            "get": "",
            "put": f" = {self.value}",
            "append": f" += {self.value}",
            "swap": f": {self.expected} → {self.value}",
        }
        return f"{self.kind} {self.key}{shown[self.kind]}"


class KeyValueMachine:
    """Stores text by key. A command is `kind key value expected`, separated by spaces."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    def apply(self, index: int, data: bytes) -> bytes:
        kind, key, value, expected = data.decode().split(" ")
        old = self.values.get(key, "")
        new, result = transition(old, kind, value, expected)
        self.values[key] = new
        return result

    def snapshot(self) -> bytes:
        return json.dumps(self.values, sort_keys=True).encode()

    def restore(self, data: bytes) -> None:
        self.values = json.loads(data)


def transition(old: str, kind: str, value: str, expected: str) -> tuple[str, bytes]:
    """Return the value of a key after an operation, and the operation's result."""
    if kind == "put":
        return value, b""
    if kind == "append":
        return old + value, (old + value).encode()
    if kind == "swap":
        return (value, b"swapped") if old == expected else (old, b"refused")
    return old, old.encode()


class KeyValueWorkload:
    """Gets, puts, appends and swaps on a few keys. Each value is written only once."""

    def __init__(self, keys: int = 3) -> None:
        self._keys = [f"k{number}" for number in range(1, keys + 1)]
        self._latest = dict.fromkeys(self._keys, "")  # so that some swaps succeed

    def draw(self, client: str, number: int, random: Random) -> KeyValueOperation:
        luck = random.random()
        key = self._keys[int(random.random() * len(self._keys))]
        if luck < 0.45:
            return KeyValueOperation("get", key)
        value = f"{client}.{number}"
        if luck < 0.65:
            operation = KeyValueOperation("put", key, value)
            self._latest[key] = value
        elif luck < 0.9:
            operation = KeyValueOperation("append", key, f"{value};")
        else:
            operation = KeyValueOperation("swap", key, value, self._latest[key])
            self._latest[key] = value
        return operation

    def command(self, operation: KeyValueOperation) -> bytes | None:
        if operation.kind == "get":
            return None
        return f"{operation.kind} {operation.key} {operation.value} {operation.expected}".encode()

    def query(self, machine: StateMachine, operation: KeyValueOperation) -> bytes:
        if not isinstance(machine, KeyValueMachine):
            raise TypeError(f"{type(machine).__name__}: this workload reads a KeyValueMachine")
        return machine.values.get(operation.key, "").encode()

    def partition(self, operation: KeyValueOperation) -> Hashable:
        return operation.key

    def initial(self) -> Hashable:
        return ""

    def step(self, state: Hashable, operation: KeyValueOperation, result: bytes | None) -> Hashable:
        new, given = transition(str(state), operation.kind, operation.value, operation.expected)
        return new if result is None or result == given else ILLEGAL


# ---------------------------------------------------------------- sessions around it


class Replica:
    """Wraps a state machine so that a command which a client sends twice is applied only once.

    A command is identified by its client and its sequence number, `seq`. A repeat gets the remembered result (Raft
    thesis, section 6.3). Remembering each client's last result is enough, because a client has only one command under
    way at a time.
    """

    def __init__(self, factory: Callable[[], StateMachine]) -> None:
        self.machine = factory()
        self.sessions: dict[str, tuple[int, bytes]] = {}
        self._unread: tuple[bytes | Iterable[bytes], bytes] = b"", b""  # a frozen snapshot, and what it must yield

    def apply(self, index: int, client: str, seq: int, data: bytes) -> bytes | None:
        """Apply a client's command once, and return its result.

        A repeat of the client's last command gets the saved result. An older command is ignored, and gives None.
        """
        last = self.sessions.get(client)
        if last is not None and seq <= last[0]:
            return last[1] if seq == last[0] else None
        result = self.machine.apply(index, data)
        self.sessions[client] = (seq, result)
        return result

    def snapshot(self) -> bytes:
        """Return the sessions and the state. Raises Violation if the last snapshot was not frozen as promised."""
        if _joined(self._unread[0]) != self._unread[1]:
            raise Violation("snapshot", "snapshot_is_frozen is set, but `apply` has changed what the iterator reads")
        sessions = {client: [seq, result.hex()] for client, (seq, result) in sorted(self.sessions.items())}
        state = _joined(self.machine.snapshot())
        if getattr(self.machine, "snapshot_is_frozen", False):
            self._unread = self.machine.snapshot(), state
        return json.dumps(sessions).encode() + b"\n" + state

    def restore(self, data: bytes) -> None:
        sessions, _, rest = data.partition(b"\n")
        self.sessions = {client: (seq, bytes.fromhex(result)) for client, (seq, result) in json.loads(sessions).items()}
        self.machine.restore(rest)


def _joined(state: bytes | Iterable[bytes]) -> bytes:
    return state if isinstance(state, bytes) else b"".join(state)
