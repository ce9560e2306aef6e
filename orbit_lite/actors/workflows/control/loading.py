"""Imports the workflow engine once an actor system needs it, which spares all other programs much of their start.

That is when a class with workflows is registered, so that no run waits for an import, or fails by one. A class without
workflows needs the engine only for a keyed scheduled call, or for the runs that an earlier class has left.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import TYPE_CHECKING

from orbit_lite._base.runtime.program import program_digest
from orbit_lite.actors.calls.cell import Cell, Surroundings
from orbit_lite.actors.definition import Catalog
from orbit_lite.actors.workflows.activation.engine import Engine
from orbit_lite.actors.workflows.catalog import WorkflowCatalog
from orbit_lite.actors.workflows.declaring import is_workflow

if TYPE_CHECKING:
    from orbit_lite.actors.workflows.control.hosting import Workflows


class LazyWorkflows:
    """Creates an actor system's `Workflows` on first use. Until then, no actor has a run in memory."""

    def __init__(self, engine: Engine, shared: Callable[[], Surroundings]) -> None:
        self.engine = engine
        self.loaded: Workflows | None = None
        self._shared = shared
        self._lock = Lock()
        self._is_draining = False

    def load(self) -> Workflows:
        """Return the `Workflows`, importing and creating them on first use. Any thread may call this."""
        if self.loaded is None:
            workflows = _import_engine()
            with self._lock:
                if self.loaded is None:
                    self.loaded = workflows(self.engine, self._shared())
                    if self._is_draining:
                        self.loaded.drain()
        return self.loaded

    def is_working(self, cell: Cell) -> bool:
        """Return whether deactivating an actor now would interrupt a step."""
        return self.loaded is not None and self.loaded.is_working(cell)

    def is_awaited(self, cell: Cell) -> bool:
        """Return whether a caller waits for one of an actor's runs, or one of those runs is still in memory."""
        return self.loaded is not None and self.loaded.is_awaited(cell)

    def drain(self) -> None:
        """Begin no more steps, because the node shuts down, and make callers wait for their runs on other nodes.

        If the workflow engine is not loaded yet, it starts in this mode once it is loaded.
        """
        self._is_draining = True
        if self.loaded is not None:
            self.loaded.drain()


def _import_engine() -> type[Workflows]:
    # `ActorContext` would load `primitives` in a run's own code.
    from orbit_lite.actors.workflows import primitives  # noqa: F401, PLC0415
    from orbit_lite.actors.workflows.control.hosting import Workflows  # noqa: PLC0415

    return Workflows


def note_programs(catalog: Catalog, declared: WorkflowCatalog) -> None:
    """Watch the registration of actor types: for each type with workflows, import the engine and digest its code.

    The digest serves to detect deploys, and must be computed right at registration. Later it would also depend on the
    modules that steps have imported since, or on source files that were replaced on disk but are not running.
    """

    def note() -> None:
        for name, hosted in catalog.types.items():
            if name in declared.programs:
                continue
            if any(is_workflow(method.function) for method in hosted.methods.values()):
                _import_engine()
                declared.programs[name] = program_digest(hosted.cls)

    catalog.watchers[note] = None
    note()
