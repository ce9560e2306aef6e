"""Convert the questions of model/_rows.py and their pages to messages, and back.

One message has the fields of all questions under their own names. So a new question needs no code here.
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any, Final, get_args

from orbit_lite.converters.records import actor_from_text, actor_to_text, pack_index_keys, unpack_index_keys
from orbit_lite.errors import ParseError, quote
from orbit_lite.model._rows import ActorPage, Page, Question, RowPage, SavedActor
from orbit_proto.orbit import lite

_KINDS: Final[dict[str, type[Question]]] = {kind.__name__: kind for kind in get_args(Question)}


def question_to_proto(question: Question) -> lite.StoreQuestion:
    """Return the message for any question."""
    values: dict[str, Any] = {field.name: getattr(question, field.name) for field in fields(question)}
    if isinstance(values.get("after"), tuple):
        values["after_key"], values["after"] = values["after"]
    for name, value in values.items():
        if name in ("actor", "after"):
            values[name] = "" if value is None else actor_to_text(value)
        elif isinstance(value, list | tuple):
            values[name] = list(map(actor_to_text, value) if name == "actors" else value)
    return lite.StoreQuestion(type(question).__name__, **values)


def question_from_proto(proto: lite.StoreQuestion) -> Question:
    """Raises ParseError, also for a question of a newer release."""
    if (kind := _KINDS.get(proto.kind)) is None or vars(proto).get("_unknown_fields"):
        raise ParseError(f"this node does not know the question {quote(proto.kind)!r} in this form: upgrade it")
    values = {field.name: getattr(proto, field.name) for field in fields(kind)}
    if "actor" in values:
        values["actor"] = actor_from_text(proto.actor)
    if "actors" in values:
        values["actors"] = list(map(actor_from_text, proto.actors))
    if "after" in values:
        after = actor_from_text(proto.after) if proto.after else None
        values["after"] = after if proto.after_key is None else (proto.after_key, after)
    return kind(**values)


def page_to_proto(page: Page) -> lite.StorePage:
    """Return the message for any page."""
    if isinstance(page, RowPage):
        return lite.StorePage([lite.StoreItem(*row) for row in page.rows], page.has_more, page.version, page.count)
    items = [
        lite.StoreItem(
            one.key, one.state, actor_to_text(one.actor), one.epoch, one.version, pack_index_keys(one.index_keys)
        )
        for one in page.actors
    ]
    return lite.StorePage(items, page.has_more)


def page_from_proto(proto: lite.StorePage) -> Page:
    """Raises ParseError."""
    if proto.version is not None:
        return RowPage(proto.version, proto.count, [(item.key, item.value) for item in proto.items], proto.has_more)
    actors = [
        SavedActor(
            actor_from_text(item.actor),
            item.key,
            item.epoch,
            item.version,
            item.value or b"",
            unpack_index_keys(item.index_keys),
        )
        for item in proto.items
    ]
    return ActorPage(actors, proto.has_more)
