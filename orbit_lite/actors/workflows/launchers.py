"""Records who has launched a run, so that the run's code and steps act with that caller's identity."""

from __future__ import annotations

from orbit_lite.actors.runs.links import Parent


class Launchers:
    """Records which caller has launched each run, so that the run can act with that caller's identity.

    This base class does nothing, and is for nodes that cannot identify their callers. A node with TLS can identify
    them, and supplies a subclass. That keeps knowledge of the transport out of the actor system.
    """

    async def of_new_run(self, parent: Parent | None) -> str:
        """Return the identity to save as the launcher of a run that the running code starts, or "" if it is unknown."""
        return ""

    def enter(self, launcher: str) -> None:
        """Make the running code act with the identity of `launcher`, the caller that has launched a run."""
