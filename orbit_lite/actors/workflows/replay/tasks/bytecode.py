"""Finds the `finally` and `except` blocks of a function, so that a late cancellation can let them finish.

It reads bytecode, since the source may be missing, or newer than the running code.

A cancellation that has waited for a step must spare the cleanup after that step, and stop all other work. Nothing that
happens at run time tells the two apart. Suppose the cancellation comes during `reserve`, which then returns:

    try:                                    try:
        seat = await reserve()                  seat = await reserve()
    finally:                                    await send(seat)
        if seat:                            finally:
            await send(seat)                    pass

Both programs ask for the same step next, and neither handles an exception. Only the left program may run that step.
Raising the cancellation in `reserve` would hide that a seat is taken. A trial replay that does so sees no `send` in
either program.

So this module reads the structure of the code. A block is *cleanup* if it lets an exception propagate: a `finally`
block, or an `except` block whose every branch ends in `raise`. The classes that a clause catches do not matter, except
in the replay of a cancellation that release 0.3.0 has saved.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator
from types import CodeType
from typing import Any, NamedTuple

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.methods import disassemble

#: From Python 3.14 on, END_ASYNC_FOR has a target, but never jumps to it.
_JUMPS = {dis.opname[operation] for operation in (*dis.hasjabs, *dis.hasjrel)} - {"END_ASYNC_FOR"}
#: The prefixes of the instructions that never go on to the next one.
_ENDS = ("RETURN_VALUE", "RETURN_CONST", "RERAISE", "RAISE_VARARGS", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_ABSOLUTE")
#: The instructions that test an exception against a clause.
_MATCHES = ("CHECK_EXC_MATCH", "CHECK_EG_MATCH", "JUMP_IF_NOT_EXC_MATCH")


class Block(NamedTuple):
    """An `except` or `finally` block in a function's bytecode.

    Attributes:
        start: the index of an instruction, which identifies the block within its function.
        is_cleanup: whether the block is a `finally`, or an `except` that always re-raises. If a task enters such a
            block while its cancellation is already on the way, the cancellation waits until the block has finished.
        was_cleanup: whether release 0.3.0 counted the block as cleanup. This value is used instead of `is_cleanup` to
            replay a cancellation which that release has saved.
    """

    start: int
    is_cleanup: bool = True
    was_cleanup: bool = True


#: The blocks around an instruction, the outermost first.
_Stack = tuple[Block, ...]


@lru_cache(1024)
def cleanup_lines(code: CodeType) -> dict[int, set[Block]]:
    """Map each line that awaits inside cleanup (`finally`, or `except` that re-raises) to the cleanup blocks around it.

    A `finally` block is compiled once for exceptions, and again for each other way into it. Only the first copy can be
    recognized, but all copies have the same line numbers.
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
    """The control flow graph of a function's bytecode. Instructions are identified by their index.

    CPython and PyPy 8 find an exception handler in a table, and begin it with PUSH_EXC_INFO. PyPy 7.3 names the handler
    in a SETUP instruction.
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
        for index, handler in self._handlers.items():
            if self._operations[index] == "GET_ANEXT" and self._operations[handler] == "PUSH_EXC_INFO":
                self._read_as_end_of_loop(handler)

    def _read_as_end_of_loop(self, start: int) -> None:
        """Replace the `except StopAsyncIteration` with which PyPy 8 ends an `async for` by what other Pythons have."""
        for index in range(start, self._operations.index("POP_EXCEPT", start) + 1):
            self._operations[index] = "END_ASYNC_FOR" if index == start else "NOP"
            self._jumps.pop(index, None)

    def stacks(self) -> dict[int, _Stack]:
        """Return the `except` and `finally` blocks around each reachable instruction, by the instruction's index."""
        stacks: dict[int, _Stack] = {0: ()}
        reached = [0]
        for index in reached:
            for successor, stack in self._successors(index, stacks[index]):
                if successor not in stacks and successor < len(self.instructions):
                    stacks[successor] = stack
                    reached.append(successor)
        return stacks

    def _successors(self, index: int, stack: _Stack) -> Iterator[tuple[int, _Stack]]:
        """Yield the index of each instruction that can run right after the instruction at `index`.

        Each index is paired with the stack of `except` and `finally` blocks that enclose that next instruction.
        """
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
        """Return whether a jump leads from an `except` clause that does not match to the next clause."""
        return self._operations[jump] == "JUMP_IF_NOT_EXC_MATCH" or self._operations[jump - 1] == "CHECK_EXC_MATCH"

    def _block_at(self, start: int) -> Block:
        """Return the `Block` for a `finally` or a bare `except:` whose code begins at the instruction `start`.

        Neither tests the exception's class. They are told apart by their first instruction: only a bare `except:` pops
        the exception from the stack.
        """
        is_bare_except = self._operations[start] == "POP_TOP"
        return Block(start, is_cleanup=not is_bare_except or self._ends_in_raise(start))

    def _block_of_clause(self, match: int) -> Block:
        """Return the block of the `except` clause that tests the exception at the instruction `match`."""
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
        """Return whether an `except` clause names BaseException or CancelledError.

        Release 0.3.0 has treated such a clause as cleanup, and its runs must replay as they ran.
        """
        for index in reversed(range(match)):
            instruction = self.instructions[index]
            if not instruction.opname.startswith(("LOAD", "BUILD")):
                break
            if instruction.argval in ("BaseException", "CancelledError"):
                return True
        return False
