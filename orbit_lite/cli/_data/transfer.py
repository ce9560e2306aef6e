"""The verbs `actors export`, `import` and `audit`."""

from __future__ import annotations

import json
import re
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, aclosing, closing, contextmanager, suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from orbit_lite.cli._meter import Meter
from orbit_lite.cli._paths import UserPath
from orbit_lite.cli.options import (
    DEFAULT_TIMEOUT,
    WholeNumber,
    actor_of,
    connected,
    ended_by_sigterm,
    endpoint_option,
    json_option,
    key_kind_option,
    run,
    timeout_option,
)
from orbit_lite.cli.output import is_terminal, moment, print_json, print_table, unescaped
from orbit_lite.cli.problems import KEY_HINT
from orbit_lite.errors import ConfigurationError, IoError, NetworkError, OrbitError, ParseError, TimeoutError, quote

if TYPE_CHECKING:
    from concurrent.futures import Future

    from orbit_lite._store.dump import Snapshot
    from orbit_lite.model import AddressableReference
    from orbit_proto.orbit import lite

__all__ = ["absent_in", "audit", "chosen_actors", "export", "import_", "import_file", "warn_unchecked"]

#: Seconds for a whole export or import.
_LONGEST = 86_400.0
_PIECE = 1 << 18
_STANDARD = Path("-")
_NOT_ASCII = re.compile(r"[^\0-~]+")
_GOES_ON = "The node goes on with the import unless it has stopped, too: `orbit-lite actors audit` shows how far it is"


def _count(actors: int) -> str:
    return f"{actors:,} {'actor' if actors == 1 else 'actors'}"


@contextmanager
def _needs_release() -> Iterator[None]:
    from orbit_lite.rpc.wire.errors import Unimplemented

    try:
        yield
    except Unimplemented as error:
        raise ConfigurationError("the node runs an older release, which lacks this command: upgrade it") from error


# ---------------------------------------------------------------- export


@click.command(short_help="Write saved actors as JSON Lines.")
@click.argument("file", type=UserPath(), default="-")
@click.option("--type", "types", multiple=True, metavar="TYPE", help="Only actors of this type. May be repeated.")
@click.option("--actor", "actors", multiple=True, metavar="TYPE:KEY", help="Only this actor. May be repeated.")
@key_kind_option
@click.option("--data-dir", type=UserPath(), metavar="DIR", help="Read the data_dir of a stopped node instead.")
@click.option("--state", metavar="URL", help="Read a PostgreSQL database instead, without any node.")
@endpoint_option
@timeout_option
@json_option
def export(
    *,
    file: Path,
    types: tuple[str, ...],
    actors: tuple[str, ...],
    key_kind: str,
    data_dir: Path | None,
    state: str | None,
    endpoint: str,
    timeout: float,
    as_json: bool,
) -> None:
    """Write the states, rows, scheduled calls and runs of all actors to FILE, or to stdout, as of one moment.

    FILE appears only when it is whole.
    """
    if data_dir is not None and state is not None:
        raise click.UsageError("give either --data-dir or --state", click.get_current_context())
    names = chosen_actors(types, actors, key_kind)
    count = 0
    with ended_by_sigterm(), _output(file) as write, Meter(as_json=as_json) as progress:

        def take(chunk: lite.ExportChunk) -> None:
            nonlocal count
            write(chunk.data)
            count = chunk.actors
            for actor in absent_in(chunk) if names else ():
                print(f"warning: nothing is saved of {actor}, so its line deletes it; {KEY_HINT}", file=sys.stderr)
            progress(f"exported {_count(count)} so far")

        if data_dir is None and state is None:
            run(_download(types, names, endpoint, timeout, take))
        else:
            from orbit_lite._admin.data.exporting import chunks_of

            opening = _database(state or "") if data_dir is None else _stopped(data_dir)
            with closing(chunks_of(opening, types, names)) as chunks:
                for chunk in chunks:
                    take(chunk)
    if file == _STANDARD:
        if not as_json:
            print(f"exported {_count(count)}", file=sys.stderr)
    elif as_json:
        print_json({"file": str(file), "actors": count})
    else:
        print(f"exported {_count(count)} to {file}")


def chosen_actors(types: Sequence[str], actors: Sequence[str], key_kind: str) -> list[str]:
    """Check the values of --type and --actor, and return the actors as text."""
    from orbit_lite.model._actor_text import actor_to_text

    if any(":" in name or not name for name in types) or any(":" not in actor for actor in actors):
        raise click.UsageError("write --type TYPE, or --actor TYPE:KEY", click.get_current_context())
    return [actor_to_text(actor_of(name, key, key_kind)) for name, key in (one.split(":", 1) for one in actors)]


def absent_in(chunk: lite.ExportChunk) -> list[AddressableReference]:
    """Return the actors that were named for an export, and have nothing saved."""
    from orbit_lite._admin.data.lines import read_line

    parts = [read_line(line) for line in chunk.data.split(b"\n") if line.endswith(b',"state":null}')]
    return [part.actor for part in parts if not isinstance(part, str)]


@contextmanager
def _output(file: Path) -> Iterator[Callable[[bytes], object]]:
    """Yield the function that writes whole lines. On stdout they are ASCII, which no shell's code page changes."""
    from orbit_lite.storage.files import replacing

    try:
        if file == _STANDARD:
            write = unescaped(sys.stdout).write
            yield lambda data: write(_NOT_ASCII.sub(lambda found: json.dumps(found[0])[1:-1], data.decode()))
        elif file.exists() and not file.is_file():
            raise IoError(f"{file} is no regular file: name one, or leave it out for stdout")
        else:
            with replacing(file) as out:
                yield out.write
    except BrokenPipeError:
        raise  # click ends quietly, as `| head` expects
    except OSError as error:
        if isinstance(error, OrbitError):
            raise
        raise IoError(f"cannot write {file}: {error.strerror or error}") from error


async def _download(
    types: Sequence[str], actors: list[str], endpoint: str, timeout: float, take: Callable[[lite.ExportChunk], None]
) -> None:
    from orbit_proto.orbit import lite

    async with connected(endpoint, timeout) as channel:
        chunks: Any = lite.DataStub(channel).export(lite.ExportRequest(list(types), actors), timeout=_LONGEST)
        with _needs_release():
            async with aclosing(chunks):
                async for chunk in chunks:
                    take(chunk)


@contextmanager
def _stopped(data_dir: Path) -> Iterator[Snapshot]:
    """Yield the records of a node that is not running, after applying the committed entries as its start would."""
    from orbit_lite._backup.file import needed_states
    from orbit_lite._store.machine import ACTORS, RecordsMachine
    from orbit_lite.model import LiteCommand
    from orbit_lite.node.settings.node_config import raft_directory
    from orbit_lite.raft import StoreFailed
    from orbit_lite.storage import SqliteLogStore, describe, restore_machines

    folder = raft_directory(data_dir)
    report = describe(folder)
    is_alone = report.configuration is not None and len(report.configuration.voters) == 1
    undecided = range(0) if is_alone else report.undecided
    with (
        SqliteLogStore.open(folder, create=False) as store,
        closing(RecordsMachine(data_dir / ACTORS, owner=store.store_id)) as machine,
    ):
        restore_machines(folder, {ACTORS: machine})
        stored, left_out = store.load(), 0
        if machine.applied_index < needed_states(store, stored.snapshot).get(ACTORS, 0):
            raise StoreFailed(f"{data_dir} lacks some records of actors: export from another node")
        for entry in stored.entries:
            command = entry.command
            if isinstance(command, LiteCommand) and command.kind == ACTORS and entry.index > machine.applied_index:
                if entry.index in undecided:
                    left_out += 1
                else:
                    machine.apply(entry.index, command.data)
        if machine.state.head.moved_to:
            raise ConfigurationError("this cluster has its actors in PostgreSQL: export them with --state URL")
        if left_out:
            print(f"warning: the last {left_out} entries are not known to be committed, and left out", file=sys.stderr)
        with machine._snapshot() as snapshot:
            yield snapshot


def _database(url: str) -> AbstractContextManager[Snapshot]:
    import os

    try:
        from orbit_lite._store.postgres.address import Address
        from orbit_lite._store.postgres.connection import Connection
        from orbit_lite._store.postgres.schema import schema_of
        from orbit_lite._store.postgres.snapshot import reading

        address = Address.parse(url, os.environ)
    except ImportError as error:
        raise ConfigurationError('--state needs the driver: pip install "orbit-lite[postgres]"') from error
    except ValueError as error:
        raise ConfigurationError(f"--state must be {error}") from error
    schema = address.schema or schema_of("default")
    return reading(lambda: Connection(address, schema, lambda _: None, 60.0), schema)


# ---------------------------------------------------------------- import


@click.command("import", short_help="Read actors from JSON Lines.")
@click.argument("file", type=UserPath())
@click.option("--replace", is_flag=True, help="Replace actors that exist: state, rows, scheduled calls and runs.")
@click.option("--force", is_flag=True, help="Import what the classes cannot load, and duplicates in unique fields.")
@click.option("--dry-run", is_flag=True, help="Only check the file, and say what would happen.")
@endpoint_option
@timeout_option
@json_option
def import_(
    *, file: Path, replace: bool, force: bool, dry_run: bool, endpoint: str, timeout: float, as_json: bool
) -> None:
    """Import the actors in FILE, which `actors export` has written; "-" is stdin. Other actors stay as they are.

    The node checks the whole file before it changes anything. From then on it finishes even if this command is killed.
    """
    done = run(import_file(file, endpoint, timeout, replace=replace, force=force, dry_run=dry_run, is_quiet=as_json))
    if as_json:
        counts = {"actors": done.actors, "existing": done.existing, "imported": done.imported}
        print_json({**counts, "unchecked": list(done.unchecked)})
        return
    warn_unchecked(done)
    if dry_run:
        needs = " (that needs --replace)" if done.existing and not replace else ""
        print(f"would import {_count(done.actors)}, and replace {done.existing:,} of them{needs}; nothing has changed")
    else:
        print(f"imported {_count(done.imported)}" + (f", {done.existing:,} of them replaced" if done.existing else ""))


def warn_unchecked(done: lite.ImportProgress) -> None:
    """Name the types of an import for which the node has no class."""
    for name in done.unchecked:
        print(f"warning: the node has no durable type {quote(name)}, so its states are not checked", file=sys.stderr)


async def import_file(
    file: Path,
    endpoint: str,
    timeout: float = DEFAULT_TIMEOUT,
    *,
    replace: bool = False,
    force: bool = False,
    dry_run: bool = False,
    is_quiet: bool = False,
    source: str = "",
) -> lite.ImportProgress:
    """Import a file, showing progress. source: its name in errors and the audit record. Raises OrbitError."""
    import asyncio
    import getpass

    from orbit_proto.orbit import lite

    source = quote(source or ("stdin" if file == _STANDARD else str(file)), 200)
    options = lite.ImportRequest(source=source, replace=replace, force=force, dry_run=dry_run)
    with suppress(OSError, KeyError):  # a container's user may have no name
        options.user = getpass.getuser()
    last, unreadable, is_sent = lite.ImportProgress(), list[OrbitError](), False

    async def requests(reader: _Reader) -> AsyncIterator[lite.ImportRequest]:
        nonlocal is_sent
        yield options
        try:
            while (piece := await asyncio.wrap_future(reader.next_piece())) is not None:
                yield lite.ImportRequest(piece)
        except (OSError, ValueError) as error:
            unreadable.append(ParseError(f"{source} {error}. Nothing was imported"))
        else:
            is_sent = not dry_run
            yield lite.ImportRequest(is_last=True)

    with ExitStack() as stack:
        reader = stack.enter_context(closing(_Reader(_opened(file))))
        progress = stack.enter_context(Meter(as_json=is_quiet))
        async with connected(endpoint, timeout) as channel:
            answers: Any = lite.DataStub(channel).import_(requests(reader), timeout=_LONGEST)
            try:
                with _needs_release():
                    async with aclosing(answers):
                        async for last in answers:
                            stage = f"imported {last.imported:,} of" if last.is_accepted else "checked"
                            progress(f"{stage} {_count(last.actors)}")
            except (OrbitError, asyncio.CancelledError) as error:
                if unreadable:
                    raise unreadable[0] from None
                if is_sent and not is_quiet and isinstance(error, asyncio.CancelledError | NetworkError | TimeoutError):
                    stack.close()
                    print(_GOES_ON, file=sys.stderr)
                raise
    return last


def _opened(file: Path) -> IO[bytes]:
    if file == _STANDARD and is_terminal(sys.stdin):
        raise ParseError("stdin is a terminal: name a file, or pipe one in")
    try:
        # Without a buffer, whose lock a thread that waits for a silent pipe would keep.
        return getattr(sys.stdin.buffer, "raw", sys.stdin.buffer) if file == _STANDARD else file.open("rb", 0)
    except OSError as error:
        raise IoError(f"cannot read {file}: {error.strerror}") from error


class _Reader:
    """Reads a file on threads for which the command's end does not wait, unlike for those of `asyncio.to_thread`."""

    def __init__(self, source: IO[bytes]) -> None:
        from orbit_lite._text import as_utf8

        self._source = source
        self._pieces = as_utf8(iter(self._read, b""))
        self._last: Future[bytes | None] | None = None

    def _read(self) -> bytes:
        piece = bytearray()
        while len(piece) < _PIECE and (more := self._source.read(_PIECE - len(piece))):
            piece += more
        return bytes(piece)

    def next_piece(self) -> Future[bytes | None]:
        """Begin to read the next piece; None is the end. Call this only when the last one is done."""
        from concurrent.futures import Future

        piece = self._last = Future[bytes | None]()

        def read() -> None:
            try:
                piece.set_result(next(self._pieces, None))
            except Exception as error:  # noqa: BLE001  # who awaits the piece raises it
                piece.set_exception(error)

        piece.set_running_or_notify_cancel()
        threading.Thread(target=read, name="read the import", daemon=True).start()
        return piece

    def close(self) -> None:
        """Close the file once no thread reads it: that one could read the next file that gets the descriptor."""
        if self._last is None:
            self._source.close()
        else:
            self._last.add_done_callback(lambda _: self._source.close())


# ---------------------------------------------------------------- audit


@click.command(short_help="Show how operators have changed saved data.")
@click.option("--limit", type=WholeNumber(1, 1 << 31), default=20, show_default=True, help="Show at most this many.")
@endpoint_option
@timeout_option
@json_option
def audit(*, limit: int, endpoint: str, timeout: float, as_json: bool) -> None:
    """Show who has changed saved data by a command, when, and of which actors; the newest first."""
    records, has_more = run(_audit_records(limit, endpoint, timeout))
    if as_json:
        names = ("at_ms", "operator", "action", "count", "actors", "is_complete")
        print_json({"records": [{name: getattr(one, name) for name in names} for one in records], "more": has_more})
        return
    rows = [
        (
            moment(one.at_ms),
            one.operator,
            one.action + ("" if one.is_complete else " (not finished)"),
            f"{one.count:,}",
            ", ".join(one.actors[:3]) + ", …" * (one.count > 3),
        )
        for one in records
    ]
    print_table(["began", "operator", "command", ">changed", "actors"], rows, empty="no operator has changed anything")
    if has_more:
        print("… there are older ones; --limit shows more")


async def _audit_records(limit: int, endpoint: str, timeout: float) -> tuple[list[lite.AuditRecord], bool]:
    from orbit_proto.orbit import lite

    records, has_more = list[lite.AuditRecord](), True
    async with connected(endpoint, timeout) as channel:
        while has_more and len(records) < limit:
            request = lite.ListAuditRequest(limit - len(records), records[-1].id if records else "")
            with _needs_release():
                page = await lite.DataStub(channel).list_audit(request, timeout=timeout)
            records, has_more = [*records, *page.records], page.has_more
    return records, has_more
