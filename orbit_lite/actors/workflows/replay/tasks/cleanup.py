"""Finds out whether a suspended task is cleaning up: it waits in `__aexit__`, or in a block that `bytecode` finds."""

from __future__ import annotations

import gc
from contextlib import AsyncExitStack
from types import AsyncGeneratorType, CoroutineType
from typing import Any

from orbit_lite.actors.workflows.replay.tasks.bytecode import Block, cleanup_lines

_EXIT_STACK = AsyncExitStack.__aexit__.__code__
_GENERATOR_CALLS = ("async_generator_asend", "async_generator_athrow")
_WHOLE_FUNCTION = Block(start=0)


def cleanup_blocks(awaited: Any) -> list[tuple[object, Block]]:
    """Return the cleanup blocks inside which a coroutine is suspended, each with the coroutine that runs the block.

    Cleanup is a `finally` block, an `except` block that re-raises, or the exit of an `async with`.
    """
    blocks: list[tuple[object, Block]] = []
    caller = None
    while True:
        if type(awaited) is CoroutineType:
            code = awaited.cr_code
            inner = awaited.cr_await
        elif type(awaited).__name__ in _GENERATOR_CALLS:  # it has no attribute for its generator
            awaited = next(part for part in gc.get_referents(awaited) if type(part) is AsyncGeneratorType)
            code = awaited.ag_code
            inner = awaited.ag_await
        else:
            return blocks
        is_exit = code.co_name == "__aexit__"
        if inner is not None and (is_exit or caller is _EXIT_STACK or cleanup_lines(code)):
            frame: Any = awaited.cr_frame if type(awaited) is CoroutineType else awaited.ag_frame
            # The exit of a TaskGroup waits for ordinary work, and those of contextlib only call others.
            if frame.f_globals.get("__name__", "").partition(".")[0] not in ("asyncio", "contextlib"):
                blocks += [(awaited, block) for block in cleanup_lines(code).get(frame.f_lineno, ())]
                if is_exit:
                    blocks.append((awaited, _WHOLE_FUNCTION))
            if caller is _EXIT_STACK and not is_exit:
                blocks.append((awaited, _WHOLE_FUNCTION))
        caller = code
        awaited = inner
