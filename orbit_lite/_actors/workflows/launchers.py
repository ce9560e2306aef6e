"""Who has launched a run. Its row keeps that caller's identity, and its code and steps run in that name."""

from __future__ import annotations

from orbit_lite._actors.runs.links import Parent


class Launchers:
    """For a node that does not know its callers. A node with TLS has a subclass, since actors see no transport."""

    async def of_new_run(self, parent: Parent | None) -> str:
        """Return `RunRow.launcher` for a run that the running code starts."""
        return ""

    def enter(self, launcher: str) -> None:
        """Make a run's launcher the caller in the current context."""
