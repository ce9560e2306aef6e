"""Finds the `finally` and `except` blocks of a function in its bytecode. Its source may be missing, or newer.

A cancellation that has waited for a step must spare the cleanup after that step, and stop all other work. Nothing that
happens at run time tells the two apart. Let the cancellation come during `reserve`, which then returns:

    try:                                    try:
        seat = await reserve()                  seat = await reserve()
    finally:                                    await send(seat)
        if seat:                            finally:
            await send(seat)                    pass

Both ask for the same step next, and neither handles an exception. Only the left one may run it. Raising the
cancellation in `reserve` would hide a seat that is taken. A trial replay that does so sees no `send` on either side.

So this module reads the structure of the code. A block is cleanup if it lets an exception pass: a `finally` block, or
an `except` block whose every branch ends in `raise`. What a clause catches plays no part, except in the replay of a
cancellation that release 0.3.0 has saved.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType
from typing import Any, NamedTuple

from orbit_lite._values.methods import disassemble

#: From Python 3.14 on, END_ASYNC_FOR has a target, but never jumps to it.
_JUMPS = {dis.opname[operation] for operation in (*dis.hasjabs, *dis.hasjrel)} - {"END_ASYNC_FOR"}
#: The prefixes of the instructions that never go on to the next one.
_ENDS = ("RETURN_VALUE", "RETURN_CONST", "RERAISE", "RAISE_VARARGS", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_ABSOLUTE")
#: The instructions that test an exception against a clause.
_MATCHES = ("CHECK_EXC_MATCH", "CHECK_EG_MATCH", "JUMP_IF_NOT_EXC_MATCH")


class Block(NamedTuple):
    """Code that handles an exception.

    Attributes:
        start: the index of an instruction, which tells the block from the others in its function.
        is_cleanup: a late cancellation lets it finish.
        was_cleanup: the same in release 0.3.0.
    """

    start: int
    is_cleanup: bool = True
    was_cleanup: bool = True


#: The blocks around an instruction, the outermost first.
_Stack = tuple[Block, ...]


@lru_cache(1024)
def cleanup_lines(code: CodeType) -> dict[int, set[Block]]:
    """Return the blocks of cleanup around each line that awaits in one.

    A `finally` block is compiled once for exceptions, and again for each other way into it. Only the first copy can be
    recognized, but all have the same lines.
    """
    flow = _ControlFlow(code)
    lines: dict[int, set[Block]] = {}
    for index, stack in flow.stacks().items():
        instruction = flow.instructions[index]
        blocks = {block for block in stack if block.is_cleanup or block.was_cleanup}
        if blocks and instruction.opname.startswith("YIELD"):
            lines.setdefault(instruction.positions[0], set()).update(blocks)
    return lines


class _ControlFlow:
    """The paths through a function. An instruction is known by its index.

    CPython finds a handler in a table, and begins it with PUSH_EXC_INFO. PyPy names it in a SETUP instruction.
    """

    def __init__(self, code: CodeType) -> None:
        self.instructions: list[Any] = []
        index_at: dict[int, int] = {}
        for instruction in disassemble(code):
            index_at[instruction.offset] = len(self.instructions)
            if instruction.opname != "EXTENDED_ARG":  # it is only a prefix of the next instruction
                self.instructions.append(instruction)
        self._operations: list[str] = [instruction.opname for instruction in self.instructions]
        self._jumps: dict[int, int] = {}
        self._handlers: dict[int, int] = {}
        for index, instruction in enumerate(self.instructions):
            if instruction.opname in _JUMPS:
                targets = self._handlers if instruction.opname.startswith("SETUP") else self._jumps
                targets[index] = index_at[instruction.argval]
        for entry in getattr(dis.Bytecode(code), "exception_entries", ()):
            for offset in range(entry.start, entry.end, 2):
                # The COPY that ends a block has the handler of the code around that block.
                if offset in index_at and self._operations[index_at[offset]] != "COPY":
                    self._handlers[index_at[offset]] = index_at[entry.target]

    def stacks(self) -> dict[int, _Stack]:
        """Return the blocks around each instruction that can be reached."""
        stacks: dict[int, _Stack] = {0: ()}
        reached = [0]
        for index in reached:
            for successor, stack in self._successors(index, stacks[index]):
                if successor not in stacks and successor < len(self.instructions):
                    stacks[successor] = stack
                    reached.append(successor)
        return stacks

    def _successors(self, index: int, stack: _Stack) -> Iterator[tuple[int, _Stack]]:
        """Yield the instructions that can follow one, each with the blocks around it."""
        operation = self._operations[index]
        if operation == "PUSH_EXC_INFO":
            stack = (*stack, self._block_at(index + 1))
        elif operation == "POP_EXCEPT":
            stack = stack[:-1]
        elif operation == "WITH_EXCEPT_START":
            stack = (*stack[:-1], Block(index, is_cleanup=False, was_cleanup=False))
        elif operation in _MATCHES:
            stack = (*stack[:-1], self._block_of_clause(index))

        if not operation.startswith(_ENDS):
            yield index + 1, stack
        if index in self._jumps:
            target = self._jumps[index]
            yield target, (*stack[:-1], self._block_at(target)) if self._skips_clause(index) else stack
        if index in self._handlers:
            target = self._handlers[index]
            # `async for` and `except*` have handlers of their own, which are no blocks.
            if operation.startswith("SETUP") and self._operations[target] not in ("END_ASYNC_FOR", "LIST_APPEND"):
                stack = (*stack, self._block_at(target))
            yield target, stack

    def _skips_clause(self, jump: int) -> bool:
        """Return whether a jump leads from an `except` clause that does not match to the next one."""
        return self._operations[jump] == "JUMP_IF_NOT_EXC_MATCH" or self._operations[jump - 1] == "CHECK_EXC_MATCH"

    def _block_at(self, start: int) -> Block:
        """Return a bare `except` block, which first drops the exception, or else a `finally` block."""
        is_bare_except = self._operations[start] == "POP_TOP"
        return Block(start, is_cleanup=not is_bare_except or self._ends_in_raise(start))

    def _block_of_clause(self, match: int) -> Block:
        """Return the block that runs if the exception matches."""
        jump = next(index for index in range(match, len(self.instructions)) if index in self._jumps)
        return Block(match, is_cleanup=self._ends_in_raise(jump + 1), was_cleanup=self._names_cancellation(match))

    def _ends_in_raise(self, start: int) -> bool:
        """Return whether each branch of an `except` block ends in `raise`, provided that nothing else in it fails."""
        reached: set[int] = set()
        pending = [start]
        while pending:
            index = pending.pop()
            if index in reached:
                continue
            reached.add(index)
            if self._operations[index] == "POP_EXCEPT":
                return False
            if not self._operations[index].startswith(_ENDS):
                pending.append(index + 1)
            if index in self._jumps:
                pending.append(self._jumps[index])
            if index in self._handlers and self._operations[self._handlers[index]] == "END_ASYNC_FOR":
                pending.append(self._handlers[index])
        return any(self._operations[index] == "RAISE_VARARGS" for index in reached)

    def _names_cancellation(self, match: int) -> bool:
        """Return whether release 0.3.0 has taken a clause for cleanup. Its runs must replay as they ran."""
        for index in reversed(range(match)):
            instruction = self.instructions[index]
            if not instruction.opname.startswith(("LOAD", "BUILD")):
                break
            if instruction.argval in ("BaseException", "CancelledError"):
                return True
        return False
