"""Proves from a method's bytecode that it does nothing but run a transaction, so that nobody can notice a repeat.

Such a method assigns only to its own variables and to fields of `self.state`, and catches nothing. It calls only
`self.context.transact`, `self.context.actor`, and what it raises at once. Anything that this module does not recognize
counts as another effect, and so does all bytecode of an unknown Python. The method's caller then gets an abort where
the method would have run again.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any, Final

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.fast import IS_KNOWN_PYTHON
from orbit_lite.actors.values.methods import disassemble

#: The beginnings of the names of instructions that neither call, nor catch, nor assign to anything but a variable.
_HARMLESS: Final = (
    *("BINARY_", "BUILD_", "CALL_INTRINSIC_", "CLEANUP_THROW", "COMPARE_OP", "CONTAINS_OP", "CONVERT_VALUE", "COPY"),
    *("DUP_TOP", "END_SEND", "EXTENDED_ARG", "FORMAT_", "GEN_START", "GET_AWAITABLE", "IS_OP", "JUMP_", "KW_NAMES"),
    *("LIST_EXTEND", "LOAD_", "MAKE_", "NOP", "NOT_TAKEN", "POP_JUMP_", "POP_TOP", "PRECALL", "PUSH_NULL"),
    *("RAISE_VARARGS", "RERAISE", "RESUME", "RETURN_", "ROT_", "SEND", "SET_FUNCTION_ATTRIBUTE", "STORE_DEREF"),
    *("STORE_FAST", "SWAP", "TO_BOOL", "UNARY_", "UNPACK_SEQUENCE", "YIELD_"),
)
_CALLS: Final = ("CALL", "CALL_KW", "CALL_FUNCTION", "CALL_FUNCTION_KW", "CALL_METHOD", "CALL_METHOD_KW")
#: The arguments of BINARY_OP for `+=` and the other in-place operators.
_IN_PLACE: Final = range(13, 26)
#: Whether the lowest bit of LOAD_ATTR's argument says that it loads a method.
_HAS_METHOD_BIT: Final = sys.implementation.name == "cpython" and sys.version_info >= (3, 12)

#: The instructions that matter are written as words, and the method as a text of such words.
_CALL, _UPDATE, _STORE, _OTHER = "<call>", "<update>", "<store>", "<other>"
_WORDS: Final = {"STORE_ATTR": _STORE, "RAISE_VARARGS": "<raise>", "COPY": "<copy>", "DUP_TOP": "<copy>"}
#: Each of these texts accounts for one call. A method is loaded only to be called at once.
_ALLOWED_CALLS: Final = ("<self><.context><transact()>", "<self><.context><actor()>", f"{_CALL}<raise>")
#: These begin `self.state.field += value`, and end `self.state.field = value`.
_OWN_UPDATE: Final = "<self><.state><copy><."
_OWN_STORE: Final = f"<self><.state>{_STORE}"


def only_transacts(function: object) -> bool:
    """Return True if a method provably has no effect besides `self.context.transact`. It may be bound or a partial."""
    while isinstance(function, partial | MethodType):
        function = function.func if isinstance(function, partial) else function.__func__
    return IS_KNOWN_PYTHON and type(function) is FunctionType and _only_transacts(function.__code__)


@lru_cache(1024)
def _only_transacts(code: CodeType) -> bool:
    if not code.co_argcount:
        return False
    text = "".join(_words(code))
    own_updates = text.count(_OWN_UPDATE)
    return (
        _OTHER not in text
        and text.count(_CALL) == sum(map(text.count, _ALLOWED_CALLS))
        and text.count(_UPDATE) == own_updates
        and text.count(_STORE) == own_updates + text.count(_OWN_STORE)
    )


def _words(code: CodeType) -> Iterator[str]:
    for instruction in disassemble(code):
        if instruction.opname != "EXTENDED_ARG":
            yield _word(instruction, code)


def _word(instruction: Any, code: CodeType) -> str:
    name, value, me = instruction.opname, instruction.argval, code.co_varnames[0]
    variables = value if isinstance(value, tuple) else (value,)  # one instruction may use two variables
    if name in ("LOAD_METHOD", "LOOKUP_METHOD"):
        return f"<{value}()>"
    if name == "LOAD_ATTR":
        return f"<{value}()>" if _HAS_METHOD_BIT and instruction.arg & 1 else f"<.{value}>"
    if name.startswith(("STORE_FAST", "STORE_DEREF")) and variables[0] in (me, *code.co_freevars):
        return _OTHER
    if name.startswith(("LOAD_FAST", "LOAD_DEREF", "STORE_FAST_LOAD_FAST")) and variables[-1] == me:
        return "<self>"
    if name.startswith("INPLACE_") or (name == "BINARY_OP" and value in _IN_PLACE):
        return _UPDATE
    return _CALL if name in _CALLS else _WORDS.get(name) or ("<>" if name.startswith(_HARMLESS) else _OTHER)
