"""The labels under which operators see actors and runs. Different keys and ids have different labels."""

from __future__ import annotations

import json
import re
import unicodedata
from contextlib import suppress

from orbit_lite.errors import ParseError
from orbit_lite.model import AddressableReference, Int32Key, Key, KeyKind, NoKey, StringKey

#: Texts that would pass for another one: the empty text, and those with a leading quote or with blanks that hide.
_UNCLEAR = re.compile(r'^$|^[" ]| $|  ')
_INT32 = " (int32)"
#: The labels of the keys that are no text.
_OTHER_KEYS = re.compile(rf"-?[0-9]+({re.escape(_INT32)})?|{re.escape(str(NoKey()))}")


def text_label(text: str) -> str:
    """Return a text as it is, or as a JSON string if a reader could take it for another text."""
    is_clear = text.isprintable() and unicodedata.is_normalized("NFC", text) and not _UNCLEAR.search(text)
    return text if is_clear else _in_quotes(text)


def actor_label(actor: AddressableReference) -> str:
    """Return a label such as `Order:77` for an integer key, `Order:"77"` for that text, or `Order:alice`."""
    key = str(actor.key)
    if isinstance(actor.key, Int32Key):
        key += _INT32
    elif isinstance(actor.key, StringKey):
        key = _in_quotes(key) if _OTHER_KEYS.fullmatch(key) else text_label(key)
    return f"{actor.addressable_type}:{key}"


def text_from_label(label: str) -> str:
    """Return the text that a label of `text_label` stands for. Raises ParseError if its quotes or escapes are wrong."""
    if label.startswith('"'):
        with suppress(ValueError):
            text: str = json.loads(label)
            text.encode()  # no key or id has a lone surrogate
            return text
        raise ParseError("a label in quotes must be a JSON string")
    return label


def actor_from_label(label: str) -> AddressableReference:
    """Return the actor that a label of `actor_label` stands for. Raises ParseError."""
    actor_type, colon, key = label.partition(":")
    if not colon:
        raise ParseError("an actor's label has the form TYPE:KEY")
    if not _OTHER_KEYS.fullmatch(key):
        return AddressableReference(actor_type, StringKey(text_from_label(key)))
    kind = KeyKind.NONE if key == str(NoKey()) else KeyKind.INT32 if key.endswith(_INT32) else KeyKind.INT64
    return AddressableReference(actor_type, Key.parse(key.removesuffix(_INT32), kind))


def _in_quotes(text: str) -> str:
    written = json.dumps(text, ensure_ascii=False)
    return "".join(character if character.isprintable() else json.dumps(character)[1:-1] for character in written)
