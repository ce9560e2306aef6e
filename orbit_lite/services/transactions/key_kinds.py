"""The kinds of the keys in a transaction message, which travel beside it as metadata.

Orbit-RS's messages carry keys as text, in which 7 and "7" look the same. The metadata has two bits for each actor that
a request names, from the low end of each byte: first for the targets, then for the actors inside the message. The last
kind also holds for all further actors. So the largest broadcast stays below any peer's limit for headers. Other peers
ignore the metadata.

A receiver takes the kind that the actor's type declares, else the sender's, else it reads the key as a string.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import replace

from orbit_lite.errors import ConversionError, ParseError, quote
from orbit_lite.model import Acknowledge, AddressableReference, Key, KeyKind, Prepare, TransactionMessage, Vote
from orbit_lite.model.identifiers import is_ambiguous
from orbit_lite.rpc import current_metadata

log = logging.getLogger("orbit_lite.services")

KINDS_METADATA = "orbit-key-kinds-bin"
#: The kinds by their two bits, and the places of those bits in a byte.
_KINDS = (KeyKind.STRING, KeyKind.INT32, KeyKind.INT64, KeyKind.NONE)
_SHIFTS = (0, 2, 4, 6)
#: The most types to warn of, since peers choose their names.
_MOST_WARNINGS = 1_000


def kinds_metadata(targets: Sequence[AddressableReference], message: TransactionMessage) -> dict[str, bytes]:
    """Return gRPC metadata that lists the key kind (string, integer, ...) of each actor that a request names.

    The request itself carries keys only as text. It names the `targets`, and the actors within `message`.
    """
    return {KINDS_METADATA: _pack([actor.key.kind for actor in (*targets, *_actors_in(message))])}


def _pack(kinds: Sequence[KeyKind]) -> bytes:
    codes = [_KINDS.index(kind) for kind in kinds]
    while len(codes) > 1 and codes[-1] == codes[-2]:
        codes.pop()
    while len(codes) % len(_SHIFTS):
        codes.append(codes[-1])
    starts = range(0, len(codes), len(_SHIFTS))
    return bytes(sum(codes[start + place] << shift for place, shift in enumerate(_SHIFTS)) for start in starts)


def _unpack(packed: bytes, count: int) -> list[KeyKind]:
    """Decode the key kinds (string, integer, ...) of `count` actors from the gRPC metadata value `packed`.

    An empty value gives an empty list. Raises ValueError if `packed` has more bytes than `count` kinds need.
    """
    if (len(packed) - 1) * len(_SHIFTS) >= count:
        raise ValueError("more kinds than actors")
    kinds = [_KINDS[byte >> shift & 0b11] for byte in packed for shift in _SHIFTS]
    return kinds[:count] + kinds[-1:] * (count - len(kinds))


class KindReader:
    """Converts the actor keys in received requests from text back to their original kinds (string, integer, ...).

    Args:
        declared: takes the name of an actor type. Returns the kind of key that the type declares, or None.
    """

    def __init__(self, declared: Callable[[str], KeyKind | None]) -> None:
        self._declared = declared
        self._warned: set[str] = set()

    def assumed(self, addressable_type: str) -> KeyKind:
        """Return the kind (string, integer, ...) to assume for an actor type's keys before the metadata is read.

        That is the kind that the type declares, or string if it declares none.
        """
        return self._declared(addressable_type) or KeyKind.STRING

    def restore(
        self, targets: Sequence[AddressableReference], message: TransactionMessage
    ) -> tuple[Sequence[AddressableReference], TransactionMessage]:
        """Return the targets and the message of the current request, with each actor's key in its original kind.

        The request carries keys only as text. An orbit-lite sender lists their kinds (string, integer, ...) in the
        call's metadata. Without that list, the arguments are returned unchanged. Raises ConversionError if the list
        does not fit the keys.
        """
        packed = current_metadata().get(KINDS_METADATA)
        if not isinstance(packed, bytes):
            for target in targets:
                self._warn_if_ambiguous(target)
            return targets, message
        actors = [*targets, *_actors_in(message)]
        try:
            kinds = _unpack(packed, len(actors))
            actors = [self._with_kind(actor, kind) for actor, kind in zip(actors, kinds, strict=True)]
        except (ValueError, ParseError) as error:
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
