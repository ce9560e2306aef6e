"""The queries of random programs. Each has an equivalent function on plain states, to compare the results."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeAlias

from orbit_lite.actors.queries.query import Query
from tests.simulators.actors.programs.contents import Changes

_States: TypeAlias = Mapping[str, Changes]


async def ask(find: Callable[..., Query[Changes]], kind: str, key: int) -> tuple[object, Callable[[_States], object]]:
    """Run the query that `kind` and `key` select.

    Args:
        find: builds a query from conditions such as `tag=1`.

    Returns:
        The query's result, and a function that computes the expected result from a dict of all actors' states.
    """
    match kind:
        case "tag":
            return dict(await find(tag=key)), partial(_where, lambda state: state.tag == key)
        case "slug":
            return dict(await find(slug=key or None)), partial(_where, lambda state: state.slug == (key or None))
        case "both":
            found = dict(await find(tag__lte=key, slug__gte=1))
            return found, partial(_where, lambda state: state.tag <= key and state.slug is not None)
        case "count":
            count = await find(tag__gt=key).count()
            return count, lambda states: sum(state.tag > key for state in states.values())
        case "second page":
            query = find().order_by("tag", descending=key % 2 == 1).limit(2)
            if (first := await query).cursor is None:
                return first, partial(_page, None, key % 2 == 1)
            return await query.after(first.cursor), partial(_page, (first[-1][1].tag, first[-1][0]), key % 2 == 1)
        case _:
            return dict(await find()), dict


def _where(matches: Callable[[Changes], bool], states: _States) -> _States:
    return {key: state for key, state in states.items() if matches(state)}


def _page(after: tuple[int, str] | None, is_descending: bool, states: _States) -> list[tuple[str, Changes]]:
    places = sorted(((state.tag, key) for key, state in states.items()), reverse=is_descending)
    rest = [place for place in places if after is None or (place < after if is_descending else place > after)]
    return [(key, states[key]) for _, key in rest[:2]]
