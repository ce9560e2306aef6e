"""What a node of a test hosts after a deploy."""

from __future__ import annotations

import inspect
from collections.abc import Iterable

from orbit_lite._actors.queues.declaring import QUEUE_TYPE
from orbit_lite._actors.registry import ActorRegistry, actor_type_of
from orbit_lite._runtime.program import next_program


def deployed(before: ActorRegistry, actors: Iterable[type]) -> ActorRegistry:
    """Return a registry in which these classes replace those of the same types. Raises ConfigurationError.

    Each gets those constructor arguments of the old class that it takes. For open runs, any class makes it a deploy.
    """
    after = ActorRegistry()
    types = {hosted.name: hosted for hosted in map(before.get, before.types) if hosted is not None}
    given = {name: hosted._given for name, hosted in types.items()}
    for cls in actors:
        old = given.get(getattr(actor_type_of(cls), "name", ""), {})
        taken = inspect.signature(cls).parameters
        takes_all = any(one.kind is one.VAR_KEYWORD for one in taken.values())
        after.register(cls, **{name: value for name, value in old.items() if takes_all or name in taken})
    is_deploy = bool(after.types)
    for name, program in before._workflows.programs.items():
        after._workflows.programs[name] = next_program(program) if is_deploy else program
    for name, hosted in types.items():
        if name not in after and name != QUEUE_TYPE:
            after.register(hosted.cls, **given[name])
    return after
