"""Text, paths, hosts and times as people write them. Every file that a person may edit goes through `decode`."""

from __future__ import annotations

import io
import ipaddress
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import IO

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.patterns import late_pattern

#: Most bytes of a file with settings or a password. Real ones have a few KB; a larger one was named by mistake.
SETTINGS_LIMIT = 1 << 20
#: What comes along unseen when a value is copied: blanks of all kinds, the zero-width space and the byte order mark.
_UNSEEN = " \t\r\n\v\f\x85\xa0\u2007\u2009\u200b\u202f\u3000\ufeff"
_VARIABLE = late_pattern(r"\$\{?[A-Za-z_]\w*\}?|%[A-Za-z_]\w*%")


def decode(data: bytes) -> str:
    """Return the text of a file in UTF-8, without its byte order mark and with LF at the end of its lines.

    Raises:
        ValueError: the file has another encoding. The message is meant to be appended to the file's name. It quotes
            none of the file's content.
    """
    try:
        # A NUL is valid UTF-8, but no text has one. With it, UTF-16 would pass.
        text = data.replace(b"\0", b"\xff").decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = len(error.object[: error.end].splitlines())
        advice = "save it as UTF-8, without NUL characters" if b"\0" in data else "save it as UTF-8"
        raise ValueError(f"is not UTF-8 in line {line}: {advice}") from None
    return io.StringIO(text, newline=None).read()


def read_small(file: IO[bytes], limit: int, advice: str = "") -> bytes:
    """Read a file or a pipe to its end. Above `limit` bytes, raise a ValueError like `decode`, ending in `advice`."""
    data = bytearray()
    while piece := file.read(1 << 16):
        data += piece
        if len(data) > limit:
            raise ValueError(f"is larger than the limit of {limit:,} bytes{advice}")
    return bytes(data)


def read_text(path: Path) -> str:
    """Return the text of a file with settings or a password. Raises OSError, and ValueError like `decode`."""
    with path.open("rb") as file:
        return decode(read_small(file, SETTINGS_LIMIT))


def trim(text: str) -> str:
    """Return a value without the blanks around it; the same object if there are none."""
    trimmed = text.strip(_UNSEEN)
    return text if len(trimmed) == len(text) else trimmed


def meant_by(word: str, known: Iterable[str]) -> str:
    """Return the known name of which `word` is a typo, or "" if there is none.

    Apart from case, `_` and `-`, a typo has one wrong letter at most, and three of four right. It has the same digits.
    `Orders` and `Odrer` mean `Order`, but `Order2` does not, and `min_price` does not mean `max_price`.
    """
    import difflib  # noqa: PLC0415  # only commands and imports need it

    def is_meant(name: str) -> bool:
        typed, right = (re.sub(r"[\s_-]", "", text[:100].casefold()) for text in (word, name))
        matcher = difflib.SequenceMatcher(None, typed, right)
        wrong = max(len(typed), len(right)) - sum(block.size for block in matcher.get_matching_blocks())
        return wrong <= 1 and matcher.ratio() >= 0.75 and re.findall("[0-9]", typed) == re.findall("[0-9]", right)

    return min((name for name in known if name != word and is_meant(name)), default="")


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


def takes_unicode(stream: object) -> bool:
    """Return whether a stream can write every character: it uses UTF-8, UTF-16 or the like, or keeps text as it is."""
    encoding: str = getattr(stream, "encoding", None) or "utf-8"
    return encoding.lower().startswith("utf")
