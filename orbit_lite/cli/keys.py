"""Reads actors' keys from a command line, where the number 7 and the text "7" look the same."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite.cli.options import run
from orbit_lite.errors import OrbitError, Status, quote

if TYPE_CHECKING:
    from orbit_lite.model import AddressableReference
    from orbit_lite.node.services.remote import Remote

_Function = TypeVar("_Function", bound=Callable[..., Any])

#: The values of `KeyKind`, which is slow to import.
_KINDS = ("string", "int32", "int64", "none")
#: An integer as commands print it. So 007 can only be a text.
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")
#: Arguments that click would read as options: -5, and -hello as -h, which shows the help and calls nothing.
_NO_OPTION = re.compile("-[0-9]|-h.")


class WithDashes(click.Command):
    """A click command that accepts arguments such as -5, which click would take for options.

    It passes its arguments to click behind `--`.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        declared = [option for option in self.params if isinstance(option, click.Option)]
        with_value = {name for option in declared if not option.is_flag for name in option.opts}
        options: list[str] = []
        arguments: list[str] = []
        words = iter(args)
        for word in words:
            if word == "--":
                arguments += words
            elif word in with_value:
                value = next(words, None)
                if value is None:
                    return super().parse_args(ctx, [word])  # which reports that
                options += [word, value]
            elif word.startswith("-") and word != "-" and not _NO_OPTION.match(word):
                options.append(word)
            else:
                arguments.append(word)
        try:
            return super().parse_args(ctx, [*options, "--", *arguments] if arguments else options)
        except click.NoSuchOption as error:
            message = f"{error.message} Put -- before text that begins with a dash."
            raise click.NoSuchOption(error.option_name, message, error.possibilities, error.ctx) from error


def key_kind_option(function: _Function) -> _Function:
    """Decorate a command with the option --key-kind, which tells `actor_of` how to parse an actor's key."""
    text = "Type of KEY. A whole number or - needs it, unless the actor's class declares `key=`."
    return click.option("--key-kind", type=click.Choice(_KINDS), help=text)(function)


def actor_of(actor_type: str, key: str, key_kind: str | None, node: Remote | None) -> AddressableReference:
    """Build an actor reference from the command-line arguments TYPE and KEY, as `actors_of` does."""
    return actors_of(actor_type, [key], key_kind, node)[0]


def actors_of(
    actor_type: str, keys: Iterable[str], key_kind: str | None, node: Remote | None
) -> list[AddressableReference]:
    """Build actor references from a TYPE and its KEYs. For a type without keys, KEY is "-".

    Args:
        key_kind: the value of --key-kind.
        node: is asked for the type's kind of key if a key could be of two kinds. None if the command has no node.

    Raises:
        click.UsageError: a key could be of two kinds, and neither `key_kind` nor the type says which.
    """
    from orbit_lite.model import AddressableReference, Key, KeyKind

    if ":" in actor_type:
        raise click.UsageError(f"{actor_type!r} is no type: write TYPE and KEY apart")

    @cache
    def declared() -> str:
        return "" if node is None else run(_declared_kind(node, actor_type))

    actors = []
    for key in keys:
        name = key_kind or ("string" if _is_only_text(key) else declared())
        if not name:
            raise click.UsageError(_which_kind(actor_type, key))
        kind = KeyKind[name.upper()]
        parsed = Key.of(None) if kind is KeyKind.NONE and key == "-" else Key.parse(key, kind)
        actors.append(AddressableReference(actor_type, parsed))
    return actors


def _is_only_text(key: str) -> bool:
    is_integer = _INTEGER.fullmatch(key) is not None and -(2**63) <= int(key) < 2**63
    return not is_integer and key != "-"


def _which_kind(actor_type: str, key: str) -> str:
    meaning, kind = ("no key", "none") if key == "-" else (f"the number {key}", "int64")
    return (
        f'{quote(actor_type)} {key} could mean {meaning} or the text "{key}", which are different actors: add '
        f"--key-kind {kind} or --key-kind string. If all keys of the type have one kind, you can declare it instead, "
        f"as in @actor(…, key=KeyKind.{kind.upper()}) with KeyKind from orbit_lite.model"
    )


async def _declared_kind(node: Remote, actor_type: str) -> str:
    """Return the kind of key that a type declares, or "" if the node knows of none. Raises OrbitError."""
    from orbit_proto.orbit import lite

    try:
        async with node.connect() as channel:
            answer = await lite.NodeAdminStub(channel).get_key_kind(lite.GetKeyKindRequest(actor_type))
    except OrbitError as error:
        if error.code in (Status.UNIMPLEMENTED, Status.PERMISSION_DENIED):  # the node lacks that method
            return ""
        raise
    return answer.kind if answer.kind in _KINDS else ""
