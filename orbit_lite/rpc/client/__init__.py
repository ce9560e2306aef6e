"""Outgoing calls. Every call to another process takes these steps, and each file decides one of them:

    options       the keyword arguments of all clients
    credentials   what this side presents to servers, and which servers it trusts
    balance/      which endpoints a service has, and which of them takes the call; absent for a single endpoint
    breaker       whether an endpoint has failed so often that it gets no call
    limit         how many calls an overloaded endpoint gets at a time; `admission` applies these two
    assignment    which connection of an endpoint takes the call, and when to dial another one
    dial          open a connection
    target        what all calls to one server share: headers, limits, interceptors
    call, unary   encode the request; `calls.retriable` sends it, and resends it if no server has processed it
    retry         whether to retry a failed call, and when; the one loop in `calls.attempts` carries that out

`pool` does this for many endpoints. A `channel` has one connection at a time to one server, which its `connector`
dials. The pool reserves such channels for calls that must not wait behind others, above all Raft's messages.

A call to a single endpoint skips the breaker and the limit until something fails. Servers shed load in
`rpc.server.shedding`, and `rpc.wire.overload` says which calls neither side may refuse. A reserved channel has the
pool's credentials, and by default its settings. It passes no breaker, and the pool drops its connection when the peer's
certificate is revoked.

A node calls other nodes through one pool for each shard. The thread that watches for stalls has its own, and so has the
client for etcd, with etcd's credentials. A machine that joins makes its first calls outside the node's pool, because it
has no credentials yet.

Some callers retry by themselves:

- Raft, announcements and other periodic work send again in their next round.
- The node or client that began a call of an actor retries it, since the actor may live elsewhere by then.
- `etcd.failover` retries a call to etcd on the next member.
"""
