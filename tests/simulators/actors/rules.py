"""What must be true of the bank, after each entry of the log and at the end."""

from __future__ import annotations

import json
from collections.abc import Mapping
from math import inf

from orbit_lite.actors.reference import indexes_of
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.actors.store.prepared import prepared_state
from orbit_lite.model import AddressableReference
from orbit_lite.model.rows import ScanIndex
from orbit_lite.testing.simulation.kernel.world import Violation, World
from tests.simulators.actors.bank import ACCOUNTS, BOOK, Operation
from tests.simulators.actors.indexed import IndexedAccount, IndexedBook
from tests.simulators.actors.stored import entries_in, values_in

#: The name of each rule, and what it says.
BANK_RULES = {
    "atomicity": "a transaction changes all its actors in one entry, and a scheduled call is saved with its cause",
    "durability": "what was saved or answered is never lost",
    "once": "no call counts twice",
    "repetition": "a method runs again only after a failure, or if nobody can notice; a listed error is an answer",
    "refusal": "only a true repeat does nothing, and a participant's no is a no",
    "money": "no money appears or disappears",
    "serializability": "all answers fit one order of the operations, which is that of the log and fits real time",
    "subscriptions": "a subscriber gets all that is committed and nothing else, in order, and once",
    "liveness": "without faults, everything is answered, no lock stays, and all scheduled calls are made",
    "convergence": "all replicas end in the same state",
    "no crash": "no part of a node fails by a defect",
}


class Witness:
    """Follows the committed log, and checks it against the operations that the bank's customers asked for.

    Args:
        operations: the customers' operations, by number.
    """

    def __init__(self, world: World, operations: Mapping[int, Operation], *, has_indexes: bool) -> None:
        self.machine = RecordsMachine()
        #: For each account, the operations in its book, and when each was saved.
        self.books: dict[str, list[tuple[int, float]]] = {name: [] for name in ACCOUNTS}
        self._world = world
        self._operations = operations
        self._has_indexes = has_indexes
        self._records: dict[str, bytes | None] = dict.fromkeys(ACCOUNTS)

    def entry(self, index: int, machine: str, data: bytes) -> None:
        """Apply a committed log entry, and check its changes to the accounts. Raises Violation."""
        if machine != ACTORS:
            return
        self.machine.apply(index, data)
        new: dict[int, list[str]] = {}
        for name in ACCOUNTS:
            record = self.machine.state.record(f"{BOOK}:s:{name}")
            state = None if record is None else record[2]
            if (held := prepared_state(state)) is not None:
                state = held.before  # one entry may have both a change and the hold that follows it
            if state is not None and state != self._records[name]:
                self._records[name] = state
                for number in self._read(name, state):
                    new.setdefault(number, []).append(name)
        for number, names in new.items():
            self._check_whole(self._operations[number], names)
        if self._has_indexes:
            self._check_contents()

    def _check_contents(self) -> None:
        state, books = self.machine.state, {}
        for name in ACCOUNTS:
            ledger = values_in(state, AddressableReference.of(BOOK, name), "ledger")
            if ledger != [number for number, _ in self.books[name]]:
                self._fail("contents", f"{name} has the ledger {ledger}, and the book {self.books[name]}")
            if ledger:
                books[name] = IndexedBook(**json.loads(self._records[name] or b""))
        seats = [book.seat for book in books.values() if book.seat is not None]
        if len(set(seats)) < len(seats):
            self._fail("uniqueness", f"the accounts have the seats {seats}")
        for field in indexes_of(IndexedAccount).fields:
            entries = entries_in(state, ScanIndex(BOOK, field.index, with_records=False))
            if [entry for entry in entries if entry[0] in books] != [
                (name, field.key_in(books[name])) for name in books
            ]:
                self._fail("indexes", f"{field.name} has {entries}, for {books}")

    def _read(self, name: str, state: bytes) -> list[int]:
        """Check an account's newly committed state, and return the numbers of the operations that are new in it."""
        document, book = json.loads(state), self.books[name]
        entries = document.get("entries", [])
        if entries[: len(book)] != [number for number, _ in book]:
            self._fail("durability", f"{name} had {[number for number, _ in book]}, and has {entries}")
        new = entries[len(book) :]
        book += [(number, self._world.now) for number in new]
        if len(set(entries)) < len(entries):
            self._fail("once", f"{name} has {entries}")
        cents = sum(self._operations[number].effects[name] for number in entries)
        if document.get("cents", 0) != cents:
            self._fail("money", f"{name} has {document.get('cents')}, and should have {cents}")
        return list(new)

    def _check_whole(self, operation: Operation, names: list[str]) -> None:
        if operation.kind in ("transfer", "pay") and len(names) < 2:
            self._fail("atomicity", f"only {names} changed in operation {operation}")
        if operation.kind == "promise":
            first = operation.accounts[0]
            calls = self.machine.state.calls_of(f"{BOOK}:s:{first}")
            is_recorded = any(call.name == str(operation.number) for call in calls)
            if is_recorded is not (names == [first]):
                self._fail("atomicity", f"{names} changed, and the scheduled call of {operation} does not fit")

    def _fail(self, rule: str, problem: str) -> None:
        raise Violation(rule, problem, time=self._world.now)

    # ------------------------------------------------------------ answers

    def answered(self, operation: Operation) -> None:
        """Check that a successful operation is in the committed log when its customer gets the answer.

        Each account lists the operations that have changed it. The answer gives this operation's position in that list.
        Raises Violation if the committed list has no operation, or another one, at that position.
        """
        for name, length in operation.seen.items() if operation.is_done and operation.effects else ():
            book = self.books[name]
            if len(book) < length or book[length - 1][0] != operation.number:
                self._fail("durability", f"{operation} was answered as entry {length} of {name}, which has {book}")

    def check_end(self, outside: Mapping[str, list[int]]) -> None:
        """Check the whole history of operations at the end of the run. Raises Violation.

        Args:
            outside: the numbers of the operations that systems outside the bank have committed. The key "export" lists
                those that moved money out of the bank, and "import" those that moved money in.
        """
        for book in self.books.values():
            for place, (number, time) in enumerate(book):
                # Money from outside may arrive after the answer, but nobody can see the account without it meanwhile.
                operation = self._operations[number]
                if operation.kind == "import" and operation.end is not None:
                    book[place] = number, min(time, operation.end)
        for operation in self._operations.values():
            times = [number for name in ACCOUNTS for number, _ in self.books[name] if number == operation.number]
            if operation.is_done and len(times) != len(operation.effects):
                self._fail("durability", f"{operation} is in {len(times)} books")
            if operation.end is not None and not operation.is_done and times and operation.kind != "gift":
                self._fail("atomicity", f"{operation} was refused, and is in {len(times)} books")
            if operation.kind in outside and len(times) != outside[operation.kind].count(operation.number):
                self._fail("atomicity", f"{operation} is in {len(times)} books, and outside: {outside}")
            if operation.end is not None:
                # A gift is not a transaction: its two changes take effect separately.
                parts = [{name: length} for name, length in operation.seen.items()]
                for seen in parts if operation.kind == "gift" else [operation.seen]:
                    self._check_order(operation, seen)

    def _check_order(self, operation: Operation, seen: Mapping[str, int]) -> None:
        """Check that an operation saw a consistent view of the accounts.

        There must be one moment, between the operation's begin and end, at which all accounts had the states it saw.

        Args:
            seen: for each account, how many operations had changed it, according to this operation's answer.
        """
        after, before = operation.begin, operation.end or inf
        for name, length in seen.items():
            book = self.books[name]
            if length:
                after = max(after, book[length - 1][1])
            if len(book) > length:
                before = min(before, book[length][1])
        if after > before:
            self._fail("serializability", f"{operation} saw {seen} in {operation.begin}…{operation.end}")
