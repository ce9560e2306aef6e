"""Finds the cleanup in which a task waits: code that would also have run, had the task been cancelled before it."""

from __future__ import annotations

import gc
from contextlib import AsyncExitStack
from types import AsyncGeneratorType, CoroutineType
from typing import Any

from orbit_lite._actors.workflows.bytecode import cleanup_lines

_EXIT_STACK = AsyncExitStack.__aexit__.__code__
_GENERATOR_CALLS = ("async_generator_asend", "async_generator_athrow")


def cleanup_blocks(awaited: Any) -> list[tuple[object, int]]:
    """Return a key for each such block around the place at which a coroutine waits."""
    blocks: list[tuple[object, int]] = []
    caller = None
    while True:
        if type(awaited) is CoroutineType:
            code, inner = awaited.cr_code, awaited.cr_await
        elif type(awaited).__name__ in _GENERATOR_CALLS:  # it has no attribute for its generator
            awaited = next(one for one in gc.get_referents(awaited) if type(one) is AsyncGeneratorType)
            code, inner = awaited.ag_code, awaited.ag_await
        else:
            return blocks
        is_exit = code.co_name == "__aexit__"
        if inner is not None and (is_exit or caller is _EXIT_STACK or cleanup_lines(code)):
            frame: Any = awaited.cr_frame if type(awaited) is CoroutineType else awaited.ag_frame
            # The exit of a TaskGroup waits for ordinary work, and those of contextlib only call others.
            if frame.f_globals.get("__name__", "").partition(".")[0] not in ("asyncio", "contextlib"):
                blocks += [(awaited, id) for id in (*cleanup_lines(code).get(frame.f_lineno, ()), *[0] * is_exit)]
            if caller is _EXIT_STACK and not is_exit:
                blocks.append((awaited, 0))
        caller, awaited = code, inner
