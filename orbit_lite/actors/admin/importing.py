"""Imports actors from a file. The node receives and checks the whole file, and then commits its actors in batches.

The lines wait in a temporary SQLite file, which also detects duplicate actors and unique keys. So memory use does not
depend on the number of lines. SQLite deletes that file, even if the process is killed.

An import stops halfway if the node crashes, if a call takes a unique value of the file, or, without `--replace`, if a
call creates one of its actors.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final, cast

from orbit_lite._base.system.shell import shell_word
from orbit_lite.actors.admin.editor import Edit, Editor, Session
from orbit_lite.actors.admin.import_checks import Checks
from orbit_lite.actors.admin.lines import END, LOSS, PARTIAL, read_line
from orbit_lite.actors.admin.records import OWN_TYPES, RecordsAdministration
from orbit_lite.actors.layouts import LAYOUTS
from orbit_lite.actors.runs.failure_flags import VERDICT
from orbit_lite.actors.state import UNFINISHED
from orbit_lite.actors.store.dump import Part
from orbit_lite.actors.store.prepared import prepared_state
from orbit_lite.converters.json_text import load_json_strictly
from orbit_lite.errors import ClusterError, IoError, OrbitError, ParseError, StateUnknown, quote
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.rows import ActorPage, IndexKey, ScanActors, ScanIndex, pack_index_keys, unpack_index_keys
from orbit_proto.orbit import lite

#: Most actors in one commit, and the bytes of their lines after which it takes no more.
_BATCH: Final = 1_000
_BATCH_BYTES: Final = 1 << 20
_LONGEST_LINE: Final = 16 << 20
#: Lines or keys that are checked in one step of the event loop.
_STEP: Final = 100
_BOM: Final = "\ufeff".encode()
_SCHEMA: Final = """
PRAGMA journal_mode=OFF;
CREATE TABLE parts (line INTEGER PRIMARY KEY, actor TEXT UNIQUE, index_keys BLOB, data BLOB);
CREATE TABLE uniques (type TEXT, name TEXT, key BLOB, line INTEGER, PRIMARY KEY (type, name, key)) WITHOUT ROWID;
BEGIN;
"""


class Import:
    """One import on a node.

    Pass all bytes of the file to `take`, then call `check` and `commit`. These three raise OrbitError. Always call
    `close` at the end.

    Args:
        options: the first request of the call, which has the import's flags.

    Attributes:
        progress: the counts and warnings so far, which the client receives.
    """

    def __init__(self, editor: Editor, options: lite.ImportRequest) -> None:
        self.progress = lite.ImportProgress()
        self._editor = editor
        self._options = options
        self._source = quote(options.source or "the file", 200)
        self._checks = Checks(editor, is_forced=options.force, is_backup=options.is_backup)
        self._spool = sqlite3.connect("", isolation_level=None)
        self._spool.executescript(_SCHEMA)
        self.close = self._spool.close
        self._rest = b""  # the beginning of a line whose end has not arrived
        self._line = 0
        self._start = 0  # the number of the first line of the current export; 0 outside an export
        self._has_export = False
        self._first_existing = ""
        self._unguarded = set[tuple[str, str]]()  # unique indexes that the store would not let the file change

    def _mistake(self, line: int, problem: str) -> ParseError:
        return ParseError(f"{self._source}, line {line}: {problem}. Nothing was imported")

    @contextmanager
    def _spooling(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            raise IoError(f"the node cannot keep the import in its temporary folder (TMPDIR): {error}") from error

    # ------------------------------------------------------------ before the first commit

    async def take(self, data: bytes, *, is_last: bool) -> None:
        """Receive the next bytes of the file to import, and validate each complete line in them.

        The lines are kept in a temporary SQLite database until `commit` saves their actors.
        """
        if not self._line:
            self._checks.saved_types = await RecordsAdministration(self._editor.journal, self._editor.store).types()
        lines = (self._rest + data).splitlines(keepends=True)
        self._rest = lines.pop() if lines and not is_last and not lines[-1].endswith(b"\n") else b""
        actors: list[tuple[int, str]] = []
        with self._spooling():
            for line in lines:
                self._line += 1
                try:
                    if (text := line.removeprefix(_BOM).strip()) and (actor := self._keep(text)):
                        actors.append((self._line, actor))
                except OrbitError as error:
                    is_cut = is_last and self._start and line is lines[-1] and not line.endswith(b"\n")
                    problem = "the export is cut off in this line" if is_cut else error.message
                    raise self._mistake(self._line, problem) from error
                if not self._line % _STEP:
                    await asyncio.sleep(0)
        if len(self._rest) > _LONGEST_LINE:
            raise self._mistake(self._line + 1, f"has more than {_LONGEST_LINE:,} bytes")
        for start in range(0, len(actors), _BATCH):
            await self._note_existing(actors[start : start + _BATCH])
        self.progress.unchecked, self.progress.warnings = sorted(self._checks.unchecked), [*self._checks.warnings]

    def _keep(self, line: bytes) -> str:
        """Check a line, and store it in the temporary database. Return the actor that begins in this line, or ""."""
        if isinstance(part := read_line(line), str):
            self._checks.check_end()
            if part in (PARTIAL, LOSS) and not self._options.partial:
                raise ParseError(
                    f'the export is partial: its lines with "{LOSS}" say what it lacks, and --partial imports the rest'
                )
            if part == LOSS:
                return ""
            if part != END and self._start:
                raise ParseError(f"begins an export, but the one from line {self._start} is cut off")
            if part == END and not self._start:
                raise ParseError("ends an export whose beginning is missing; remove the line if that is intended")
            self._start, self._has_export = 0 if part == END else self._line, True
            return ""
        load_json_strictly("", line.decode())  # else the last of two fields with one name would count
        # Earlier releases export these records, which are true only of their own cluster.
        if part.actor == VERDICT or part.actor.addressable_type == LAYOUTS:
            return ""
        if part.actor.addressable_type in OWN_TYPES:
            raise ParseError("nodes keep actors of this type for themselves")
        keys = self._checks.check(part, is_exported=bool(self._start))
        actor = actor_to_text(part.actor) if part.number == 1 else None
        execute = self._spool.execute
        try:
            execute("INSERT INTO parts VALUES (?, ?, ?, ?)", (self._line, actor, pack_index_keys(keys), line))
        except sqlite3.IntegrityError:
            raise ParseError(f"{quote(str(part.actor))} is in line {self._line_of(actor or '')}, too") from None
        for key in keys:
            if key.is_unique:
                entry = part.actor.addressable_type, key.name, key.key
                if not execute("INSERT OR IGNORE INTO uniques VALUES (?, ?, ?, ?)", (*entry, self._line)).rowcount:
                    [(other,)] = execute("SELECT line FROM uniques WHERE type = ? AND name = ? AND key = ?", entry)
                    raise ParseError(f"{_field(key.name)} is unique, and the actor in line {other} has the same")
        self.progress.actors += actor is not None
        return actor or ""

    def _line_of(self, actor: str) -> int:
        """Return the number of the import file's line in which an actor's data begins, or 0 if the file lacks it."""
        return sum(line for (line,) in self._spool.execute("SELECT line FROM parts WHERE actor = ?", (actor,)))

    async def _note_existing(self, actors: Sequence[tuple[int, str]]) -> None:
        await self._editor.journal.read([], is_fresh=True)
        found = await self._editor.store.read(
            lambda state: [(state.record(actor) or (0, 0, None), bool(state.calls_of(actor))) for _, actor in actors]
        )
        for (line, _), ((_, version, saved), has_calls) in zip(actors, found, strict=True):
            if version or has_calls:
                if (prepared := prepared_state(saved)) is not None:
                    command = f"orbit-lite tx show {shell_word(quote(prepared.transaction))}"
                    raise self._mistake(line, f"the actor waits for `{command}`")
                self.progress.existing += 1
                self._first_existing = self._first_existing or f"the first in line {line}"

    async def check(self) -> None:
        """Validate the import file as a whole. Call this after all its bytes were passed to `take`.

        Raises OrbitError in these cases:

        - The file is empty or cut off.
        - An actor in the file has the same key in a unique index as a saved actor, or that cannot be ruled out yet.
        - An actor in the file already has saved data, and the import has neither the flag `replace` nor `dry_run`.
        """
        try:
            if self._start:
                raise ParseError("the export is cut off here: its last line is missing. Export it again")
            self._checks.check_end()
        except ParseError as error:
            raise self._mistake(self._line, error.message) from error
        if not self.progress.actors and not self._has_export:
            raise ParseError(f"{self._source} is empty. Nothing was imported")
        if self.progress.existing and not (self._options.replace or self._options.dry_run):
            raise ClusterError(
                f"{self.progress.existing:,} of the {self.progress.actors:,} actors in {self._source} have saved data, "
                f"{self._first_existing}. Nothing was imported; --replace replaces them, with rows and scheduled calls"
            )
        with self._spooling():
            for actor_type, index in self._spool.execute("SELECT DISTINCT type, name FROM uniques").fetchall():
                await self._check_ready(actor_type, index)
                await self._check_unique(actor_type, index)
        self.progress.is_accepted = True

    async def _check_ready(self, actor_type: str, index: str) -> None:
        """Raise ClusterError if a unique index is too incomplete to check the imported actors against it.

        A saved actor that the index does not list yet may have the same value as an imported actor. Such an actor is
        harmless only if the file has it too, because the import then replaces it.
        """
        page = ActorPage((), has_more=True)
        while page.has_more:
            after = page.actors[-1].actor if page.actors else None
            [page] = await self._pages([ScanActors(actor_type, [index], after, _STEP, with_records=False)])
            for saved in page.actors:
                self._unguarded.add((actor_type, index))
                if not self._line_of(actor_to_text(saved.actor)):
                    self._editor.wake_filler(actor_type)
                    raise ClusterError(
                        f"the index of the unique field {_field(index)} lacks {quote(str(saved.actor))}. Nothing was "
                        f"imported; `orbit-lite actors indexes {shell_word(actor_type)}` says when it is ready"
                    )

    async def _check_unique(self, actor_type: str, index: str) -> None:
        """Raise OrbitError if an imported actor would have the same key in a unique index as a saved actor.

        Saved actors that are also in the import file do not count, because the import replaces them.
        """
        query = "SELECT key, line FROM uniques WHERE type = ? AND name = ? AND key > ? ORDER BY key LIMIT ?"
        last = b""
        while wanted := self._spool.execute(query, (actor_type, index, last, _STEP)).fetchall():
            scans = [ScanIndex(actor_type, index, key, key + b"\0", with_records=False) for key, _ in wanted]
            for (_, line), page in zip(wanted, await self._pages(scans), strict=True):
                holders = {self._line_of(actor_to_text(saved.actor)): saved.actor for saved in page.actors}
                if holders and line not in holders:
                    if 0 in holders:
                        raise self._mistake(
                            line, f"{_field(index)} is unique, and {quote(str(holders[0]))} has the same"
                        )
                    self._unguarded.add((actor_type, index))  # the holder may give it up only in a later commit
            last = wanted[-1][0]

    async def _pages(self, questions: Sequence[ScanActors | ScanIndex]) -> Sequence[ActorPage]:
        await asyncio.sleep(0)
        return cast("list[ActorPage]", await self._editor.journal.read(questions))

    # ------------------------------------------------------------ commits

    async def commit(self, operator: str) -> None:
        """Save all actors of the import file in the cluster, in the order in which the file lists them."""
        options = self._options
        flags = " --replace" * options.replace + " --force" * options.force + " --partial" * options.partial
        action = f"import {self._source}{flags}"
        async with self._editor.session(operator, action) as session:
            try:
                with self._spooling():
                    await self._commit_all(session)
            except OrbitError as error:
                if not session.audit.count and not isinstance(error, StateUnknown):
                    raise
                raise ClusterError(
                    f"the import has stopped after {self.progress.imported:,} of {self.progress.actors:,} actors; "
                    f"import the file again with --replace. The next commit failed: {error.message}"
                ) from error
        self.progress.is_done = True

    async def _commit_all(self, session: Session) -> None:
        parts, batch, size = self._parts(), list[Edit](), 0
        for part, keys, length in parts:
            edit = Edit(part.actor, part.state, part.spaces, part.calls, (), True, None, part.version, keys)
            edit = replace(edit, is_restore=True) if self._options.replace else replace(edit, read=0)
            if batch and (part.has_more or len(batch) == _BATCH or size + length > _BATCH_BYTES):
                self.progress.imported += len(await session.commit(batch))
                batch, size = [], 0
            if part.has_more:
                await _commit_large(session, edit, parts)
                self.progress.imported += 1
            else:
                batch.append(edit)
                size += length
                if not len(batch) % _STEP:
                    await asyncio.sleep(0)
        self.progress.imported += len(await session.commit(batch))

    def _parts(self) -> Iterator[tuple[Part, list[IndexKey], int]]:
        """Yield each stored part of the file with its index keys and the size of its line in bytes."""
        for packed, line in self._spool.execute("SELECT index_keys, data FROM parts ORDER BY line"):
            part = cast(Part, read_line(line))
            keys = [
                IndexKey(key.name, key.key) if (part.actor.addressable_type, key.name) in self._unguarded else key
                for key in unpack_index_keys(packed)
            ]
            yield part, keys, len(line)


async def _commit_large(session: Session, first: Edit, parts: Iterator[tuple[Part, object, object]]) -> None:
    """Save a large actor that takes several lines (*parts*) of the file, with one commit for each part.

    The actor must not run while it is incomplete. So until the last commit, it has a placeholder state that makes all
    calls to it fail.
    """
    interim = None if first.state is None else UNFINISHED
    [version] = await session.commit([replace(first, state=interim, least_version=0)])
    for part, _, _ in parts:
        edit = Edit(first.actor, interim, part.spaces, part.calls, index_keys=first.index_keys)
        if not part.has_more:
            edit = replace(edit, state=first.state, least_version=first.least_version)
        [version] = await session.commit([replace(edit, read=None if interim is None else version)], counts=False)
        if not part.has_more:
            return


def _field(index: str) -> str:
    return quote(index.partition("/")[0])
