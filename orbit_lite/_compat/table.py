"""The old forms, by the package that offers them."""

from __future__ import annotations

#: Names of a package, and the advice.
NAMES = {
    "actors": {
        "Homes": "use orbit_lite.model.Homes",
        "Hosts": "use orbit_lite.model.Directory",
        "Placement": "import it from orbit_lite.directory",
    },
    "directory": {
        "CachingNodeResolver": "keep answers in your own orbit_lite.NodeResolver",
        "MemberView": "use orbit_lite.model.NodeView",
        "Membership": "use AnnouncedDirectory, and its table",
        "StaticNodeResolver": "write an orbit_lite.NodeResolver, or use AnnouncedDirectory with seeds",
    },
    "node": {"DrainStep": "StepResult.part has the name of a step"},
    "raft": {"Sample": "import it from orbit_lite.telemetry"},
    "services": {
        "EndpointReport": "use NodeReport.samples",
        "MethodReport": "use NodeReport.samples",
        "StreamConfig": "give InvocationStream its limits as arguments, and PeerStreams an ActorConfig",
        "TransportReport": "use NodeReport.samples",
    },
    "storage": {"write_backup": "use begin_backup(store, out)()"},
}

#: Names of `services` by the module above it that has their code. They do not warn: they have no other public path.
ADMIN_NAMES = {
    "_admin.status.activity": "ActivityClient ActivityService NodeActivity",
    "_admin.status.diagnosis": "Contact DiagnosisClient DiagnosisService Examination",
    "_admin.status.reports": "ActorListing ActorReport Announcement DrainSummary NodeReport NodeView "
    "TransactionListing",
    "_admin.status.service": "AdminClient DrainOutcome NodeAdministration NodeAdminService",
}

#: Modules that used to have some of their package's names, and are gone or no longer have them.
MODULES = {
    "actors": "config placement ports",
    "directory": "cache machine membership replicated static",
    "http2": "config sending",
    "node": "client config drain",
    "raft": "config core errors membership messages progress status",
    "rpc": "blocking channel client config deadline details errors failures metadata pool pool_endpoint pooled_channel "
    "retry server serving status workers",
    "services": "admin admin_reports connection peers raft raft_admin raft_transport sender stream stream_config "
    "transactions",
    "simulation": "config",
    "storage": "backup",
}
