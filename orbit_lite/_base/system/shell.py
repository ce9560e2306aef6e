"""The user's shell: commands to paste into it, its wildcards and its pipes. On Windows, it is cmd.exe.

The forms for cmd.exe also fit PowerShell, unless a word has one of % " $ and `.
"""

from __future__ import annotations

import errno
import glob
import os
import re
import shlex
import sys
from collections.abc import Iterable

from orbit_lite._base.system import IS_WINDOWS

#: Words that need no quotes in cmd.exe, PowerShell and Git Bash.
_PLAIN = re.compile(r"[\w./:=+-][\w./:=+@-]*", re.ASCII)


def shell_word(value: object) -> str:
    """Quote a value's text so that this system's shell treats it as one argument."""
    return cmd_word(str(value)) if IS_WINDOWS else shlex.quote(str(value))


def shell_line(words: Iterable[object]) -> str:
    """Join words into a command line, quoting each for this system's shell."""
    return " ".join(map(shell_word, words))


def cmd_word(word: str) -> str:
    """Quote a command-line argument for cmd.exe. The argument must not contain line breaks.

    The quoting also suits the started program's C library, which splits the command line into arguments.
    """
    if _PLAIN.fullmatch(word):
        return word
    # cmd.exe expands %NAME% also within quotes. In %"NAME"%, the quotes belong to the name, which no variable has.
    return "%".join(_in_quotes(part) if part else "" for part in word.split("%")) or '""'


def _in_quotes(text: str) -> str:
    doubled = re.sub(r'(\\+)(?="|\Z)', r"\1\1", text)  # backslashes escape only before a quote
    return '"' + doubled.replace('"', '""') + '"'  # after \" cmd.exe would take the rest for unquoted


def drop_unread_output() -> bool:
    """Detect a broken stdout pipe on Windows. If it is broken, redirect stdout to the null device and return True.

    Windows reports a write to a broken pipe as EINVAL. Other systems raise BrokenPipeError, which click handles
    itself, so there this function returns False.
    """
    try:
        sys.stdout.flush()
    except OSError as error:
        if IS_WINDOWS and error.errno == errno.EINVAL:
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), sys.stdout.fileno())
            return True
    return False


def expand_wildcards(words: Iterable[str]) -> list[str]:
    """Expand * and ? in file arguments on Windows, whose shells do not. Elsewhere, return the words unchanged.

    click can do that too, but only for all arguments, and with variables. It would change keys and JSON such as `$id`.
    """
    names: list[str] = []
    for word in words:
        is_pattern = IS_WINDOWS and ("*" in word or "?" in word)
        matches = glob.glob(word.replace("[", "[[]"), recursive=True) if is_pattern else []
        names += sorted(matches) or [word]
    return names
