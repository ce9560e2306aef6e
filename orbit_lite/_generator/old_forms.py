"""Adapt modules from betterproto's plugin to orbit-lite's base classes, as the generator of earlier releases did."""

import re

_BASE = re.compile(r"^(class \w+)\(betterproto\.(Message|ServiceStub)\):$", re.MULTILINE)
#: Matches the loop in a generated stub that forwards replies. That loop does not close the inner generator, so the call
#: would stay open until the garbage collector runs.
_REPLIES = re.compile(
    r"^        async for response in (self\._(?:unary|stream)_stream\(\n(?: {12}.+\n)+ {8}\)):\n {12}yield response$",
    re.MULTILINE,
)
_REPLIES_CLOSED = r"""        responses = \1
        async with aclosing(responses):
            async for response in responses:
                yield response"""


def with_own_bases(source: str) -> str:
    """Rewrite the source of a module from betterproto's generator, so that it uses orbit-lite's base classes.

    These bases of messages and stubs are much faster than betterproto's. The stubs' streaming methods are rewritten
    too, so that closing a stream of replies also ends its gRPC call.
    """
    source, count = _BASE.subn(r"\1(orbit_lite.codec.\2):", source)
    if not count:
        return source
    source, count = _REPLIES.subn(_REPLIES_CLOSED, source)
    if count:
        source = re.sub("^from ", "from contextlib import aclosing\nfrom ", source, count=1, flags=re.MULTILINE)
    # Insert it after the last plain import, where isort would put it.
    *_, last = re.finditer(r"^import .+\n", source, re.MULTILINE)
    return f"{source[: last.end()]}import orbit_lite.codec\n{source[last.end() :]}"
