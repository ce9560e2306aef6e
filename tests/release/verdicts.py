"""A server and a client that tell what each way of failing says about a call. Every release from 0.14.0 on runs them.

`verdicts.py serve` prints its port, and serves until its input ends. `verdicts.py PORT` prints the verdicts as JSON.
"""

import asyncio
import json
import logging
import sys

from grpclib.const import Cardinality, Handler

import orbit_lite as orbit
from orbit_lite.errors import DrainingError, Executed
from orbit_lite.raft import NotLeader
from orbit_lite.rpc import PermissionDenied, Unavailable, current_call
from orbit_lite.services import OrbitTransactionService

PAY = "/shop.Payments/Pay"
ERRORS = {
    "Unavailable": lambda: Unavailable("no", executed=Executed.NO),
    "PermissionDenied": lambda: PermissionDenied("no"),
    "NotLeader": lambda: NotLeader("no"),
    "DrainingError": lambda: DrainingError("no"),
}


def failure(wish):
    verb, kind = wish.split()
    error = ERRORS[kind]()
    refuse = getattr(current_call(), "refuse", None)
    return refuse(error) if verb == "refuse" and refuse else error


class Payments:
    async def pay(self, call):
        raise failure((await call.recv_message()).decode())

    def __mapping__(self):
        return {PAY: Handler(self.pay, Cardinality.UNARY_UNARY, bytes, bytes)}


class Orders:
    async def handle(self, request, *, source, attempts=0, timeout=None):
        raise failure(request.method)


class Participant:
    async def handle(self, target, message, *, sender):
        raise failure(str(target.key))

    async def resolve_addressable(self, target):
        return orbit.NodeId("shop")

    async def resolve_node(self, node):
        return f"127.0.0.1:{sys.argv[1]}"


async def serve():
    messages = OrbitTransactionService(orbit.NodeId("shop"))
    messages.set_default_handler(Participant())
    async with orbit.Server(
        [Payments(), messages, orbit.OrbitConnectionService(orbit.NodeId("shop"), Orders())]
    ) as server:
        await server.start("127.0.0.1", 0)
        print(server.port, flush=True)
        await asyncio.to_thread(sys.stdin.read)


async def verdict_of(call):
    try:
        await call
    except orbit.OrbitError as error:
        return error.executed.value
    return "ok"


async def ask(port):
    me, told = orbit.NodeId("me"), {}
    async with (
        orbit.Channel("127.0.0.1", port) as channel,
        orbit.GrpcTransactionMessageSender(me, Participant()) as sender,
    ):
        stream = orbit.services.InvocationStream(channel)
        for verb in "raise", "refuse":
            for kind in "Unavailable", "PermissionDenied", "NotLeader":
                told[f"{verb} {kind}"] = await verdict_of(channel.unary_unary(PAY, f"{verb} {kind}".encode(), bytes))
            target = orbit.AddressableReference.of("Orders", f"{verb} DrainingError")
            request = orbit.model.InvocationRequest(target, str(target.key), "[]")
            told[f"{verb} an invocation"] = await verdict_of(stream.invoke(request, timeout=30))
            told[f"{verb} a message"] = await verdict_of(
                sender.send_message(target, orbit.Commit(orbit.TransactionId.new(me)))
            )
        await stream.close()
    print(json.dumps(told))


if __name__ == "__main__":
    logging.disable()
    asyncio.run(serve() if sys.argv[1] == "serve" else ask(int(sys.argv[1])))
