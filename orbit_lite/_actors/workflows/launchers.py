"""Records who has launched a run, so that the run's code and steps act with that caller's identity."""

from __future__ import annotations

from orbit_lite._actors.runs.links import Parent


class Launchers:
    """Tracks the identity of each run's launcher. This base class is for nodes that do not know their callers.

    It does nothing. A node with TLS uses a subclass, since the actor system knows nothing of the transport.
    """

    async def of_new_run(self, parent: Parent | None) -> str:
        """Return the identity to save as the launcher of a run that the running code starts, or "" if it is unknown."""
        return ""

    def enter(self, launcher: str) -> None:
        """Make a run's launcher the caller in the current context."""
