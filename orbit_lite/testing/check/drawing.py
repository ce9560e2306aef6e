"""Draw random requests.

A plain request is meant to be accepted: it has harmless values, and all its ids and names are set. A harsh request has
extreme values too. Both reuse values from the memory, since a random text names nothing.

`depth` counts the levels of messages that may still be drawn field by field. At 0, Hypothesis draws the message.
That is so for about one whole request in seven.
"""

from random import Random
from typing import Any

from orbit_lite.codec.plan import FieldPlan, plan_of
from orbit_lite.converters.presence import build
from orbit_lite.rpc.method import Method
from orbit_lite.testing.check import extremes
from orbit_lite.testing.check.memory import Memory
from orbit_lite.testing.check.names import word_of
from orbit_lite.testing.check.schema import (
    fits,
    free_fields,
    is_betterproto,
    is_collection,
    is_mask,
    mask_paths,
    python_type,
)

# Which fields are set. The density is the chance of each scalar field. Of a tuple, one item is chosen at random.
_PLAIN_DENSITIES = (0, 0.5, 1)  # some handlers refuse any random option, and others need every field
_HARSH_DENSITY = 0.8  # most fields carry a value, and a few are missing
_MOST_SUB_MESSAGE_CHANCE = 0.85  # below 1, since handlers forget that a sub-message may be unset
_SUB_MESSAGE_WEIGHTS = {4: 4.5, 3: 2, 2: 0.5, 1: 0}  # by depth; they fall, or a wide schema would give huge requests

# How large a request is. Small requests give short findings.
_FULL_DEPTH = 4  # a request and three levels of sub-messages
_HARSH_DEPTHS = (0, _FULL_DEPTH, _FULL_DEPTH)  # a third comes from Hypothesis, which has values that our lists lack
_FILLER_DEPTH = 2  # a sub-message without optional sub-messages of its own
_LEAST_REUSE_DEPTH = 3  # reuse of messages at every level would let requests grow without end
_MOST_STREAMED_REQUESTS = 4
_MOST_ITEMS = 3  # of a list or a map
_MASK_LENGTHS = (1, 1, 2, 3)  # mostly short, since one wrong path spoils a mask

# Where a value comes from. Each chance applies if the sources above it have given nothing.
_KNOWN_ID_CHANCE = 0.6  # in a plain request; several foreign keys often fit at once, and new rows still get calls
_POOL_SCALAR_CHANCE = 0.8  # high, since a request passes only if all of its names exist
_POOL_MESSAGE_CHANCE = 0.3  # low, since a reused message tries nothing new
_RECENT_CHANCE = 0.35  # finds the names that clients choose, and leaves room for unused names
_EXTREME_CHANCE = 0.6  # in a harsh request; the other fields stay harmless, so that it may still pass

# Which value of a pool is taken.
_NEWEST_CHANCE = 0.4  # calls shall often meet at the newest objects, but those may all be deleted
_NEWEST_COUNT = 2

# Harmless values.
_NUMBER_LIMITS = (5, 5, 100)  # mostly small, as valid quantities and a table's first ids are
_LETTERS = "abcdefgh"
_TEXT_LENGTH = 5  # long enough that two texts are seldom equal


class Drawer:
    """Draws the requests of one check, and parts of them.

    The method, the plainness and the density of the latest request also apply to the parts that are drawn after it.
    """

    _method: Method
    _is_plain: bool

    def __init__(self, random: Random, memory: Memory) -> None:
        from orbit_lite.testing.protos import Sampler  # noqa: PLC0415 - only a running check may need Hypothesis

        self._random = random
        self._memory = memory
        self._sampler = Sampler(random, extremes.SHORT_TEXTS)
        self._density = _HARSH_DENSITY

    def begin_request(self, method: Method, *, is_plain: bool) -> None:
        """Say for which kind of request `empty` and `filler` draw from now on."""
        self._method = method
        self._is_plain = is_plain

    def requests(self, method: Method, *, is_plain: bool) -> list[Any]:
        """Return the requests for one call."""
        self.begin_request(method, is_plain=is_plain)
        self._density = self._random.choice(_PLAIN_DENSITIES) if is_plain else _HARSH_DENSITY
        count = self._random.randint(1, _MOST_STREAMED_REQUESTS) if method.client_streaming else 1
        depth = _FULL_DEPTH if is_plain else self._random.choice(_HARSH_DEPTHS)
        return [self._message(method.request_type, depth) for _ in range(count)]

    def empty_request(self, method: Method) -> Any:
        """Return the empty request of a method."""
        self.begin_request(method, is_plain=False)
        return self.empty(method.request_type)

    def empty(self, cls: Any) -> Any:
        """Return a message with only the fields that proto2 requires."""
        fields = plan_of(cls).fields if is_betterproto(cls) else ()
        return cls(**{field.name: self._item(field, depth=1) for field in fields if field.required})

    def filler(self, field: FieldPlan) -> Any:
        """Return a small value for an unset field, so that a variation has something to change."""
        return self._field(field, _FILLER_DEPTH)

    def _message(self, cls: Any, depth: int) -> Any:
        if depth == 0 or not free_fields(cls):
            return self._sampler.draw(cls) or self.empty(cls)
        fields = self._compatible_fields(cls)
        values = {}
        for field in fields:
            if not self._shall_set(field, depth, len(fields)):
                continue
            value = self._field(field, depth)
            if is_mask(type(value)):
                value.paths = self._real_paths(cls) or value.paths
            values[field.name] = value
        return build(cls, **values)

    def _compatible_fields(self, cls: type) -> list[FieldPlan]:
        """Return the fields of a message in random order, with only one member of each oneof."""
        fields = free_fields(cls)
        shuffled = self._random.sample(fields, len(fields))
        by_slot = {field.oneof or field.number: field for field in shuffled}
        return list(by_slot.values())

    def _shall_set(self, field: FieldPlan, depth: int, field_count: int) -> bool:
        if field.required:
            return True
        if field.kind == "message":
            chance = min(_SUB_MESSAGE_WEIGHTS[depth] / field_count, _MOST_SUB_MESSAGE_CHANCE)
            return self._random.random() < chance
        if self._is_plain and word_of(field.name) in ("name", "id"):
            return True
        return self._random.random() < self._density

    def _real_paths(self, cls: type) -> list[str]:
        """Return a few paths for a mask in the message `cls`, or none if there is no field to name."""
        paths = mask_paths(cls, self._method.reply_type, nested=not self._is_plain)
        if not paths:
            return []
        chosen = self._random.choices(paths, k=self._random.choice(_MASK_LENGTHS))
        return list(dict.fromkeys(chosen))

    def _field(self, field: FieldPlan, depth: int) -> Any:
        if not is_collection(field):
            return self._item(field, depth)
        count = self._random.randint(1, _MOST_ITEMS)
        items = [self._item(field, depth) for _ in range(count)]
        if field.key is None:
            return items
        return {self._scalar(field.key, "key"): item for item in items}

    def _item(self, field: FieldPlan, depth: int) -> Any:
        """Return the value of a single field, or one item of a list or a map."""
        if field.kind == "message":
            reused = self._reused(field.cls, _POOL_MESSAGE_CHANCE) if depth >= _LEAST_REUSE_DEPTH else None
            return reused or self._message(field.cls, depth - 1)
        if field.kind in extremes.LISTED_KINDS:
            return self._random.choice(extremes.listed_values(field))
        kind = field.wrapped or field.kind
        return self._known_id(kind, field.name) or self._scalar(kind, word_of(field.name))

    def _known_id(self, kind: str, field_name: str) -> Any:
        """Return perhaps the id of a known row that a foreign key refers to, or else None."""
        ids = self._memory.known_ids(field_name)
        if not ids or not self._is_plain:
            return None
        if self._memory.accepts_issued_ids(self._method):
            return None  # the method needs no more help, and the rows that the check has made hold the harmful values
        row_id = self._pick(ids, _KNOWN_ID_CHANCE)
        return row_id if fits(kind, row_id) else None

    def _scalar(self, kind: str, word: str) -> Any:
        cls = python_type(kind)
        harmless = self._harmless(cls)
        extreme = self._pick(extremes.FOR_DRAWING[cls], chance=0 if self._is_plain else _EXTREME_CHANCE)
        reused = self._reused(word, _POOL_SCALAR_CHANCE)
        for value in (reused, extreme):
            if fits(kind, value):
                return value
        return harmless

    def _harmless(self, cls: type) -> Any:
        number = self._random.randint(1, self._random.choice(_NUMBER_LIMITS))
        text = "".join(self._random.choices(_LETTERS, k=_TEXT_LENGTH))
        by_type = {
            int: number,
            float: number / 4,  # quarters are exact in 32 bits
            bool: number % 2 == 1,
            str: text,
            bytes: text.encode(),
        }
        return by_type[cls]

    def _reused(self, key: object, pool_chance: float) -> Any:
        """Return a value from a pool, or else perhaps a recent value, or else None."""
        pool = self._pick(self._memory.weighted_pools(self._method, key), pool_chance) or []
        return (
            self._pick(pool[-_NEWEST_COUNT:], _NEWEST_CHANCE)
            or self._pick(pool, chance=1)
            or self._pick(self._memory.recent(key), _RECENT_CHANCE)
        )

    def _pick(self, values: list[Any], chance: float) -> Any:
        """Return one of the values with this chance, or else None."""
        if values and self._random.random() < chance:
            return self._random.choice(values)
        return None
