"""Convert queries to the store (the *questions* of model/rows.py) and their pages of results to messages, and back.

One message, StoreQuestion, has the fields of all questions under the same names. So a new question needs no code here.
"""

from __future__ import annotations

from dataclasses import fields
from functools import cache
from typing import Final, get_args

from orbit_lite.converters.derived import Custom, Field, Pairing
from orbit_lite.converters.forms import Form
from orbit_lite.converters.presence import Fields, octets, text
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.rows import ActorPage, Page, Question, RowPage, SavedActor, pack_index_keys, unpack_index_keys
from orbit_proto.orbit import lite

_KINDS: Final[dict[str, type[Question]]] = {kind.__name__: kind for kind in get_args(Question)}


def _key_and_actor(state: Fields) -> tuple[bytes, AddressableReference] | None:
    if state["after_key"] is None and not text(state, "after"):
        return None
    return octets(state, "after_key"), actor_from_text(text(state, "after"))


_ACTOR: Final = Field(form=Form(actor_to_text, actor_from_text))
#: A scan of actors continues after an actor, and a scan of an index after a key with its actor.
_AFTER_ACTOR: Final = Field(form=Form(actor_to_text, lambda after: actor_from_text(after) if after else None))
_AFTER_KEY: Final = Custom(["after_key", "after"], lambda after: [after[0], actor_to_text(after[1])], _key_and_actor)


@cache
def _pairing(kind: str) -> Pairing:
    after = _AFTER_KEY if kind == "ScanIndex" else _AFTER_ACTOR
    known: dict[str, Field | Custom] = {"actor": _ACTOR, "actors": _ACTOR, "after": after}
    rules = {field.name: known.get(field.name, Field()) for field in fields(_KINDS[kind])}
    return Pairing(_KINDS[kind], lite.StoreQuestion, rules, unused=[field.name for field in fields(lite.StoreQuestion)])


def question_to_proto(question: Question) -> lite.StoreQuestion:
    """Convert a read request for the actors' store, such as `GetRows`, to the protobuf message StoreQuestion.

    The message's field `kind` gets the name of the request's class.
    """
    kind = type(question).__name__
    proto: lite.StoreQuestion = _pairing(kind).write(question)
    proto.kind = kind
    return proto


def question_from_proto(proto: lite.StoreQuestion) -> Question:
    """Convert a StoreQuestion to its query. Raises ParseError if it is invalid, or only a newer release knows it."""
    if proto.kind not in _KINDS or vars(proto).get("_unknown_fields"):
        raise ParseError(f"this node does not know the question {quote(proto.kind)!r} in this form: upgrade it")
    question: Question = _pairing(proto.kind).read(proto)
    return question


def page_to_proto(page: Page) -> lite.StorePage:
    """Convert a page of rows or of actors to a StorePage."""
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
    """Convert a StorePage message to a `RowPage` if its field `version` is set, and otherwise to an `ActorPage`.

    Raises ParseError if an actor's name or index keys are invalid.
    """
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
