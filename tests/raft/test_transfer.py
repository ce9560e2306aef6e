"""Large machines keep their own files: the log is cut behind them, and members send each other what is lost."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import random
import re
import threading
from collections.abc import AsyncGenerator, Callable, Iterator
from dataclasses import replace

import pytest

from orbit_lite.errors import ConnectError, InternalError, OrbitError, OverloadedError
from orbit_lite.model import AppendEntriesRequest, NodeId
from orbit_lite.raft import (
    ChangeRefused,
    ProposalDropped,
    ProposalLost,
    RaftConfig,
    RaftConsensus,
    Request,
    Response,
    StoreCorrupt,
    transfer,
)
from orbit_lite.raft.pieces import SizedPieces, StatePiece
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import run, virtual_time
from orbit_lite.testing.network import MemoryNetwork, MemoryTransport
from tests.helpers.machines import Book, File, Ledger
from tests.helpers.raft import NAMES, A, B, C, Lab
from tests.raft.transports import AskingTransport

CONFIG = RaftConfig(snapshot_trailing_entries=0)


class Shop(Lab):
    """Members whose machines are books, each with its file."""

    machine = "book"

    def __init__(self, config: RaftConfig = CONFIG, kind: type[Book] = Book) -> None:
        super().__init__(config)
        self.kind = kind
        self.files = {name: File() for name in NAMES}
        self.books = self.ledgers

    def new_ledger(self, name: NodeId) -> Book:
        return self.kind(self.files[name])

    async def take_snapshots(self) -> None:
        for node in self.nodes.values():
            await node.read()
            await node.take_snapshot()


@virtual_time
async def test_a_snapshot_has_no_large_state_and_the_log_is_cut_only_behind_its_file() -> None:
    shop = Shop()
    node = await shop.add(A, founders=(A,))
    await node.propose("book", b"x" * 10_000)
    assert shop.files[A].index == 0
    meta = await node.take_snapshot()
    assert meta is not None
    assert meta.size < 100
    assert shop.files[A].index == meta.index
    assert node.core.first_index == meta.index + 1
    await node.propose("book", b"y")
    await shop.stop(A)

    node = await shop.add(A, founders=(A,))
    await node.read()
    assert shop.books[A].lines == [b"x" * 10_000, b"y"]
    await shop.stop(A)


@virtual_time
async def test_a_file_that_cannot_be_written_stops_the_node_before_the_log_is_cut() -> None:
    shop = Shop()
    node = await shop.add(A, founders=(A,))
    await node.propose("book", b"x")
    shop.books[A].sync = [].pop  # type: ignore[method-assign]
    with pytest.raises(InternalError, match="failed to write its file"):
        await node.take_snapshot()
    assert shop.stores[A].load().snapshot is None
    await shop.stop(A)


@pytest.mark.parametrize("kept", [0, 3])
@virtual_time
async def test_a_member_that_lost_its_file_gets_the_state_from_another(kept: int) -> None:
    """kept: the last entry in the file; 0: it is gone."""

    shop = Shop()
    one, *_ = await shop.found()
    for line in (b"1", b"2", b"3"):
        await one.propose("book", line)
    await shop.take_snapshots()
    await shop.stop(C)
    await one.propose("book", b"4")
    shop.files[C] = File(kept, (b"1",) if kept else ())
    node = await shop.add(C)
    assert node.applied_index == 0
    assert await node.propose("book", b"5") == b"5"
    assert shop.books[C].lines == [b"1", b"2", b"3", b"4", b"5"]
    assert node.lacks == ""
    await shop.stop(*NAMES)


@virtual_time
async def test_a_node_that_joins_gets_a_state_of_before_the_log() -> None:
    shop = Shop()
    one = await shop.add(A, founders=(A,))
    for number in range(5):
        await one.propose("book", b"%d" % number)
    await one.take_snapshot()
    await one.propose("book", b"behind")
    two = await shop.add(B, founders=(), join=True)
    await one.add_node(B)
    await two.read()
    assert shop.books[B].lines == shop.books[A].lines
    await shop.stop(A, B)


class Asking(AskingTransport):
    """Gives no state while `is_blocked`."""

    is_blocked = True

    async def fetch_state(self, target: NodeId, machine: str, index: int) -> AsyncGenerator[StatePiece, None]:
        if self.is_blocked:
            raise ConnectError("blocked")
        async for piece in super().fetch_state(target, machine, index):
            yield piece


@pytest.mark.slow
@pytest.mark.parametrize("is_busy", [False, True])
@virtual_time
async def test_a_node_gets_no_vote_before_it_has_the_whole_state(is_busy: bool) -> None:
    """Otherwise the nodes that have it could leave the cluster. In a busy cluster it never has the latest entry."""

    async def write(node: RaftConsensus) -> None:
        while is_busy:
            await node.propose("book", b"y")
            await asyncio.sleep(0.04)

    shop = Shop()
    transports = {name: Asking(shop.network, name) for name in (A, B)}
    one = await shop.add(A, (A,), transport=transports[A])
    two = await shop.add(B, (), transport=transports[B], join=True)
    await one.propose("book", b"x")
    await one.take_snapshot()
    shop.network.delay = 0.05
    writer = asyncio.create_task(write(one))
    with pytest.raises(ChangeRefused, match=r"state yet: no member sends it the state of 'book'.*blocked"):
        await one.add_node(B, timeout=10.0)
    assert one.core.configuration.learners == {B}
    transports[B].is_blocked = False
    await one.promote(B)
    assert not two.lacks
    assert writer.cancel() == is_busy
    await shop.stop(A, B)


@virtual_time
async def test_a_cluster_of_one_says_that_only_a_backup_helps() -> None:
    shop = Shop()
    node = await shop.add(A, founders=(A,))
    await node.propose("book", b"x")
    await node.take_snapshot()
    await shop.stop(A)
    shop.files[A] = File()
    node = await shop.add(A, founders=(A,))
    with pytest.raises(StoreCorrupt, match=r"'book' has lost entries up to \d.*Restore a backup"):
        await node.read()
    assert isinstance(node.failure, StoreCorrupt)
    await shop.stop(A)


class Faulty(MemoryTransport):
    """Passes pieces on as `change` returns them; None ends the stream."""

    change: Callable[[NodeId, StatePiece], StatePiece | None]

    async def fetch_state(self, target: NodeId, machine: str, index: int) -> AsyncGenerator[StatePiece, None]:
        yield StatePiece(0)  # a member that is still at work
        async for piece in super().fetch_state(target, machine, index):
            if (changed := self.change(target, piece)) is None:
                return
            yield changed


async def robbed(shop: Shop, change: Callable[[NodeId, StatePiece], StatePiece | None]) -> RaftConsensus:
    """Let C lose its file, and start it again on a transport that changes the pieces on their way."""
    one, *_ = await shop.found()
    for line in (b"1", b"2"):
        await one.propose("book", line)
    await shop.take_snapshots()
    await shop.stop(C)
    shop.files[C] = File()
    transport = Faulty(shop.network, C)
    transport.change = change
    return await shop.add(C, transport=transport)


@pytest.mark.parametrize(
    "change",
    [
        lambda piece: replace(piece, data=piece.data and b"?"),
        lambda piece: None if piece.checksum else piece,
        lambda piece: replace(piece, index=piece.index - 1),
    ],
    ids=["damaged", "cut off", "too old"],
)
@virtual_time
async def test_a_state_that_does_not_arrive_whole_is_asked_of_another_member(
    change: Callable[[StatePiece], StatePiece | None],
) -> None:
    shop, asked = Shop(), dict[NodeId, str]()

    def first_is_bad(target: NodeId, piece: StatePiece) -> StatePiece | None:
        asked.setdefault(target, shop.nodes[C].lacks)
        return change(piece) if len(asked) == 1 else piece

    node = await robbed(shop, first_is_bad)
    await node.read()
    assert shop.books[C].lines == [b"1", b"2"]
    first, _ = asked
    assert set(asked.values()) == {f"it gets the state of 'book' from {first}"}
    await shop.stop(*NAMES)


class Deaf(RaftConsensus):
    """Gets no entries while `is_deaf`, but heartbeats."""

    is_deaf = True

    async def handle(self, request: Request, *, transfer: bool = False) -> Response:
        if self.is_deaf and isinstance(request, AppendEntriesRequest) and request.entries:
            raise ConnectError("lost")
        return await super().handle(request, transfer=transfer)


@virtual_time
async def test_a_state_that_is_ahead_of_the_log_waits_for_it() -> None:
    """After a crash, it would look like the state of another log."""

    shop = Shop()
    one, *_ = await shop.found()
    await one.propose("book", b"1")
    await shop.take_snapshots()
    await shop.stop(C)
    await one.propose("book", b"2")
    book = Book(File())
    deaf = Deaf(C, NAMES, CONFIG, store=shop.stores[C], machines={"book": book})
    await shop.network.start(deaf)
    await asyncio.sleep(10.0)
    assert book.applied_index == 0
    assert "it gets the state of 'book'" in deaf.lacks
    deaf.is_deaf = False
    await deaf.read()
    assert book.lines == [b"1", b"2"]
    await shop.stop(*NAMES)


@virtual_time
async def test_a_node_without_its_state_takes_part_but_holds_only_so_many_entries() -> None:
    shop = Shop(RaftConfig(max_uncommitted_bytes=10_000, max_append_bytes=2_000, snapshot_entries=1000))
    is_blocked = True
    node = await robbed(shop, lambda _, piece: None if is_blocked else piece)
    one = shop.nodes[A]
    for _ in range(100):
        await one.propose("book", bytes(300))
    assert "ended early" in node.lacks
    assert node.applied_index == 0
    assert node.get_leader() == one.get_leader()
    held = node.core.log.wire_bytes_behind(node.core.log.base_index)
    assert 10_000 < held < 15_000
    with pytest.raises(ProposalDropped, match="cannot apply entries yet"):
        await node.propose_forwarded([])

    lost = asyncio.create_task(node.propose("book", b"3", timeout=60))
    await one.propose("book", b"4")
    is_blocked = False
    with pytest.raises(ProposalLost, match="without its result"):
        await lost
    await node.read()
    assert shop.books[C].lines == shop.books[A].lines
    assert len(shop.books[C].lines) == 104
    await shop.stop(*NAMES)


class Storm(Shop):
    """A cluster in which nodes crash and lose files, but only one file at a time."""

    def __init__(self, seed: int) -> None:
        super().__init__(RaftConfig(snapshot_entries=20, snapshot_trailing_entries=3, max_uncommitted_bytes=20_000))
        self.draw = random.Random(seed)
        self.acknowledged: list[bytes] = []
        self.losses = 0

    async def client(self) -> None:
        for number in range(10_000):
            line = b"%d" % number
            with contextlib.suppress(OrbitError):
                await self.draw.choice(list(self.nodes.values())).propose("book", line, timeout=5.0)
                self.acknowledged.append(line)
            await asyncio.sleep(self.draw.uniform(0.0, 0.1))

    async def weather(self) -> None:
        while True:
            await asyncio.sleep(self.draw.uniform(0.1, 2.0))
            node = self.draw.choice(list(self.nodes.values()))
            match self.draw.choice(["isolate", "heal", "snapshot", "crash", "crash", "loss", "loss"]):
                case "isolate":
                    self.network.isolate(node.node_id)
                case "heal":
                    self.network.heal()
                case "snapshot":
                    with contextlib.suppress(OrbitError):
                        await node.take_snapshot()
                case kind:
                    await self.crash(node, is_loss=kind == "loss")

    async def crash(self, node: RaftConsensus, *, is_loss: bool) -> None:
        name = node.node_id
        if self.draw.random() < 0.5:
            self.books[name].sync()  # the system has written the file by itself
        kept = replace(self.files[name])
        await self.network.stop(node)
        others = self.nodes.values()
        if is_loss and not any(other.lacks for other in others):
            self.losses += 1
            kept = File()
        self.files[name] = kept
        await asyncio.sleep(self.draw.uniform(0.0, 2.0))
        await self.add(name)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_no_acknowledged_command_is_lost_with_files(seed: int) -> None:
    async def scenario() -> Storm:
        storm = Storm(seed)
        await storm.found()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(25):
                await asyncio.gather(storm.client(), storm.weather())
        storm.network.heal()
        for name in NAMES:
            if name not in storm.nodes:
                await storm.add(name)
        for node in storm.nodes.values():
            await node.read(60.0)
        book = storm.books[A].lines
        assert all(other.lines == book for other in storm.books.values())
        assert len(book) == len(set(book)), "applied twice"
        assert set(storm.acknowledged) <= set(book)
        await storm.stop(*NAMES)
        return storm

    random.seed(seed)  # election timeouts
    storm = run(scenario())
    assert len(storm.acknowledged) > 20
    assert storm.losses


async def test_a_member_that_copies_a_very_large_state_shows_that_it_is_at_work(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transfer, "_SIGN", 0.001)
    book, may_end = Book(File(7, (b"one",))), threading.Event()

    def copy() -> tuple[int, Iterator[bytes]]:
        may_end.wait()
        return 7, iter(book.lines)

    book.snapshot = copy  # type: ignore[method-assign]
    source = transfer.StateSource(A, {"book": book}, lambda: None)

    pieces = []
    async for piece in source.send("book", 7):
        may_end.set()
        pieces.append(piece)
    assert pieces[0] == StatePiece(0)
    assert [piece.data for piece in pieces if piece.index == 7] == [b"one", b""]


class Picky(Book):
    """Refuses pieces that it did not write, reads no further than the last, and has a disk that may be full."""

    is_full = False

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        if self.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().restore_pieces(index, (b"%d" % int(next(pieces)) for _ in range(2)))


@pytest.mark.parametrize("damaged", [b"?", b"7"])
@pytest.mark.parametrize("piece", [b"1", b"2"])
@virtual_time
async def test_no_machine_completes_a_damaged_state_or_stops_its_node_for_one(piece: bytes, damaged: bytes) -> None:
    shop, faults = Shop(kind=Picky), [damaged]

    def change(_: NodeId, sent: StatePiece) -> StatePiece:
        return replace(sent, data=faults.pop()) if faults and sent.data == piece else sent

    node = await robbed(shop, change)
    await node.read()
    assert (shop.books[C].lines, faults) == ([b"1", b"2"], [])
    await shop.stop(*NAMES)


@virtual_time
async def test_a_node_without_room_says_so_and_goes_on_once_it_has_some() -> None:
    shop = Shop(kind=Picky)
    node = await robbed(shop, lambda _, piece: piece)
    shop.books[C].is_full = True
    await asyncio.sleep(5.0)
    assert node.lacks == "it has no room for the state of 'book': No space left on device"
    shop.books[C].is_full = False
    await node.read()
    assert shop.books[C].lines == [b"1", b"2"]
    await shop.stop(*NAMES)


@virtual_time
async def test_a_machine_that_hides_a_broken_transfer_stops_its_node() -> None:
    shop = Shop()
    node = await robbed(shop, lambda _, piece: None if piece.checksum else piece)

    def restore_pieces(index: int, pieces: Iterator[bytes]) -> None:
        shop.books[C].applied_index = index
        with contextlib.suppress(OrbitError):
            list(pieces)

    shop.books[C].restore_pieces = restore_pieces
    with pytest.raises(InternalError, match="did not arrive whole"):
        await node.read()
    await shop.stop(*NAMES)


@virtual_time
async def test_a_receiver_that_stalls_loses_its_place_and_the_state_that_was_kept_for_it() -> None:
    closed = []

    def pieces() -> Iterator[bytes]:
        try:
            yield from (b"1", b"2")
        finally:
            closed.append(True)

    book = Book(File(7))
    book.snapshot = lambda: (7, pieces())
    source = transfer.StateSource(A, {"book": book}, lambda: None)
    stalled = [source.send("book", 7) for _ in range(4)]
    for answer in stalled:
        await anext(answer)
    with pytest.raises(OverloadedError):
        await anext(source.send("book", 7))
    await asyncio.sleep(121.0)
    assert len(closed) == 4
    assert not [*source.meters.samples()]
    assert [piece.data async for piece in source.send("book", 7)] == [b"1", b"2", b""]
    for answer in stalled:
        with pytest.raises(TimeoutError, match="took nothing for 120 s"):
            await anext(answer)


def test_both_sides_log_their_progress_at_a_calm_rate(caplog: pytest.LogCaptureFixture) -> None:
    class Slow(MemoryTransport):
        async def fetch_state(self, target: NodeId, machine: str, index: int) -> AsyncGenerator[StatePiece, None]:
            async for piece in super().fetch_state(target, machine, index):
                await asyncio.sleep(0.2)
                yield piece

    async def scenario() -> None:
        shop = Shop()
        one = await shop.add(A, founders=(A,))
        await one.propose("book", b"x")
        await one.take_snapshot()
        book = shop.books[A]
        book.snapshot = lambda: (book.applied_index, SizedPieces(iter([bytes(100_000)] * 60), 6_000_000))
        two = await shop.add(B, (), transport=Slow(shop.network, B), join=True)
        await one.add_node(B, learner=True)
        await asyncio.sleep(6.0)
        assert re.fullmatch(r"it gets the state of 'book' from \S+: [23]\.\d MB of 6\.0 MB, \d\d %", two.lacks)
        await two.read()
        await shop.stop(A, B)

    with caplog.at_level(logging.INFO, "orbit_lite.raft"):
        run(scenario())
    for verb, end in (("sends", "has sent"), ("receives", "has received")):
        assert len([line for line in caplog.messages if re.search(f"{verb} the state .* MB of 6.0 MB", line)]) == 3
        assert len([line for line in caplog.messages if re.search(f"{end} the state .*: 6.0 MB in 12", line)]) == 1


def test_a_snapshot_of_many_chunks_shows_its_progress(caplog: pytest.LogCaptureFixture) -> None:
    class Blob(Ledger):
        def snapshot(self) -> bytes:
            return bytes(1_000_000)

    async def scenario() -> None:
        network = MemoryNetwork()
        one = RaftConsensus(A, (A,), CONFIG, store=MemoryLogStore(), machines={"blob": Blob()})
        two = RaftConsensus(B, (), CONFIG, store=MemoryLogStore(), machines={"blob": Blob()}, join=True)
        for node in (one, two):
            await network.start(node)
        await one.propose("blob", b"x")
        await one.take_snapshot()
        await one.add_node(B)
        for node in (two, one):
            assert not [sample for sample in node.samples() if sample.name.startswith("orbit_transfer")]
            await network.stop(node)

    with caplog.at_level(logging.INFO, "orbit_lite.raft"):
        run(scenario())
    for text in (f"sends a snapshot to {B}: 0.3 MB of 1.0 MB", "has received a snapshot: 1.0 MB"):
        assert any(text in line for line in caplog.messages)
