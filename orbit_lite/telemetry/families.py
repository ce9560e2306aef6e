"""The help text of each node metric, by its Prometheus name."""

from __future__ import annotations

from collections.abc import Mapping

HELP: Mapping[str, str] = {
    # calls
    "rpc_server_call_duration_seconds": "Duration of the gRPC calls that this node served.",
    "rpc_client_call_duration_seconds": "Duration of the gRPC calls that this node made, each with all its attempts.",
    "rpc_server_request_size_bytes": "Size of the messages that this node got, before compression.",
    "rpc_server_response_size_bytes": "Size of the messages that this node sent as answers, before compression.",
    "orbit_actor_call_duration_seconds": "Duration of the calls to the actors on this node, by type and method.",
    "orbit_server_connections": "Open connections that the server has accepted; in `orbit-lite run`, on both ports.",
    "orbit_server_running_calls": "Calls whose handler has not ended, including open streams.",
    "orbit_server_shed_total": "Calls that the server has refused with `LoadShed`, because it was overloaded.",
    "orbit_server_busy_threads": "Threads that run a handler with `in_thread`. Only in `orbit-lite run`.",
    "orbit_server_calls_waiting_for_thread": "Calls that wait for a thread. Only in `orbit-lite run`.",
    # connections to others
    "orbit_transport_connections": "Open connections to an endpoint.",
    "orbit_transport_open_streams": "Calls to an endpoint that are in progress.",
    "orbit_transport_requests_total": "Attempts of calls to an endpoint.",
    "orbit_transport_errors_total": "Attempts of calls to an endpoint that failed.",
    "orbit_transport_latency_ms": "Moving average of the latency of successful unary attempts at an endpoint.",
    "orbit_pool_waiting_calls": (
        "Calls to an endpoint that wait for a connection, or for room under its concurrency limit."
    ),
    "orbit_pool_reserved_connections": "Open connections to an endpoint that only Raft uses.",
    "orbit_pool_dials_total": "Attempts to connect to an endpoint.",
    "orbit_pool_dial_failures_total": "Attempts to connect to an endpoint that failed.",
    "orbit_pool_concurrency_limit": (
        "Maximum concurrent unary calls to an overloaded endpoint; absent while there is no limit."
    ),
    "orbit_breaker_state": "An endpoint's circuit breaker: 0 closed, 1 open or unreachable, 2 half open, 3 recovering.",
    "orbit_breaker_refused_total": (
        "Calls that were not sent, by `reason`: an `open` circuit breaker, or the concurrency `limit`."
    ),
    "orbit_balancer_endpoints": "Number of a balanced channel's servers in each state: ready, ejected, down or idle.",
    "orbit_balancer_ejections_total": "Times that a balanced channel has ejected a failing server.",
    "orbit_balancer_retries_total": "Retries of calls on a balanced channel.",
    "orbit_balancer_hedges_total": "Extra attempts that a balanced channel sent to hedge slow calls.",
    # consensus
    "orbit_raft_has_leader": "1 if this node knows the leader.",
    "orbit_raft_is_leader": "1 if this node is the leader.",
    "orbit_raft_is_learner": "1 if this node gets the log but has no vote.",
    "orbit_raft_voters_missing": "How many more voters the cluster should have with its present members.",
    "orbit_raft_is_running": "0 if this node has dropped out of Raft, for example because its disk failed.",
    "orbit_raft_term": "This node's Raft term, which grows with each election.",
    "orbit_raft_leader_changes_seen_total": "Leaders that this node has seen elected.",
    "orbit_raft_heartbeat_send_failures_total": "Messages to followers that failed or got no answer.",
    "orbit_raft_proposals_committed_total": "Index of the last committed entry of the log.",
    "orbit_raft_proposals_applied_total": "Index of the last entry that this node has applied.",
    "orbit_raft_proposals_pending": "Changes that this node has proposed, and that a majority has not yet confirmed.",
    "orbit_raft_proposals_failed_total": "Changes that this node proposed for the Raft log, and that failed.",
    "orbit_raft_snapshot_index": "Index of the last entry in the latest snapshot.",
    "orbit_raft_snapshot_size_bytes": "Size of the latest snapshot.",
    "orbit_raft_snapshot_restores_total": "Snapshots that this node has got from the leader.",
    "orbit_disk_free_bytes": (
        "Free space on each disk that `data_dir` uses. The label `folder` names a folder on that disk."
    ),
    "orbit_disk_store_bytes": "Size of the Raft log and the saved actors on each disk that `data_dir` uses.",
    "orbit_raft_wal_fsync_duration_seconds": "Time to write entries to the disk and sync it.",
    "orbit_raft_snapshot_save_duration_seconds": "Time to save a snapshot.",
    "orbit_raft_peer_round_trip_time_seconds": "Time until another member answers this node.",
    "orbit_raft_peer_stall_seconds": (
        "Time for which the member `to` has answered heartbeats but taken no entries; 0 until that is overdue. "
        "Only the leader reports it."
    ),
    "orbit_backup_complete_timestamp_seconds": "Latest moment that the backup in `folder` can restore, in Unix time.",
    "orbit_transfer_done_bytes": (
        "Bytes transferred so far of the state, snapshot or backup that this node is sending or receiving."
    ),
    "orbit_transfer_size_bytes": (
        "Total size of the state, snapshot or backup that is being transferred, if it is known."
    ),
    # the directory on etcd or PostgreSQL
    "orbit_directory_has_lease": "1 while this node holds the lease that allows it to run actors.",
    "orbit_directory_leases_lost_total": "Times that this node lost its lease, and had to stop all its actors.",
    "orbit_directory_members": "Nodes that are registered in the directory.",
    "orbit_directory_partitions": (
        "Partitions of the directory that this node owns. No actor starts in a partition that is `rebuilding`."
    ),
    "orbit_directory_ownerless_partitions": (
        "Partitions of the directory that no node owns. No actor starts in such a partition."
    ),
    "orbit_directory_placements": "Actors whose location is recorded in the partitions that this node owns.",
    "orbit_directory_lookups_total": "Times that this node asked a partition's owner where an actor runs.",
    "orbit_directory_listings_total": (
        "Times that this node read the whole directory: at its start, and after losing track of changes."
    ),
    # the process
    "orbit_build_info": "Always 1. The labels have the versions of orbit-lite and of Python.",
    "orbit_loop_lag_seconds": (
        "Latest measured delay of a timer in the event loop. A high value means a busy or blocked loop."
    ),
    "orbit_loop_stall_seconds": (
        "Longest time for which each method blocked a node's event loop in the last ten minutes."
    ),
    "orbit_tls_cert_expiry_seconds": "Time until the node's certificate expires.",
    "orbit_security_denials_total": "Calls that were denied access. The label `missing` says what the caller lacked.",
    "process_cpu_seconds_total": "CPU time of the process.",
    "process_resident_memory_bytes": "Memory of the process.",
    # shards
    "orbit_shard_up": "1 while a shard of this node takes calls and reports to shard 0.",
    "orbit_shard_restarts_total": "Attempts to replace a shard that died or hung.",
    "orbit_shard_cpu_seconds_total": "CPU time of a shard's event loop.",
    "orbit_shard_actors": "Actors that are active in a shard.",
    "orbit_shard_calls_total": "Calls to the actors of a shard.",
    "orbit_shard_crossed_calls_total": "Calls that a shard has passed to another shard of its node.",
    # actors
    "orbit_actor_active": "Actors that are active on this node, by type.",
    "orbit_actor_subscribers": "Open `watch` and `events` subscriptions to the actors on this node.",
    "orbit_actor_mailbox_depth": "Calls that wait in the mailboxes of all actors of this node.",
    "orbit_actor_calls_unsaved": "Calls that have run, and whose change is not yet saved.",
    "orbit_actor_threads": "Steps and `@blocking` calls that occupy a thread, including those that have timed out.",
    "orbit_actor_threads_awaited": "Steps and `@blocking` calls that wait for a thread; see `blocking_threads`.",
    "orbit_actor_moves_total": "Actors that rebalancing has moved away from this node.",
    "orbit_actor_records": "Actors of the cluster that have a saved state.",
    "orbit_actor_recorded_calls": "Scheduled calls, including the internal calls that wake runs and delete ended runs.",
    "orbit_actor_recorded_calls_parked": "Scheduled calls that failed too often, and wait for an operator.",
    "orbit_actor_recorded_calls_failing": (
        "Repeating scheduled calls that this node has seen fail 20 times in a row. It counts at most 100."
    ),
    "orbit_actor_recorded_calls_late_seconds": "How long the oldest due scheduled call has waited.",
    "orbit_actor_commits_total": "Changes of actors that this node has committed.",
    "orbit_actor_commits_refused_total": "Changes that were not saved, because their actor had moved to another node.",
    "orbit_actor_claims_total": "Times that this node took ownership of a durable actor.",
    "orbit_index_ready": "1 if a field's index covered all saved actors at this node's last check.",
    "orbit_actor_database_up": "1 while this node can use the database that the setting `state` names.",
    "orbit_actor_database_writes_total": "Batches of changes that this node wrote to the database.",
    "orbit_actor_database_conflicts_total": (
        "Batches of changes that this node had to check again, because another node had changed the same rows."
    ),
    # workflows
    "orbit_workflow_runs_started_total": "Runs that have started on this node, by workflow.",
    "orbit_workflow_runs_ended_total": "Runs that have ended on this node, by workflow and status.",
    "orbit_workflow_runs_failed": (
        "Failed runs that have not been retried or terminated, and have not expired. It counts at most 10,000."
    ),
    "orbit_queue_depth": "Runs of the whole cluster that wait in a queue. The value is one scrape old.",
    "orbit_queue_running": "Runs of the whole cluster that hold a slot of a queue. The value is one scrape old.",
    "orbit_queue_oldest_wait_seconds": "How long the oldest run in a queue has waited. The value is one scrape old.",
    "orbit_workflow_runs_paused": (
        "Paused runs of the whole cluster. It counts at most 10,000, and the value is one scrape old."
    ),
    "orbit_workflow_run_duration_seconds": (
        "Time from a run's launch or last retry to its end, by workflow and `error_type`."
    ),
    "orbit_workflow_step_duration_seconds": "Duration of each attempt of a step, by workflow and `error_type`.",
    # transactions
    "orbit_tx_wounded_total": (
        "Attempts of transactions that were aborted because an older transaction needed their locks."
    ),
    "orbit_tx_committed_total": "Transactions that were committed.",
    "orbit_tx_aborted_total": "Attempts of transactions that were aborted.",
    "orbit_tx_open": (
        "Two-phase commits of this cluster that are undecided, or whose decision a participant has not confirmed."
    ),
    "orbit_tx_in_doubt": "Transactions for which this node keeps actors locked until it learns whether they commit.",
    "orbit_tx_in_doubt_oldest_seconds": "Age of the oldest transaction whose outcome this node is waiting for.",
}
