"""Checks the arguments of `launch`, and creates the run: at once, or later as a step of a workflow."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from orbit_lite.actors.calls.parameters import signature_of
from orbit_lite.actors.runs.links import Placement
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.scheduled.schedule import arguments_for, check_time
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.handle import Target
from orbit_lite.actors.workflows.keywords import LAUNCH_OPTIONS, check_keywords, check_option, without_partial
from orbit_lite.actors.workflows.messages import parse_run_id
from orbit_lite.actors.workflows.targets import target_of
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ParseError


@dataclass(frozen=True, slots=True)
class Launch:
    """A checked request to start a workflow run.

    Attributes:
        run_id: the run's id, or None to let the actor choose one.
        arguments: the workflow's arguments, as JSON.
    """

    target: Target
    run_id: str | None
    arguments: str

    async def save(self) -> str:
        """Create the requested workflow run unless it exists already, and return the run's id."""
        target = self.target
        own_runs = target.own_runs()
        if own_runs is None:
            return (await target.start(self.run_id, self.arguments))["id"]
        key = target.keyed_id(self.run_id, self.arguments)
        run: RunRow = await own_runs.operations.starter.start(
            target.method.name, self.run_id, self.arguments, key=key, placement=target.placement
        )
        return run.id


def launch_of(
    workflow: Any, args: Sequence[Any], named: Mapping[str, Any], *, run_id: object, queue_key: object, priority: object
) -> Launch:
    """Check the arguments of `launch`, and return them as a request to start a run. Raises OrbitError."""
    workflow, args, keywords = without_partial(workflow, args)
    target = target_of(workflow)
    options = {}
    for name, value in named.items():
        if name in ("after", "rerun") and not _takes_keyword(target.method, name, len(args)):
            options[name] = value
        else:
            keywords[name] = value
    target = target.placed(queue_key, priority, len(args), keywords)
    if options:
        target = replace(target, placement=(target.placement or Placement()) | start_options(run_id, **options))
    if run_id is not None:
        check_option("launch", "id", workflow, len(args), keywords)
    if keywords:
        check_keywords("launch", target.method.function, keywords, LAUNCH_OPTIONS)
    arguments = arguments_for(target.method, args, keywords)
    return Launch(target, None if run_id is None else parse_run_id(run_id), arguments)


def _takes_keyword(workflow: Method, name: str, argument_count: int) -> bool:
    """Return whether a workflow has a parameter of this name that no positional argument has filled.

    This settles conflicts with the options of `launch`. If the result is True, a keyword of this name is passed to the
    workflow, and is not taken as the option.
    """
    parameter = signature_of(workflow.function).parameters.get(name)
    if parameter is None or parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
        return False
    return name not in dict(workflow.takes[:argument_count])


def start_options(run_id: object, *, after: Duration | datetime | None = None, rerun: object = False) -> Placement:
    """Validate the options `after` and `rerun` of a `launch` call, and return them as a dict that can be sent as JSON.

    Raises OrbitError if an option is invalid.
    """
    placement = Placement()
    if isinstance(after, datetime):
        if after.utcoffset() is None:
            raise ParseError(f"after={after}: must have a time zone, so that all nodes read it alike")
        placement["at"] = check_time(math.ceil(after.timestamp() * 1000))
    elif after is not None:
        placement["after"] = max(0.0, seconds_of(after, "after"))
        if placement["after"] == math.inf:
            raise ParseError(f"after={after!r}: must be finite")
    if not isinstance(rerun, bool) or (rerun and run_id is None):
        raise Misuse("`rerun` is True or False, and needs an `id`")
    if rerun:
        placement["rerun"] = True
    return placement
