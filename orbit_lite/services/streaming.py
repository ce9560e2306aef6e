"""Closes the generators of streaming methods when their calls end early; betterproto's service bases do not."""

from __future__ import annotations

from orbit_lite.codec.generated import ServiceBase


class ClosingService(ServiceBase):
    """A base for services whose streaming methods hold resources. It closes a method's generator however the call ends.

    Without this class, betterproto abandons the generator when sending fails or is cancelled. The generator's `finally`
    then runs only when the garbage collector finds it, which can be much later on PyPy.

    If betterproto's compiler has generated the service's base class, list this class before that base. Base classes
    from `orbit-lite generate` close the generators by themselves.
    """
