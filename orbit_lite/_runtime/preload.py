"""Imports the modules that Python itself would import at their first use, which may come after a chroot."""

from contextlib import suppress
from importlib import import_module
from typing import Final

_MODULES: Final = (
    "_ast_unparse",  # for `ast.unparse`, since Python 3.14
    "_colorize",  # for every traceback, since Python 3.15
    "concurrent.futures.thread",  # for asyncio's executor
    "encodings.ascii",
    "encodings.idna",  # for host names, in sockets and in TLS
    "encodings.latin_1",
    "encodings.unicode_escape",
    "encodings.utf_16",
    "encodings.utf_32",
)


def preload_standard_library() -> None:
    for name in _MODULES:
        with suppress(ImportError):  # another version of Python, or a restricted host
            import_module(name)
