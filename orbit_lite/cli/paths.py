"""Options and arguments that name a file or a folder, and the streams that may stand for a file."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import IO, Any

import click

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import decode, path_of, read_small, trim
from orbit_lite.cli.output import is_terminal
from orbit_lite.errors import ConfigurationError, IoError, OrbitError, ParseError, quote

#: Stands for stdin or stdout.
STANDARD = Path("-")


class UserPath(click.Path):
    """A click parameter type for paths that expands a leading `~`.

    No shell expands it in `--option=~/x` or in a file of variables.

    Args:
        allow_dash: accept "-" for stdin or stdout, as `STANDARD`. Otherwise "-" is refused; it never names a file.
    """

    def __init__(self, *, exists: bool = False, file_okay: bool = True, allow_dash: bool = False) -> None:
        super().__init__(exists=exists, file_okay=file_okay, allow_dash=allow_dash, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            path = path_of(value)
            if path == STANDARD and trim(str(value)) != "-":
                path = path.absolute()
            if path == STANDARD and not self.allow_dash:
                raise ValueError("a path here, not stdin or stdout")
            return super().convert(path, param, ctx)
        except ValueError as error:
            self.fail(f"{quote(str(value))!r} must be {error}", param, ctx)


class DataDir(UserPath):
    """A click parameter type for a stopped node's data folder.

    Files that the command creates in the folder get the same owner as the folder.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        from orbit_lite._base.files import keeping_owner

        folder = super().convert(value, param, ctx)
        if ctx is not None and not ctx.resilient_parsing:
            ctx.with_resource(keeping_owner(folder))
        return folder


def warn_of_data_dir() -> None:
    """Warn if ORBIT_DATA_DIR is set, but the command ignores it and asks the running node at the default endpoint."""
    from orbit_lite.cli.telling import warn

    is_default = click.get_current_context().get_parameter_source("endpoint") is click.core.ParameterSource.DEFAULT
    if is_default and (folder := os.environ.get("ORBIT_DATA_DIR")):
        advice = f"name it with --endpoint, or add --data-dir {shell_word(folder)}"
        warn(f"this asks a running node, despite ORBIT_DATA_DIR: {advice}")


def is_stdout(file: Path) -> bool:
    """Return whether a path stands for stdout, as /dev/stdout does."""
    try:
        return file == STANDARD or os.path.samestat(file.stat(), os.fstat(1))
    except OSError:
        return False


def is_stream(file: Path) -> bool:
    """Return whether a path is a standard stream, a pipe or a device, which cannot be read or written twice."""
    return is_stdout(file) or (os.path.exists(file) and not (file.is_file() or file.is_dir()))


@contextmanager
def writing(file: Path) -> Iterator[IO[bytes]]:
    """Open a command's binary output: stdout, or a file that appears only once it is complete.

    If the output is stdout, everything that the command prints from then on goes to stderr.
    """
    from orbit_lite._base.files import as_io_error, replacing

    with as_io_error(f"cannot write {file}"):
        if is_stdout(file):
            stream = sys.stdout.buffer
            click.get_current_context().with_resource(redirect_stdout(sys.stderr))
            yield stream
            stream.flush()
        else:
            with replacing(file) as out:
                yield out


def opened(file: Path) -> IO[bytes]:
    """Open stdin or a file for unbuffered binary reading.

    There is no buffer because a buffered reader has a lock. A thread that waits for data from an idle pipe would hold
    that lock indefinitely.
    """
    if file == STANDARD and is_terminal(sys.stdin):
        raise ParseError("stdin is a terminal: name a file, or pipe one in")
    try:
        return getattr(sys.stdin.buffer, "raw", sys.stdin.buffer) if file == STANDARD else file.open("rb", 0)
    except OSError as error:
        raise IoError(f"cannot read {file}: {error.strerror}") from error


def text_in(file: Path, limit: int) -> str:
    """Return the text of stdin or a file, which must be UTF-8. Raises ConfigurationError, IoError."""
    from orbit_lite._base.files import as_io_error

    with as_io_error(file), opened(file) as source:
        try:
            return decode(read_small(source, limit))
        except ValueError as error:
            raise ConfigurationError(f"{file} {error}") from None


@contextmanager
def seekable(file: Path) -> Iterator[Path]:
    """Yield a path at which the content of `file` can be read with seeking.

    For a regular file, that is `file` itself. For stdin or a pipe, it is a temporary copy.
    """
    if not is_stream(file):
        yield file
        return
    import shutil

    with piped(file) as (source, copy):
        with copy.open("wb") as out:
            shutil.copyfileobj(source, out)
        yield copy


@contextmanager
def piped(file: Path) -> Iterator[tuple[IO[bytes], Path]]:
    """Open stdin or a pipe, and yield it together with a temporary path at which the caller may store a copy.

    If the block raises an OrbitError that mentions that path, the message gets the stream's name instead.
    """
    import tempfile

    from orbit_lite._base.files import as_io_error

    with (
        as_io_error(tempfile.gettempdir(), "TMPDIR names another folder"),
        tempfile.TemporaryDirectory(prefix="orbit-") as folder,
        opened(file) as source,
    ):
        copy = Path(folder, "pipe")
        try:
            yield source, copy
        except OrbitError as error:
            error.message = error.message.replace(str(copy), "stdin" if file == STANDARD else str(file))
            error.args = (error.message,)
            raise
