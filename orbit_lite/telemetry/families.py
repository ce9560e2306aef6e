"""What each metric of a node tells, by its name in Prometheus."""

from __future__ import annotations

from collections.abc import Mapping

__all__ = ["HELP"]

HELP: Mapping[str, str] = {
    # calls
    "rpc_server_call_duration_seconds": "Duration of the gRPC calls that this node served.",
    "rpc_client_call_duration_seconds": "Duration of the unary gRPC calls of this node, each attempt by itself.",
    "rpc_server_request_size_bytes": "Size of the messages that this node got, before compression.",
    "rpc_server_response_size_bytes": "Size of the messages that this node sent as answers, before compression.",
    "orbit_actor_call_duration_seconds": "Duration of the calls to the actors on this node, by type and method.",
    "orbit_server_shed_total": "Calls that this node shed, since they waited longer than `max_queue_time`.",
    # connections to others
    "orbit_transport_connections": "Open connections to an endpoint.",
    "orbit_transport_open_streams": "Calls to an endpoint that run now.",
    "orbit_transport_requests_total": "Calls to an endpoint.",
    "orbit_transport_errors_total": "Calls to an endpoint that failed.",
    "orbit_transport_latency_ms": "Moving average of the latency of successful calls to an endpoint.",
    "orbit_pool_waiting_calls": "Calls that wait for a connection to an endpoint.",
    "orbit_pool_dials_total": "Attempts to connect to an endpoint.",
    "orbit_pool_dial_failures_total": "Attempts to connect to an endpoint that failed.",
    "orbit_pool_concurrency_limit": "Unary calls that an overloaded endpoint gets at a time; absent without a limit.",
    "orbit_breaker_state": "Of an endpoint: 0 closed, 1 open or unreachable, 2 half open, 3 recovering.",
    "orbit_breaker_refused_total": "Calls that were not sent, since the breaker was `open` or the `limit` reached.",
    "orbit_balancer_endpoints": "Endpoints of a balanced target that are ready, ejected, down or idle.",
    "orbit_balancer_ejections_total": "Ejections of endpoints of a balanced target.",
    "orbit_balancer_retries_total": "Attempts of balanced calls that followed a failed one.",
    "orbit_balancer_hedges_total": "Attempts of hedged calls beyond the first.",
    # consensus
    "orbit_raft_has_leader": "1 if this node knows the leader.",
    "orbit_raft_is_leader": "1 if this node leads.",
    "orbit_raft_is_learner": "1 if this node gets the log but has no vote.",
    "orbit_raft_is_running": "0 if this node has left consensus, for example because its disk failed.",
    "orbit_raft_term": "The term of this node.",
    "orbit_raft_leader_changes_seen_total": "Leaders that this node has seen elected.",
    "orbit_raft_heartbeat_send_failures_total": "Messages to followers that failed or got no answer.",
    "orbit_raft_proposals_committed_total": "Index of the last committed entry of the log.",
    "orbit_raft_proposals_applied_total": "Index of the last entry that this node has applied.",
    "orbit_raft_proposals_pending": "Proposals of this node that wait for a majority.",
    "orbit_raft_proposals_failed_total": "Proposals of this node that failed.",
    "orbit_raft_snapshot_index": "Index of the last entry in the latest snapshot.",
    "orbit_raft_snapshot_size_bytes": "Size of the latest snapshot.",
    "orbit_raft_snapshot_restores_total": "Snapshots that this node has got from the leader.",
    "orbit_raft_wal_fsync_duration_seconds": "Time to write entries to the disk and sync it.",
    "orbit_raft_snapshot_save_duration_seconds": "Time to save a snapshot.",
    "orbit_raft_peer_round_trip_time_seconds": "Time until another member answers this node.",
    # the process
    "orbit_build_info": "1, with the versions of orbit-lite and of Python.",
    "orbit_loop_lag_seconds": "How late the event loop was when it last had something to do at a given time.",
    "orbit_tls_cert_expiry_seconds": "Time until the node's certificate expires.",
    "orbit_security_denials_total": "Calls that were refused, by what the caller lacked.",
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
    "orbit_actor_mailbox_depth": "Calls that wait in the mailboxes of all actors of this node.",
    "orbit_actor_calls_unsaved": "Calls that have run, and whose change is not yet saved.",
    "orbit_actor_moves_total": "Actors that rebalancing has moved away from this node.",
    "orbit_actor_records": "Actors of the cluster that have a saved state.",
    "orbit_actor_recorded_calls": "Calls that the cluster will make later: schedules, reminders, messages of commits.",
    "orbit_actor_recorded_calls_parked": "Recorded calls that failed too often, and wait for an operator.",
    "orbit_actor_recorded_calls_late_seconds": "How long the oldest due recorded call has waited.",
    "orbit_actor_commits_total": "Changes of actors that this node has committed.",
    "orbit_actor_commits_refused_total": "Changes of actors that were refused, since the actor lives elsewhere by now.",
    "orbit_actor_claims_total": "Actors that this node has taken over.",
    "orbit_actor_database_up": "1 while this node can use the database that `state` names.",
    "orbit_actor_database_writes_total": "Batches of commits and claims that this node wrote to the database.",
    "orbit_actor_database_conflicts_total": "Batches that were decided again, because another node changed their rows.",
    # transactions
    "orbit_tx_wounded_total": "Aborted attempts that had to make room for an older transaction.",
    "orbit_tx_committed_total": "Transactions that were committed.",
    "orbit_tx_aborted_total": "Attempts of transactions that were aborted.",
    "orbit_tx_open": "Transactions with others outside the cluster that have no decision yet.",
    "orbit_tx_in_doubt": "Transactions for whose decision this node holds locks.",
    "orbit_tx_in_doubt_oldest_seconds": "Age of the oldest transaction in doubt.",
}
