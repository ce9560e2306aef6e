"""Keep the values of secret fields out of `repr` and out of errors. Such a field has `FieldPlan.redacted`."""

from __future__ import annotations

import os
from collections.abc import Iterator

from betterproto import Message

from orbit_lite._base.caches import lru_cache
from orbit_lite.codec.plan import UNSET, FieldPlan, plan_of

#: What an error says in place of a problem that might quote a secret.
SECRET_MISFIT = "the value does not fit, and is not shown because the field is secret"  # noqa: S105  # no secret itself

#: Without this key, the reader of a log could test guesses of a secret against its digest.
_KEY = os.urandom(16)


class Redacted:
    """Stands for a secret value.

    Messages have no hash, so programs use their `repr` as the key of a cache. Two secrets must not look alike there.
    """

    def __init__(self, value: object) -> None:
        from hashlib import blake2b  # noqa: PLC0415  # it loads OpenSSL, and most schemas have no secrets

        self._digest = blake2b(ascii(value).encode(), key=_KEY, digest_size=8).hexdigest()

    def __repr__(self) -> str:
        return f"<redacted {self._digest}>"


def _shown_value(field: FieldPlan, value: object) -> object:
    """Return the object whose `repr` stands for a field's value in the `repr` of its message."""
    return Redacted(value) if field.redacted and value is not None and value is not UNSET else value


def shown_field(field: FieldPlan, value: object) -> str:
    """Return a field as the `repr` of its message shows it."""
    shown = _shown_value(field, value) if field.redacted else value  # most fields need no call
    return f"{field.name}={shown!r}"


def rich_fields(message: Message) -> Iterator[tuple[str, object, object]]:
    """Yield what the library Rich prints of a message, as `__rich_repr__`. Its tracebacks and logs bypass `repr`."""
    fields = plan_of(type(message)).by_name
    for name, value, default in Message.__rich_repr__(message):
        yield name, _shown_value(fields[name], value), default


def has_secret_field(cls: type) -> bool:
    """Return whether a dataclass, or a class that derives from one, declares a secret field. This makes no plan."""
    if not hasattr(cls, "__dataclass_fields__"):
        return False
    declared = cls.__dataclass_fields__.values()
    return any(getattr(field.metadata.get("betterproto"), "redacted", False) for field in declared)


@lru_cache(1024)
def can_hold_secret(cls: type[Message]) -> bool:
    """Return whether a class has a secret field, itself or in a sub-message at any depth."""
    seen = {cls}
    waiting = [cls]
    while waiting:
        for field in plan_of(waiting.pop()).fields:
            if field.redacted:
                return True
            if field.kind == "message" and field.cls is not None and field.cls not in seen:
                seen.add(field.cls)
                waiting.append(field.cls)
    return False


class SecretMisfit(ValueError):
    """Takes the place of an error about a secret value, or about anything inside it."""

    def __str__(self) -> str:
        return SECRET_MISFIT


def without_secret(field: FieldPlan | None, error: ValueError) -> ValueError:
    """Return an error about a field's value, or for a secret field a new error that tells nothing of the value."""
    return SecretMisfit() if field is not None and field.redacted else error
