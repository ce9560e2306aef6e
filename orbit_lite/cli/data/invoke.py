"""The command `invoke`: call a method of an actor, on whichever node it lives."""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.asking import remote
from orbit_lite.cli.keys import WithDashes, actor_of, key_kind_option
from orbit_lite.cli.options import json_option, run, timeout_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.places import endpoint_option, place_of
from orbit_lite.cli.telling import warn
from orbit_lite.errors import ConversionError, ParseError, quote

if TYPE_CHECKING:
    from orbit_lite.model import Json


#: Seconds. After a node has died, its actors start elsewhere when its lease ends, on a busy node after up to 15 s.
_TIMEOUT = 30.0


@click.command(cls=WithDashes, short_help="Call a method of an actor.")
@click.argument("actor_type", metavar="TYPE")
@click.argument("key")
@click.argument("method")
@click.argument("arguments", nargs=-1, metavar="[ARGS]...")
@key_kind_option
@click.option("--string", "as_text", is_flag=True, help="Pass every argument as text, not as JSON.")
@click.option("--stream", "gives_many", is_flag=True, help="Print each value of a streaming method.")
@endpoint_option
@partial(timeout_option, default=_TIMEOUT)
@json_option
def invoke(
    *,
    actor_type: str,
    key: str,
    method: str,
    arguments: tuple[str, ...],
    key_kind: str | None,
    as_text: bool,
    gives_many: bool,
    endpoint: str,
    timeout: float,
    as_json: bool,
) -> None:
    """Call METHOD of the actor TYPE:KEY and print its result as JSON.

    An argument that is valid JSON (12, true, null, '"text"', '{"a": [1]}') is passed as JSON, any other as text. Put --
    before text that begins with a dash. For a type without keys (--key-kind none), KEY is "-".
    """
    from orbit_lite.actors.model.refusals import is_refused_class
    from orbit_lite.node.client.client import OrbitClient

    actor = actor_of(actor_type, key, key_kind, remote(endpoint, timeout))
    parsed: list[Json] = [text if as_text else argument(text) for text in arguments]
    for text, value in zip(arguments, parsed, strict=True):
        if not as_text and value == text and text[:1] in ("{", "[", '"'):
            warn(f"{quote(text)!r} is not JSON, so it is passed as text")

    async def call() -> None:
        place, limit = place_of(endpoint), min(timeout, 3600.0)
        client = OrbitClient((place.url,), cluster_file=place.file, connection_timeout=limit, request_timeout=timeout)
        async with client:
            client._nodes.is_final = is_refused_class
            target = client.actor(actor.addressable_type, actor.key)
            if gives_many:
                async for value in target.stream(method, *parsed, timeout=timeout):
                    print_json(value, indent=None)
                    sys.stdout.flush()  # each value appears as soon as it arrives
            else:
                print_json(await target.invoke(method, *parsed, timeout=timeout), indent=None if as_json else 2)

    run(call())


def argument(text: str) -> Json:
    """Parse a command-line argument as JSON. Return the text itself if it is not valid JSON.

    Raises ParseError if it is nested too deeply to tell.
    """
    from orbit_lite.converters.json_text import load_json

    try:
        return load_json("argument", text)
    except ConversionError as error:
        if isinstance(error.__cause__, RecursionError):
            raise ParseError(f"the argument {quote(text, 20)} is nested too deeply") from None
        return text
