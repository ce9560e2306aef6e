"""Find the calls that lead to a finding.

The script of a call is the earlier calls that it depends on, in their order, and then the call itself. The check cannot
see a service's state, so it follows the names that calls have in common.
"""

from typing import Any

from orbit_lite.testing.check.calls import Call
from orbit_lite.testing.check.schema import values_of

_MOST_FOR_LISTS = 100  # a script of this length takes no further calls that may have filled a list
_MOST_SHOWN = 40  # calls in a finding's program, which a person has to read
_MOST_CANDIDATES = 5 * _MOST_SHOWN  # for those places; each candidate costs a search through the script


def minimal_script(last: Call, history: list[Call]) -> list[Call]:
    """Return a call behind the calls that introduced its names, and the calls that introduced theirs in turn."""
    script = [last]
    needed = set(last.sent)
    for call in reversed(_before(last, history)):
        if call.introduced & needed:
            script.insert(0, call)
            needed |= call.sent
    return script


def full_script(last: Call, history: list[Call]) -> list[Call]:
    """Return the minimal script of a call, and with it the calls that may have changed what it reads.

    These are the accepted calls that share a name with it, and the calls that may have filled a list from which the
    script takes a name.
    """
    script = [last]
    needed = set(last.sent)
    telling_names = last.sent - last.known  # most calls have a known name, so sharing it says little
    list_parents: list[Any] = []
    for call in reversed(_before(last, history)):
        introduces_name = call.introduced & needed
        shares_name = call.is_accepted and call.sent & telling_names
        fills_list = len(script) < _MOST_FOR_LISTS and _may_add_child(call, list_parents)
        if introduces_name or shares_name or fills_list:
            if needed.intersection(call.issued) and _replies_with_list(call):
                list_parents += [name.value for name in call.sent]
            script.insert(0, call)
            needed |= call.sent
    return script


def shown_script(last: Call, history: list[Call]) -> tuple[list[Call], int]:
    """Return the script for a finding's program, and the number of calls that it leaves out though they may matter."""
    first_failure = next(call for call in history if call.fault == last.fault)
    accepted = [call for call in _before(first_failure, history) if call.is_accepted]
    script = full_script(last, history)
    if script == [last] and any(call.method == last.method and call.requests == last.requests for call in accepted):
        script = [*accepted, last]  # the same request has passed, so the bug needs a state to which no name leads
    shown = _shortened(script)
    known_names = {name for call in shown for name in call.known}
    may_matter = set(script) | {call for call in accepted if call.known & known_names}
    return shown, len(may_matter.difference(shown))


def _shortened(script: list[Call]) -> list[Call]:
    """Return the calls of a script that most likely matter, each with the calls that introduced its names."""
    last = script[-1]

    def relevance(call: Call) -> tuple[bool, bool]:
        shares_name = bool(call.sent & last.sent)
        return shares_name, bool(call.issued)

    shown = set(minimal_script(last, script)[-_MOST_SHOWN:])
    candidates = sorted(script, key=relevance)[-_MOST_CANDIDATES:]
    for candidate in reversed(candidates):  # among equals, the latest call comes first
        extended = shown.union(minimal_script(candidate, script))
        if len(extended) <= _MOST_SHOWN:
            shown = extended
    return [call for call in script if call in shown]


def _before(call: Call, history: list[Call]) -> list[Call]:
    return history[: history.index(call)]


def _replies_with_list(call: Call) -> bool:
    return any(type(value) is list for value in values_of(call.replies[0]).values())


def _may_add_child(call: Call, parents: list[Any]) -> bool:
    """Return whether a call may have stored something under one of these parents."""
    if not parents:
        return False
    has_crashed = call.fault and not call.is_cut  # a handler may store before it crashes
    if not call.introduced and not has_crashed:
        return False
    return any(value in parents for request in call.requests for value in values_of(request).values())
