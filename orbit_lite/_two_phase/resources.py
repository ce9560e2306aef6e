"""Calls to resources, and their errors."""

from __future__ import annotations

import asyncio
import builtins
import logging
from collections.abc import Awaitable

from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.model import AddressableReference

__all__ = ["attempt"]

_log = logging.getLogger("orbit_lite.transactions")


async def attempt(work: Awaitable[None], participant: AddressableReference, timeout: float | None = None) -> None:
    """Await a call to a resource. timeout: seconds; None: no limit. Raises OrbitError for any error."""
    try:
        async with asyncio.timeout(timeout):
            await work
    except OrbitError:
        raise
    except builtins.TimeoutError as error:
        raise InvocationFailed(f"{participant} was not ready in time") from error
    except Exception as error:
        _log.exception("%s failed in a transaction", participant)
        raise InvocationFailed(f"{participant} raised {type(error).__name__}") from error
