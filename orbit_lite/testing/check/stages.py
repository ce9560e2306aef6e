"""Plan the calls of a check, stage by stage.

The check cannot bring back a known resource that a call has deleted. So with `known=`, the calls of Delete methods wait
until the other methods have had their turn.
"""

from collections import defaultdict
from collections.abc import Container, Iterator
from enum import Enum, auto
from random import Random
from typing import Any, NamedTuple

from orbit_lite.rpc.method import Method
from orbit_lite.testing.check.drawing import Drawer
from orbit_lite.testing.check.memory import Memory
from orbit_lite.testing.check.names import names_in
from orbit_lite.testing.check.schema import is_betterproto, is_delete

_ROUNDS = 5  # each starts new variations, which meet the state that has grown meanwhile
_EXTRA_PASSES = 3  # through all rounds; a method with several names needs many draws until all of them fit
_FIRST_PLAIN_CHANCE = 0.9  # the first round shall be accepted, and fill the service
_PLAIN_CHANCE_DROP = 1 / 6  # in each further round, so that the last round mostly strains the service

# Rounds count from 0.
_FIRST_DELETING_ROUND = 2  # the rounds before it let lists grow
_LAST_SPARING_ROUND = 3  # the waiting Deletes end this round, so that one round is left to meet their effects


class Stage(Enum):
    """The stages of a check, in their order.

    Attributes:
        FIRST_EMPTY: empty requests, while the check has stored nothing. Handlers often forget that state.
        KNOWN: the known messages as they are. They are likely to be accepted, and give names to the next stage.
        DRAWN: rounds of drawn requests, which get harsher: first reach a handler's work, then strain it.
        EXTRA: with `known=`, further rounds for the methods that have accepted nothing to vary.
        LAST_EMPTY: empty requests again. A List without a filter now reads all that the check has stored.
    """

    FIRST_EMPTY = auto()
    KNOWN = auto()
    DRAWN = auto()
    EXTRA = auto()
    LAST_EMPTY = auto()


class PlannedCall(NamedTuple):
    """A call that a stage asks for.

    Attributes:
        stage: the stage that asks.
        method: the method to call.
        requests: one request, or the requests of a stream.
        round: the number of the round within the stage. Each known message is a round of its own.
    """

    stage: Stage
    method: Method
    requests: list[Any]
    round: int = 0


class Planner:
    """Plans the calls of one check. `methods` are in the order of their declaration."""

    def __init__(self, methods: list[Method], random: Random, memory: Memory, drawer: Drawer) -> None:
        self._methods = methods
        self._drawable = [method for method in methods if is_betterproto(method.request_type)]
        self._random = random
        self._memory = memory
        self._drawer = drawer

    def calls(self, examples: int, varied: Container[Method]) -> Iterator[PlannedCall]:
        """Yield all planned calls. Make each call before taking the next, which may reuse its names.

        Args:
            examples: the number of calls for each method in the stage `DRAWN`.
            varied: the methods that have accepted a request to vary. The consumer keeps it up to date.
        """
        yield from self._first_empty()
        yield from self._known()
        if examples == 0:
            return
        rounds = self._deal_rounds(examples)
        yield from self._drawn(rounds)
        if self._memory.known_messages:
            yield from self._extra(rounds, varied)
        yield from self._last_empty()

    def _first_empty(self) -> Iterator[PlannedCall]:
        for method in reversed(self._methods):  # readers are mostly declared last, and shall meet an empty service
            if method.client_streaming:
                yield PlannedCall(Stage.FIRST_EMPTY, method, [])
            yield PlannedCall(Stage.FIRST_EMPTY, method, [self._drawer.empty_request(method)])

    def _known(self) -> Iterator[PlannedCall]:
        deletes_last = sorted(self._methods, key=is_delete)
        for method in deletes_last:
            for number, message in enumerate(self._memory.known_messages):
                if isinstance(message, method.request_type):
                    yield PlannedCall(Stage.KNOWN, method, [message], number)

    def _drawn(self, rounds: list[list[Method]]) -> Iterator[PlannedCall]:
        waiting: defaultdict[Method, list[list[Any]]] = defaultdict(list)
        for number, methods in enumerate(rounds):
            for method in methods:
                requests = self._draw(method, number)
                if self._must_wait(method, requests, number):
                    waiting[method].append(requests)
                else:
                    yield PlannedCall(Stage.DRAWN, method, requests, number)
            if number == _LAST_SPARING_ROUND:
                for method in reversed(self._methods):  # children go first, and are mostly declared after their parents
                    for requests in waiting[method]:
                        yield PlannedCall(Stage.DRAWN, method, requests, number)

    def _extra(self, rounds: list[list[Method]], varied: Container[Method]) -> Iterator[PlannedCall]:
        for _ in range(_EXTRA_PASSES):
            for number, methods in enumerate(rounds):
                for method in methods:
                    if method not in varied:
                        yield PlannedCall(Stage.EXTRA, method, self._draw(method, number), number)

    def _last_empty(self) -> Iterator[PlannedCall]:
        for method in self._drawable:
            yield PlannedCall(Stage.LAST_EMPTY, method, [self._drawer.empty_request(method)])

    def _deal_rounds(self, examples: int) -> list[list[Method]]:
        """Shuffle the turns of all methods, so that any method may follow any other, and deal them to the rounds."""
        turns = self._drawable * examples
        shuffled = self._random.sample(turns, len(turns))
        return [shuffled[number::_ROUNDS] for number in range(_ROUNDS)]

    def _draw(self, method: Method, round_number: int) -> list[Any]:
        plain_chance = _FIRST_PLAIN_CHANCE - round_number * _PLAIN_CHANCE_DROP
        return self._drawer.requests(method, is_plain=self._random.random() < plain_chance)

    def _must_wait(self, method: Method, requests: list[Any], round_number: int) -> bool:
        """Return whether a drawn call might delete something too early."""
        if not self._memory.known_messages or not is_delete(method):
            return False
        if self._memory.known_among(names_in(requests)):
            return round_number <= _LAST_SPARING_ROUND
        return round_number < _FIRST_DELETING_ROUND
