"""Split a text into the tokens of protobuf's text format, and say where an error is."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from contextlib import contextmanager

from orbit_lite._base.text import decode
from orbit_lite.errors import ParseError, quote

# No pattern repeats a group without a bound or tries a place twice, so time is linear and memory constant.
_BLANKS = re.compile(r"[ \t\n\v\f]*")
_COMMENT = re.compile(r"#[^\n\0]*[ \t\n\v\f]*")
#: A number with whatever sticks to it, a name, a single other character, or the end.
_TOKEN = re.compile(r"\.?[0-9][\w.]*(?:(?<=[eE])[+-][\w.]*)?|\w+|.|", re.ASCII | re.DOTALL)
#: The escapes that mean the same in Python's `unicode_escape`. PyPy's warns of the valid `\377`.
_USUAL_ESCAPE = r"""\\(?:(?!377)[0-3][0-7]{2}|[abfnrtv\\'"]|x[0-9A-Fa-f]{2}|[0-7]{1,2}(?![0-7]))"""
#: For each quotation mark, a piece of a string that has no other escapes.
_USUAL = {mark: re.compile(rf"(?:[^{mark}\\\n\0\ud800-\udfff]+|{_USUAL_ESCAPE}){{0,200}}") for mark in "'\""}
_RARE_ESCAPE = re.compile(
    r"""\\(?:\?|[0-7]{3}|[xX][0-9A-Fa-f]{1,2}|u[0-9A-Fa-f]{4}|U00(?:0[0-9A-Fa-f]|10)[0-9A-Fa-f]{4})"""
)


class Tokens:
    """A cursor over the tokens of a text. The constructor and all methods raise ParseError.

    Attributes:
        current: the token at the cursor, or "" at the end. For a string, it is only the opening quotation mark.
        start: the position of that token in the text.
    """

    def __init__(self, text: str | bytes) -> None:
        if isinstance(text, str):
            self._text = io.StringIO(text.removeprefix("\ufeff"), newline=None).read()
        else:
            try:
                self._text = decode(text)
            except ValueError as error:
                raise ParseError(f"the text {error}") from None
        self._open_secrets = 0  # how many secret values the cursor is in
        self._secret_end: int | None = None  # where the last one has ended
        self._move_to(0)

    def _move_to(self, position: int) -> None:
        self._taken = position  # the end of the last token
        position += len(self._match(_BLANKS, position))
        while self._text.startswith("#", position):
            position += len(self._match(_COMMENT, position))
        self.start = position
        self.current = self._match(_TOKEN, position)

    def _match(self, pattern: re.Pattern[str], position: int) -> str:
        found = pattern.match(self._text, position)
        return found[0] if found else ""

    def take(self) -> str:
        """Return the current token, and move to the next."""
        token = self.current
        self._move_to(self.start + len(token))
        return token

    def skip(self, *tokens: str) -> bool:
        """Move past the current token if it is one of these. Return whether it was."""
        return self.current in tokens and bool(self.take())

    def expect(self, token: str) -> None:
        if not self.skip(token):
            raise self.unexpected(f'"{token}"')

    @property
    def is_name(self) -> bool:
        return self.current.isascii() and self.current.isidentifier()

    @property
    def is_string(self) -> bool:
        return self.current in _USUAL

    def take_string(self) -> bytes:
        """Return the bytes of the string at the cursor, joined with the strings that directly follow it."""
        if not self.is_string:
            raise self.unexpected("a string in quotation marks")
        content = bytearray()
        while self.current in _USUAL:
            position = self.start + 1
            while not self._text.startswith(self.current, position):
                piece = self._match(_USUAL[self.current], position)
                if "\\" in piece:
                    content += piece.encode().decode("unicode_escape").encode("latin-1")
                elif piece:
                    content += piece.encode()
                else:
                    piece = self._match(_RARE_ESCAPE, position)
                    content += self._rare_escape(piece, position)
                position += len(piece)
            self._move_to(position + 1)
        return bytes(content)

    def _rare_escape(self, escape: str, position: int) -> bytes:
        if not escape:
            raise self._broken_string(position)
        try:
            return _unescape(escape[1:])
        except ValueError:
            raise self.error(f"{escape} is neither a byte nor a character", position) from None

    def _broken_string(self, position: int) -> ParseError:
        character = self._text[position : position + 1]
        if character in ("", "\n"):
            return self.error("the string is not closed in its line")
        if character == "\\":
            return self.error("no such escape; write a backslash as \\\\", position)
        if character == "\0":
            return self.error("write a null character as \\0", position)
        return self.error("the text is not UTF-8 here: save it as UTF-8", position)

    @contextmanager
    def secret(self) -> Iterator[None]:
        """Mark what the block reads as a secret value. No error tells anything of it, or of the rest of its line.

        That rest belongs to the secret if a quotation mark or a blank has ended the value too early.
        """
        self._open_secrets += 1
        yield
        self._open_secrets -= 1
        self._secret_end = self._taken

    def _is_secret(self, position: int) -> bool:
        end = self._secret_end
        is_behind_secret = end is not None and end <= position and "\n" not in self._text[end:position]
        return self._open_secrets > 0 or is_behind_secret

    def unexpected(self, expected: str) -> ParseError:
        found = "a string" if self.is_string else ascii(quote(self.current, 50)) if self.current else "the end"
        return self.error(f"expected {expected}, found {found}")

    def error(self, problem: str, position: int | None = None) -> ParseError:
        """Return the error for a problem at this position in the text, or else at the cursor."""
        position = self.start if position is None else position
        line = self._text.count("\n", 0, position) + 1
        column = position - self._text.rfind("\n", 0, position)
        if self._is_secret(position):
            problem = "this does not fit, and is not shown because it is in or behind a secret value"
        return ParseError(f"line {line}, column {column}: {problem}")


def _unescape(escape: str) -> bytes:
    """Return the bytes for an escape without its backslash. Raises ValueError for a surrogate, or a byte above 255."""
    if escape[0] in "uU":
        return chr(int(escape[1:], 16)).encode()
    if escape[0] in "xX":
        return bytes([int(escape[1:], 16)])
    if escape.isdigit():
        return bytes([int(escape, 8)])
    return escape.encode()
