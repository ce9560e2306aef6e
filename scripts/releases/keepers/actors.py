"""The values, and two actor types for each value.

The variable KEEPERS_LACK lists values or `items` to leave out. KEEPERS_ALL_FORMS adds the values that need release
0.10.0: messages with literal parts, and messages whose class has an upgrade.
"""

# The annotations are variables, and the generated packages exist only at run time.
# mypy: disable-error-code="import-not-found, no-any-return, valid-type"

import os
import sys
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pydantic

from orbit_lite import ActorContext, DurableDict, actor, workflow
from orbit_lite.codec import well_known

sys.path.insert(0, os.getcwd())
from made_default import default_style
from made_none import none_style

LACKING = os.environ.get("KEEPERS_LACK", "").split()
_OPENED = datetime(2026, 1, 1, tzinfo=UTC)


@dataclass
class Record:
    full_name: str = ""
    opened_at: datetime | None = None


class Model(pydantic.BaseModel):
    full_name: str = ""
    opened_at: datetime | None = None


def _messages(style: str, made: Any, known: Any) -> dict[str, Any]:
    ada = made.Person(full_name="Ada", age=36)
    account = made.Account(
        balance_cents=2**60,
        account_tier=made.Tier.GOLD,
        joint_holders=[ada],
        holder=ada,
        opened_at=_OPENED,
        notice=timedelta(days=2, microseconds=7),
        scans={1: b"\xff"},
        detail=known.Any.pack(ada),
        shown_fields=known.FieldMask(paths=["account_tier"]),
    )
    letter = made.Letter(
        post_box=0,
        body=known.Struct.from_dict({"floors": [1, "a", None], "gift": True}),
        reply_form=known.Struct.from_dict({"fields": {}}),
        mark=known.Value.from_dict({"colour": "red"}),
    )
    messages = {f"{style}Person": ada, f"{style}Account": account, f"{style}Letter": letter}
    if os.environ.get("KEEPERS_ALL_FORMS"):
        messages[f"{style}Price"] = made.Price(amount=500)
        messages[f"{style}Literal"] = made.Account(
            detail=known.Any(type_url="type.googleapis.com/never.Imported", value=b"\x08\x01"),
            shown_fields=known.FieldMask(paths=["*"]),
        )
    return messages


def count_in_cents(fields: dict[str, Any]) -> None:
    """An upgrade that each saved Price has had. A reader that loses this fact gets a wrong amount."""
    fields["amount"] *= 100


_ALL = {
    "Record": Record("Ada", _OPENED),
    "Model": Model(full_name="Ada", opened_at=_OPENED),
    **_messages("Default", default_style, well_known.default),
    **_messages("None", none_style, well_known),
}
VALUES = {name: value for name, value in _ALL.items() if name not in LACKING}


def _declare(name: str, expected: Any) -> tuple[Any, Any]:
    kind = type(expected)

    @dataclass
    class Shelf:
        field: kind | None = None
        scheduled: kind | None = None
        visits: int = 0

    async def echo(value: kind) -> kind:
        return value

    @actor(f"Whole{name}", upgrades=[count_in_cents] if name.endswith("Price") else [])
    class Whole:
        state: kind

        async def put(self, value: kind) -> None:
            self.state = value

        async def get(self) -> kind:
            return self.state

    @actor(f"Keeper{name}", events=kind)
    class Keeper:
        state: Shelf
        context: ActorContext
        if "items" not in LACKING:
            items: DurableDict[str, kind]

        async def is_expected(self, value: kind) -> bool:
            return bool(value == expected)

        async def result(self) -> kind:
            return expected

        async def put(self, value: kind) -> None:
            self.state.field = value
            if "items" not in LACKING:
                self.items["a"] = value
            self.context.publish(value)
            self.context.later("deliver", value, after=3600, name="delivery")

        async def begin(self, key: str) -> None:
            """Save the value in each place, although the caller passes no message."""
            await self.put(expected)
            await self.context.actor(Whole, key).put(expected)
            await self.context.launch(self.carry, expected, False, id="ended")
            await self.context.launch(self.carry, expected, True, id="open")

        async def deliver(self, value: kind) -> None:
            self.state.scheduled = value

        async def visit(self) -> None:
            self.state.visits += 1

        async def shelf(self) -> Shelf:
            return self.state

        async def item(self) -> kind | None:
            return await self.items.get("a")

        async def release(self) -> None:
            self.context.signal("release", True)

        @workflow
        async def carry(self, value: kind, waits: bool) -> list[kind]:
            echoes = [await self.context.step("echo", echo, value) for _ in range(2)]
            if waits:
                await self.context.wait("release")
            return [value, *echoes]

    for cls in (Whole, Keeper):  # `serve` and shards find a class by its name
        cls.__name__ = cls.__qualname__ = cls.__name__ + name
        globals()[cls.__name__] = cls
    return Whole, Keeper


TYPES = {name: _declare(name, value) for name, value in VALUES.items()}
