"""Reads the bytecode of a workflow, with the same result on every Python. Its source may be missing, or newer."""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterator
from functools import lru_cache
from itertools import takewhile
from types import CodeType, SimpleNamespace
from typing import Any

_JUMPS = {dis.opname[operation] for operation in (*dis.hasjabs, *dis.hasjrel)} - {"END_ASYNC_FOR"}
#: Begin the names of the instructions that the next one never follows.
_ENDS = ("RETURN_VALUE", "RETURN_CONST", "RERAISE", "RAISE_VARARGS", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_ABSOLUTE")


def instructions(code: CodeType) -> Iterator[Any]:
    """Like `dis.get_instructions`, which on PyPy misreads names, and raises for closures."""
    if sys.implementation.name != "pypy":
        yield from dis.get_instructions(code)
        return
    tables: dict[str, Any] = dict.fromkeys(("GLOBAL", "ATTR", "METHOD"), code.co_names)
    tables.update(CONST=code.co_consts, FAST=code.co_varnames, DEREF=code.co_cellvars + code.co_freevars)
    high = 0
    for offset, positions in zip(range(0, len(code.co_code), 2), code.co_positions(), strict=False):
        name, argument = dis.opname[operation := code.co_code[offset]], high | code.co_code[offset + 1]
        high = argument << 8 if name == "EXTENDED_ARG" else 0
        table = tables.get(name.removeprefix("LOAD_").removeprefix("STORE_"), ())
        value = table[argument] if argument < len(table) else 2 * argument + (offset + 2) * (operation in dis.hasjrel)
        yield SimpleNamespace(opname=name, argval=value, offset=offset, positions=positions)


@lru_cache(1024)
def cleanup_lines(code: CodeType) -> dict[int, set[int]]:
    """Return the lines that await in a `finally`, or in an `except` that takes a cancellation, with ids of the blocks.

    It follows all paths, with a stack of the handlers that run. The id of one that is no such block is negative.
    """
    listed = [*instructions(code)]
    index_of = {one.offset: index for index, one in enumerate(listed)}
    entries = getattr(dis.Bytecode(code), "exception_entries", ())
    targets = {offset: index_of[one.target] for one in entries for offset in range(one.start, one.end, 2)}
    lines: dict[int, set[int]] = {}
    stacks: dict[int, tuple[int, ...]] = {0: ()}
    for index in (reached := [0]):
        one = listed[index]
        paths = [*_paths(listed, index, stacks[index], index_of[one.argval] if one.opname in _JUMPS else None)]
        if one.offset in targets and one.opname != "COPY":  # that may belong to the handler that it ends
            paths.append((targets[one.offset], paths[0][1] if paths else stacks[index]))
        if one.opname.startswith("YIELD") and (blocks := {id for id in stacks[index] if id > 0}):
            lines.setdefault(one.positions[0], set()).update(blocks)
        for following, stack in paths:
            if following not in stacks and following < len(listed):
                stacks[following] = stack
                reached.append(following)
    return lines


def _paths(
    listed: list[Any], index: int, stack: tuple[int, ...], jump: int | None
) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield the instructions that can follow one, each with its stack of handlers."""
    name = listed[index].opname
    if name == "PUSH_EXC_INFO":
        stack += (index,)
    elif name == "POP_EXCEPT":
        stack = stack[:-1]
    elif name == "WITH_EXCEPT_START" or name.endswith(("_EXC_MATCH", "_EG_MATCH")):
        clause = takewhile(lambda one: one.opname.startswith(("LOAD", "BUILD", "EXTENDED")), listed[index - 1 :: -1])
        is_taken = any(one.argval in ("BaseException", "CancelledError") for one in clause)
        stack = (*stack[:-1], index if is_taken else -index)
    if not name.startswith(_ENDS):
        yield index + 1, stack
    if jump is None:
        return
    test = next((listed[at].opname for at in reversed(range(index)) if listed[at].opname != "EXTENDED_ARG"), "")
    if name == "JUMP_IF_NOT_EXC_MATCH" or test == "CHECK_EXC_MATCH":  # the next clause may be a bare one
        stack = (*stack[:-1], jump)
    elif name.startswith("SETUP") and listed[jump].opname not in ("END_ASYNC_FOR", "LIST_APPEND"):  # on PyPy
        stack += (jump,)
    yield jump, stack
