"""Make the planned calls. Shrink each call that meets a new bug, and vary each that shows something new."""

from collections import deque
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from random import Random
from typing import NamedTuple

from orbit_lite.rpc.method import Method
from orbit_lite.testing.check.caller import Caller
from orbit_lite.testing.check.calls import Call
from orbit_lite.testing.check.drawing import Drawer
from orbit_lite.testing.check.memory import Memory
from orbit_lite.testing.check.names import Name, names_in
from orbit_lite.testing.check.schema import values_of
from orbit_lite.testing.check.scripts import minimal_script
from orbit_lite.testing.check.shrinking import proposals, script_size
from orbit_lite.testing.check.stages import PlannedCall, Planner, Stage
from orbit_lite.testing.check.varying import Variations

_VARYING_CALLS = 6  # for each method and example; by default, enough for a request of about 40 fields
_SHRINKING_CALLS = 1000  # for each finding

# The search for a recipe spends the calls that the variations need, so it is kept short.
_MOST_SETUPS = 3
_MOST_FRESH_NAMES = 9  # for each setup
_MOST_RECIPE_CALLS = 2  # a setup, and the call itself


class _Recipe(NamedTuple):
    """A way to make a service accept a request again.

    Attributes:
        setup: at most one call to repeat first. A second Delete needs the call that made its resource.
        fresh: at most one name that gets an unused value, as a second Create needs it.
    """

    setup: list[Call]
    fresh: list[Name]


class Explorer:
    """Decides on the calls of one check. `examples` and `seed` are the arguments of `check_services`."""

    def __init__(self, methods: list[Method], caller: Caller, memory: Memory, *, examples: int, seed: int) -> None:
        self._methods = methods
        self._caller = caller
        self._history = caller.history
        self._memory = memory
        self._examples = examples
        self._random = Random(seed)
        self._drawer = Drawer(self._random, memory)
        #: The number of calls that each method has left for variations.
        self._budgets = dict.fromkeys(methods, _VARYING_CALLS * examples)
        #: The traits of each method's varied calls; see `_traits`.
        self._varied: dict[Method, set[object]] = {}
        #: The simplest call for each fault.
        self._shrunk: dict[str, Call] = {}

    async def explore(self) -> None:
        """Make all calls of the check."""
        planner = Planner(self._methods, self._random, self._memory, self._drawer)
        for planned in planner.calls(self._examples, self._varied):
            pending = deque([await self._caller.call(planned.method, planned.requests)])
            while pending:
                call = pending.popleft()
                if call.fault and call.fault not in self._shrunk:
                    self._shrunk[call.fault] = await self._shrink(call)
                elif self._shall_vary(call, planned):
                    self._varied.setdefault(call.method, set()).update(_traits(call, planned))
                    pending += await self._vary(call)

    def failures(self) -> list[Call]:
        """Return one call for each bug, sorted by fault."""
        by_fault = dict(self._shrunk)
        for call in self._history:
            if call.fault:
                by_fault.setdefault(call.fault, call)  # shrinking may have met further bugs
        return [by_fault[fault] for fault in sorted(by_fault)]

    def _shall_vary(self, call: Call, planned: PlannedCall) -> bool:
        if planned.stage is Stage.FIRST_EMPTY:
            return False  # variations would fill the service before all methods have met it empty
        is_setup = call.method != planned.method
        if is_setup or not call.is_accepted:
            return False
        new_traits = _traits(call, planned) - self._varied.get(call.method, set())
        return bool(new_traits)

    async def _vary(self, call: Call) -> list[Call]:
        """Send the variations of an accepted call, within its method's budget. Return all calls that this took."""
        start = len(self._history)
        end = start + self._budgets[call.method]
        recipe = await self._find_recipe(call, end)
        calls_per_variation = len(recipe.setup) + 1
        affordable = (end - len(self._history)) // calls_per_variation
        variations = Variations(call, self._random, self._memory, self._drawer)
        for change in islice(variations, affordable):
            if not self._caller.hangs(call.method):  # shrinking needs the few hangs that are left
                variation = await self._repeat(replace(call, requests=change.value), recipe)
                variation.varied_field = change.path
        self._budgets[call.method] = end - len(self._history)
        return self._history[start:]

    async def _find_recipe(self, call: Call, end: int) -> _Recipe:
        """Return the first recipe that works, or else the last that is reached before the history has `end` calls."""
        for recipe in _recipes(call, self._history):
            if len(self._history) + _MOST_RECIPE_CALLS > end:
                break
            repeated = await self._repeat(call, recipe)
            if repeated.is_accepted:
                break
        return recipe

    async def _repeat(self, call: Call, recipe: _Recipe) -> Call:
        repeated = await self._caller.replay([*recipe.setup, call], recipe.fresh)
        repeated.is_repeat = True
        return repeated

    async def _shrink(self, call: Call) -> Call:
        """Return a call with the same fault, whose script is as short as we can find."""
        end = len(self._history) + _SHRINKING_CALLS
        while simpler := await self._find_simpler(call, end):
            call = simpler
        return call

    async def _find_simpler(self, call: Call, end: int) -> Call | None:
        """Return a call with the same fault and a smaller script, if we meet one before the history has `end` calls."""
        size = script_size(call, self._history)
        for script, fresh in proposals(call, self._history):
            if len(self._history) >= end:
                break
            candidate = await self._caller.replay(script, fresh)
            # Scripts do not follow known names, so a further known name would only hide the calls that matter.
            is_comparable = candidate.fault == call.fault and candidate.known <= call.known
            if is_comparable and script_size(candidate, self._history) < size:
                return candidate
        return None


def _traits(call: Call, planned: PlannedCall) -> set[object]:
    """Return what can make an accepted call worth varying: its round, and the shape of its replies.

    A reply with a further field, or with several items in a list, shows that its request has reached further work.
    """
    traits: set[object] = {(planned.stage, planned.round)}
    for reply in call.replies:
        for field_name, value in values_of(reply).items():
            has_several_items = isinstance(value, list) and len(value) > 1
            traits.add((field_name, has_several_items))
    return traits


def _recipes(call: Call, history: list[Call]) -> Iterator[_Recipe]:
    """Yield the recipes that may work for a call, the cheapest first."""
    origins = minimal_script(call, history)[:-1]
    setups = [[origin] for origin in reversed(origins[-_MOST_SETUPS:])]
    for setup in [[], *setups]:
        yield _Recipe(setup, fresh=[])
        first_call = setup[0] if setup else call
        for name in islice(names_in(first_call.requests), _MOST_FRESH_NAMES):
            yield _Recipe(setup, fresh=[name])
    yield _Recipe(setup=[], fresh=[])  # if nothing has helped, the variations take the cheapest recipe
