"""The labels under which operators see actors and runs. Different keys and ids have different labels."""

from __future__ import annotations

import json
import re
import unicodedata

from orbit_lite.model import AddressableReference, Int32Key, NoKey, StringKey

#: Texts that would pass for another one: the empty text, and those with a leading quote or with blanks that hide.
_UNCLEAR = re.compile(r'^$|^[" ]| $|  ')
#: The labels of the keys that are no text.
_OTHER_KEYS = re.compile(rf"-?[0-9]+( \(int32\))?|{re.escape(str(NoKey()))}")


def text_label(text: str) -> str:
    """Return a text as it is, or as a JSON string if a reader could take it for another text."""
    is_clear = text.isprintable() and unicodedata.is_normalized("NFC", text) and not _UNCLEAR.search(text)
    return text if is_clear else _in_quotes(text)


def actor_label(actor: AddressableReference) -> str:
    """Return a label such as `Order:77` for an integer key, `Order:"77"` for that text, or `Order:alice`."""
    key = str(actor.key)
    if isinstance(actor.key, Int32Key):
        key += " (int32)"
    elif isinstance(actor.key, StringKey):
        key = _in_quotes(key) if _OTHER_KEYS.fullmatch(key) else text_label(key)
    return f"{actor.addressable_type}:{key}"


def _in_quotes(text: str) -> str:
    written = json.dumps(text, ensure_ascii=False)
    return "".join(character if character.isprintable() else json.dumps(character)[1:-1] for character in written)
