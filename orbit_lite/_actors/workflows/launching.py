"""Checks the arguments of `launch`, and creates the run: at once, or later as a step of a workflow."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from orbit_lite._actors.runs.rows import RunRow
from orbit_lite._actors.scheduled.schedule import arguments_for
from orbit_lite._actors.workflows.handle import Target
from orbit_lite._actors.workflows.keywords import LAUNCH_OPTIONS, check_keywords, check_option, without_partial
from orbit_lite._actors.workflows.messages import parse_run_id
from orbit_lite._actors.workflows.targets import target_of


@dataclass(frozen=True, slots=True)
class Launch:
    """A run that a caller asks for.

    Attributes:
        run_id: None for a new id.
        arguments: as JSON.
    """

    target: Target
    run_id: str | None
    arguments: str

    async def save(self) -> str:
        """Create the run, unless it exists, and return its id."""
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
    """Return the run that the arguments of `launch` ask for. Raises OrbitError."""
    workflow, args, keywords = without_partial(workflow, args)
    keywords.update(named)
    target = target_of(workflow).placed(queue_key, priority, len(args), keywords)
    if run_id is not None:
        check_option("launch", "id", workflow, len(args), keywords)
    if keywords:
        check_keywords("launch", target.method.function, keywords, LAUNCH_OPTIONS)
    arguments = arguments_for(target.method, args, keywords)
    name = None if run_id is None else parse_run_id(run_id)
    return Launch(target, name, arguments)
