"""Outgoing calls. Every call to another process takes these steps, and each file decides one of them:

    credentials   what this side presents to servers, and which servers it trusts
    balance/      which endpoints a service has, and which of them takes the call; absent for a single endpoint
    breaker       whether an endpoint has failed so often that it gets no call
    limit         how many calls an overloaded endpoint gets at a time; `admission` applies these two
    assignment    which connection of an endpoint takes the call, and when to dial another one
    dial          open a connection
    target        what all calls to one server share: headers, limits, interceptors
    call, unary   send the request, and resend it if no server has processed it
    retry         whether to retry a failed call, and when

`pool` does this for many endpoints. A `channel` has one connection at a time to one server. The pool reserves such
channels for calls that must not wait behind others, above all Raft's messages.
"""

from orbit_lite import _lazy

_lazy.offer(__name__)
