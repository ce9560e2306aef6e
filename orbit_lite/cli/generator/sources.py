"""Check how .proto files were saved. protoc reads them as bytes, so its errors never name that cause."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from orbit_lite._base.text import decode, read_small
from orbit_lite.errors import ParseError, quote

#: Most bytes of a .proto file or a descriptor set. Those of large projects have a few MB.
SCHEMA_LIMIT = 64 << 20

_IMPORT = re.compile(rb"""(?:^|;)[ \t]*import\s+(?:\w+\s+)?["']([^"'\n]+)["']""", re.MULTILINE)


def encoding_problems(sources: Sequence[str], include: Sequence[Path]) -> list[str]:
    """Return a line for each source or imported file that is not UTF-8.

    That alone is no error: protoc takes any bytes in comments, and files from third parties have such comments.

    Raises:
        ParseError: a file is too large, or its lines end in CR alone. protoc would silently take all that follows a
            `//` for a comment.
    """
    problems = []
    for path, data in _contents(sources, include):
        try:
            decode(data)
        except ValueError as error:
            problems.append(f"{quote(str(path), 1000)} {error}")
        if re.search(rb"\r[^\r\n\0]", data):
            raise ParseError(f"{quote(str(path), 1000)} has lines that end in CR alone: save it with LF or CRLF")
    return problems


def _contents(sources: Sequence[str], include: Sequence[Path]) -> Iterator[tuple[Path, bytes]]:
    """Yield the path and the content of each source, and of each file that those import, directly or not."""
    paths = [Path(source) for source in sources]
    for path in paths:
        try:
            with path.open("rb") as file:
                data = read_small(file, SCHEMA_LIMIT)
        except OSError:
            continue  # protoc reports that, unless the file comes with orbit-lite
        except ValueError as error:
            raise ParseError(f"{quote(str(path), 1000)} {error}") from None
        yield path, data
        for name in _IMPORT.findall(data):
            places = (folder.absolute() / name.decode(errors="replace") for folder in include)
            imported = next(filter(os.path.isfile, places), None)
            if imported is not None and imported not in paths:
                paths.append(imported)
