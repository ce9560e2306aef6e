"""Text, paths, hosts and times as people write them. Every file that a person may edit goes through `decode`."""

from __future__ import annotations

import codecs
import ipaddress
import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from functools import lru_cache
from itertools import chain
from pathlib import Path

#: PowerShell's `>` and Excel's "Unicode text" write UTF-16. UTF-32 comes first, since one of its BOMs begins alike.
_BOMS = {
    "UTF-32": (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE),
    "UTF-16": (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE),
}
#: What comes along unseen when a value is copied: blanks of all kinds, the zero-width space and the byte order mark.
_UNSEEN = " \t\r\n\v\f\x85\xa0\u2007\u2009\u200b\u202f\u3000\ufeff"
_VARIABLE = re.compile(r"\$\{?[A-Za-z_]\w*\}?|%[A-Za-z_]\w*%")


def wide_encoding(data: bytes) -> str | None:
    """Return the name of UTF-16 or UTF-32 if the data begins with that encoding's byte order mark, or else None."""
    return next((name for name, boms in _BOMS.items() if data.startswith(boms)), None)


def _encoding(start: bytes) -> str | None:
    wide = wide_encoding(start)
    if wide is None and b"\0" in start[:2] and b"\0" in start[2:4]:
        raise ValueError("seems to be UTF-16 without a byte order mark: save it as UTF-8")
    return wide


def as_utf8(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Convert a file to UTF-8 piece by piece, for files that are too large for `decode`.

    A file that begins with the byte order mark of UTF-16 or UTF-32 is converted, and raises ValueError if it is not
    valid in that encoding. Any other file is assumed to be UTF-8, and is yielded unchanged without a check.
    """
    first = next(pieces, b"")
    if (wide := _encoding(first)) is None:
        yield from chain([first], pieces)
        return
    try:
        yield from (text.encode() for text in codecs.iterdecode(chain([first], pieces), wide))
    except UnicodeDecodeError:
        raise ValueError(f"is not {wide} throughout, or is cut off") from None


def decode(data: bytes, errors: str = "strict") -> str:
    """Return the text of a file, with LF at the end of its lines and without byte order marks.

    The encoding is UTF-8 unless a byte order mark names another.

    Args:
        errors: how to treat invalid UTF-8, as in `bytes.decode`.

    Raises:
        ValueError: the encoding is wrong. The message, such as "is not UTF-8 in line 3: …", is meant to be appended to
            the file's name. It quotes none of the file's content.
    """
    wide = _encoding(data)
    try:
        text = data.decode("UTF-8", errors) if wide is None else data.decode(wide)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"is not {wide or 'UTF-8'} in line {line}: save it as UTF-8") from None
    return clean_lines(text)


def clean_lines(text: str) -> str:
    """Return a text with LF at the end of its lines and without byte order marks."""
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    return text.removeprefix("\ufeff").replace("\n\ufeff", "\n")  # `cat` leaves the BOMs of further files


def trim(text: str) -> str:
    """Return a value without the blanks around it; the same object if there are none."""
    trimmed = text.strip(_UNSEEN)
    return text if len(trimmed) == len(text) else trimmed


def meant_by(word: str, known: Iterable[str]) -> str:
    """Return the known name of which `word` is a typo, or "" if there is none.

    A typo differs in case, in `_` or `-`, or in one letter.
    """

    def forms(name: str) -> set[str]:
        plain = re.sub(r"[\s_-]", "", name[:100].casefold())
        return {
            plain,
            *(plain[:at] + plain[at + 1 :] for at, one in enumerate(plain) if len(plain) > 3 and one.isalpha()),
        }

    return min((name for name in known if name != word and forms(name) & forms(word)), default="")


def endpoints_in(text: str) -> list[str]:
    """Split a comma-separated list of endpoints. A text that begins with `unix:` is one endpoint, even with commas."""
    parts = [text] if trim(text).startswith("unix:") else text.split(",")
    return list(filter(None, map(trim, parts)))


def path_of(written: str | Path) -> Path:
    """Clean up a path that a person has typed: strip the blanks around it, and expand `~` to the home folder.

    If the path exists exactly as it was typed, it is returned unchanged, because a node's data may already be there.

    Raises:
        ValueError: the path is invalid. The message, such as "a path", is meant to be appended to "must be".
    """
    text = trim(str(written))
    if not text or "\0" in text:
        raise ValueError("a path")
    is_plain = text == str(written) and text.isprintable() and not text.startswith(("~", "$", "%"))
    if is_plain or _exists(Path(written)):
        return Path(written)
    if re.search("[\x00-\x1f]", text):
        raise ValueError("a path without control characters; in TOML, write one with backslashes in single quotes")
    if _VARIABLE.match(text):
        raise ValueError("a path without variables, which only a shell expands; ~ is the home folder")
    try:
        return Path(text).expanduser()
    except RuntimeError:
        raise ValueError("a path whose ~ names a user with a home folder") from None


def _exists(path: Path) -> bool:
    try:
        return path.exists()
    except OSError:
        return False


@lru_cache(64)  # each new channel asks several times
def ip_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return a host as an IP address; None if it is a name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def is_loopback(bind: str) -> bool:
    """Return whether only this machine can reach a server that listens on such an address."""
    address = ip_of(bind.partition("%")[0])
    return bind == "localhost" if address is None else address.is_loopback


def duration(seconds: float) -> str:
    """Return a duration as text, in its two largest units."""
    whole = int(seconds)
    days, hours, minutes = whole // 86400, whole // 3600 % 24, whole // 60 % 60
    if days:
        return f"{days} d {hours} h"
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min {whole % 60} s" if minutes else f"{seconds:.1f} s"


def moment(unix_ms: int) -> str:
    """Format a Unix time in milliseconds as a date and time in UTC."""
    return datetime.fromtimestamp(unix_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def megabytes(size: float) -> str:
    """Format a number of bytes as megabytes, such as `1,234.5 MB`."""
    return f"{size / 1e6:,.1f} MB"


def share_of(done: float, total: float) -> str:
    """Format the progress of a transfer, such as `1.0 MB of 4.0 MB, 25 %`. Pass 0 for an unknown `total`."""
    return f"{megabytes(done)} of {megabytes(total)}, {100 * done // total:.0f} %" if total else megabytes(done)
