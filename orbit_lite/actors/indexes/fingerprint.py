"""Hashes upgrade functions with all that they use, so that a node can tell that its upgrades have not changed.

A fingerprint only saves a check of index keys: where there is no fingerprint, the check runs. So a starting node skips
the check only if the upgrade functions and the build of Python are unchanged, and the functions use nothing but plain
data, arithmetic and `Decimal`.
"""

from __future__ import annotations

import builtins
import hashlib
import opcode
import sys
from collections import ChainMap
from types import CodeType, FunctionType
from typing import Any

from orbit_lite._base.fast import IS_KNOWN_PYTHON
from orbit_lite.actors.values.defaults import COMPUTING, LITERALS, names_in


def fingerprint(*things: object) -> bytes | None:
    """Return a hash of plain data and of functions, which changes whenever their behaviour may have changed.

    The hash of a function covers its bytecode and all values that it refers to. Return None if a function refers to
    something that cannot be hashed in this way, such as a clock. Also return None on a version of Python whose bytecode
    this module does not know.
    """
    try:
        return hashlib.sha256(f"{sys.version}{_text(things)}".encode()).digest()[:12] if IS_KNOWN_PYTHON else None
    except (ValueError, RecursionError):
        return None


def _text(thing: Any) -> str:
    cls = type(thing)
    if cls in (*LITERALS, slice) or any(thing is known for known in COMPUTING):
        return repr(thing)
    if cls in (tuple, list, dict, frozenset, set):
        parts = [*map(_text, thing.items() if cls is dict else thing)]
        return f"{cls.__name__}({','.join(sorted(parts) if cls in (frozenset, set) else parts)})"
    if cls is CodeType and opcode.opmap["IMPORT_NAME"] not in thing.co_code[::2]:
        names = thing.co_names, thing.co_varnames
        return _text((thing.co_code, thing.co_consts, names, getattr(thing, "co_exceptiontable", None)))
    if cls is not FunctionType:
        raise ValueError(cls)
    scope, cells = ChainMap(thing.__globals__, vars(builtins)), [cell.cell_contents for cell in thing.__closure__ or ()]
    used = [scope.get(name) for name in names_in(thing.__code__)]
    return _text((thing.__code__, used, cells, thing.__defaults__, thing.__kwdefaults__, vars(thing)))
