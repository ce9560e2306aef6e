"""Carries a caller's identity from the call that launches a run to the run's code, steps and children."""

from __future__ import annotations

from dataclasses import dataclass, replace

from orbit_lite.actors.runs.links import Parent
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.workflows.launchers import Launchers
from orbit_lite.model import Identity
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.model.records import Records
from orbit_lite.node.services.actors.peer import INVOKE
from orbit_lite.rpc.context import CallContext, Peer, current_identity, enter_call
from orbit_lite.rpc.wire.metadata import NOTHING


@dataclass
class KnownLaunchers(Launchers):
    """Records which caller has started a workflow run, and executes the run's code under that caller's identity.

    Attributes:
        cluster: the current name of this cluster. The identity that is saved with a run includes a cluster's name. That
            name may be another one, if the run was restored from a backup or imported from another cluster. So the run
            executes under the saved identity with `cluster` as its cluster's name.
    """

    cluster: str
    records: Records

    async def of_new_run(self, parent: Parent | None) -> str:
        if not parent:
            return caller.uri if isinstance(caller := current_identity(), Identity) else ""
        # The call that starts a child has a fixed form, without the launcher.
        await self.records.read([], is_fresh=True)
        run = await saved_run(self.records, actor_from_text(parent.actor), parent.run)
        return "" if run is None else run.launcher

    def enter(self, launcher: str) -> None:
        if launcher:
            identity = replace(Identity.parse(launcher), cluster=self.cluster)
            enter_call(CallContext(INVOKE, Peer("", 0), NOTHING, identity=identity))
