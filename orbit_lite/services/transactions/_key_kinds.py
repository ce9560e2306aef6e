"""The kinds of the keys in a transaction message, which travel beside it as metadata.

Orbit-RS's messages carry keys as text, in which 7 and "7" look the same. The metadata has one byte for each actor that
a request names, the number of its `KeyKind`: first for the targets, then for the actors inside the message. It is
compressed with zlib, so that the largest broadcast stays below any peer's limit for headers. Other peers ignore it.

A receiver takes the kind that the actor's type declares, else the sender's, else it reads the key as a string.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable, Sequence
from dataclasses import replace

from orbit_lite.errors import ConversionError, ParseError, quote
from orbit_lite.model import Acknowledge, AddressableReference, Key, KeyKind, Prepare, TransactionMessage, Vote
from orbit_lite.model.identifiers import is_ambiguous
from orbit_lite.rpc import current_metadata

log = logging.getLogger("orbit_lite.services")

KINDS_METADATA = "orbit-key-kinds-bin"
#: The most types to warn of, since peers choose their names.
_MOST_WARNINGS = 1_000


def kinds_metadata(targets: Sequence[AddressableReference], message: TransactionMessage) -> dict[str, bytes]:
    """Return the metadata for a request with these targets and this message."""
    kinds = bytes(actor.key.kind.value for actor in (*targets, *_actors_in(message)))
    return {KINDS_METADATA: zlib.compress(kinds)}


class KindReader:
    """Gives the keys in received requests their kinds. declared: returns the kind that a type declares, or None."""

    def __init__(self, declared: Callable[[str], KeyKind | None]) -> None:
        self._declared = declared
        self._warned: set[str] = set()

    def assumed(self, addressable_type: str) -> KeyKind:
        """Return the kind with which the converters read a key."""
        return self._declared(addressable_type) or KeyKind.STRING

    def restore(
        self, targets: Sequence[AddressableReference], message: TransactionMessage
    ) -> tuple[Sequence[AddressableReference], TransactionMessage]:
        """Return the current request's targets and message with the sender's kinds. Raises ConversionError."""
        packed = current_metadata().get(KINDS_METADATA)
        if not isinstance(packed, bytes):
            for target in targets:
                self._warn_if_ambiguous(target)
            return targets, message
        actors = [*targets, *_actors_in(message)]
        try:
            kinds = zlib.decompressobj().decompress(packed, len(actors) + 1)
            actors = [self._with_kind(actor, KeyKind(kind)) for actor, kind in zip(actors, kinds, strict=True)]
        except (zlib.error, ValueError, ParseError) as error:
            raise ConversionError(KINDS_METADATA, "does not fit the keys in the request") from error
        return actors[: len(targets)], _with_actors(message, actors[len(targets) :])

    def _with_kind(self, actor: AddressableReference, kind: KeyKind) -> AddressableReference:
        if self._declared(actor.addressable_type) is not None:
            return actor
        return AddressableReference(actor.addressable_type, Key.parse(str(actor.key), kind))

    def _warn_if_ambiguous(self, actor: AddressableReference) -> None:
        if self._declared(actor.addressable_type) is not None or not is_ambiguous(actor.key):
            return
        name = quote(actor.addressable_type)
        if name not in self._warned and len(self._warned) < _MOST_WARNINGS:
            self._warned.add(name)
            log.warning(
                "a transaction message does not say which kind of key %s has, so it goes to the string key %r. "
                "Declare the kind, as in @actor(%r, key=KeyKind.INT64)",
                name,
                str(actor.key),
                name,
            )


def _actors_in(message: TransactionMessage) -> list[AddressableReference]:
    if isinstance(message, Prepare):
        return [operation.target_actor for operation in message.operations]
    return [message.participant] if isinstance(message, Vote | Acknowledge) else []


def _with_actors(message: TransactionMessage, actors: Sequence[AddressableReference]) -> TransactionMessage:
    if isinstance(message, Prepare):
        pairs = zip(message.operations, actors, strict=True)
        return replace(message, operations=tuple(replace(operation, target_actor=actor) for operation, actor in pairs))
    return replace(message, participant=actors[0]) if isinstance(message, Vote | Acknowledge) else message
