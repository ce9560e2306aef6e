"""Servers that can fail, and each client that retries, with default settings."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial

from grpclib import GRPCError, Status
from grpclib.const import Cardinality, Handler

from orbit_lite import AddressableReference, GrpcTransactionMessageSender, NodeId, OrbitError, TransactionId, rpc
from orbit_lite.model import Commit
from orbit_lite.services.transactions.sender import SEND
from orbit_proto.orbit.transactions import TransactionMessageRequest, TransactionMessageResponse

HOST = "127.0.0.1"
READ, WATCH, BROKEN, WRITE = "/law.Stock/Read", "/law.Stock/Watch", "/law.Stock/Broken", "/law.Stock/Write"
RETRY = rpc.RetryConfig(idempotent_methods={READ, WATCH, BROKEN})


class Stock(AsyncExitStack):
    """One service on several ports. A request is the name of its call.

    Attributes:
        attempts: how often each call has reached a handler.
        refusals: how many attempts of each call get UNAVAILABLE.
        seconds: how long a handler takes.
        compute: what a handler does without awaiting.
        config: the settings of the clients that are made from now on.
    """

    def __init__(self, ports):
        super().__init__()
        self.ports = ports
        self.addresses = [f"{HOST}:{port}" for port in ports]
        self.attempts = Counter()
        self.refusals = 0
        self.seconds = 0
        self.compute = lambda: None
        self.servers = []
        self.config = None

    async def attempt(self, name):
        self.attempts[name] += 1
        self.compute()
        await asyncio.sleep(self.seconds)
        if self.attempts[name] <= self.refusals:
            raise GRPCError(Status.UNAVAILABLE, "try again")

    async def answer(self, call):
        await self.attempt(await call.recv_message())
        await call.send_message(b"7")

    async def commit(self, call):
        await self.attempt((await call.recv_message()).target_actor_key)
        await call.send_message(TransactionMessageResponse(success=True))

    async def fail(self, call):
        raise GRPCError(Status.UNAVAILABLE, "the index is down")

    def __mapping__(self):
        return {
            READ: Handler(self.answer, Cardinality.UNARY_UNARY, bytes, bytes),
            WRITE: Handler(self.answer, Cardinality.UNARY_UNARY, bytes, bytes),
            WATCH: Handler(self.answer, Cardinality.UNARY_STREAM, bytes, bytes),
            BROKEN: Handler(self.fail, Cardinality.UNARY_UNARY, bytes, bytes),
            SEND: Handler(self.commit, Cardinality.UNARY_UNARY, TransactionMessageRequest, TransactionMessageResponse),
        }

    async def start(self, ssl=None, **options):
        self.servers = [await self.enter_async_context(rpc.Server([self], **options)) for _ in self.ports]
        for server, port in zip(self.servers, self.ports, strict=True):
            await server.start(HOST, port, ssl=ssl)

    async def stop(self):
        for server in self.servers:
            server.close()
        for server in self.servers:
            await server.wait_closed()

    async def resolve_node(self, node):
        return self.addresses[0]

    async def resolve_addressable(self, target):
        return NodeId("stock")


async def call_on(channel, path, name):
    if path != WATCH:
        return await channel.unary_unary(path, name.encode(), bytes)
    async with channel.request(path, Cardinality.UNARY_STREAM, bytes, bytes) as call:
        await call.send_message(name.encode(), end=True)
        return [reply async for reply in call]


async def pool_for(stock):
    return await stock.enter_async_context(rpc.ConnectionPool(stock.config, retry=RETRY))


async def pool_channel(stock):
    pool = await pool_for(stock)
    return partial(call_on, pool.channel(stock.addresses[0]))


async def pool_call(stock):
    pool = await pool_for(stock)
    return lambda path, name: pool.call(stock.addresses[0], partial(call_on, path=path, name=name), method=path)


async def balanced(stock):
    return partial(call_on, rpc.BalancedChannel(stock.addresses, pool=await pool_for(stock)))


async def sender(stock):
    """Send a Commit in place of READ. The other methods share the sender's pool."""
    me = NodeId("coordinator")
    pool = await pool_for(stock)
    messages = GrpcTransactionMessageSender(me, stock, pool=pool)

    def call(path, name):
        if path != READ:
            return call_on(pool.channel(stock.addresses[0]), path, name)
        return messages.send_message(AddressableReference.of("Account", name), Commit(TransactionId.new(me)))

    return call


#: Each client, with its number of servers.
CLIENTS = {
    "pool_channel": (pool_channel, 1),
    "pool_call": (pool_call, 1),
    "balanced": (balanced, 1),
    "balanced_on_three": (balanced, 3),
    "sender": (sender, 1),
}


async def errors_of(call, count, gap=0.0):
    """Begin a call every `gap` seconds, and return the errors."""
    errors = []

    async def call_later(number):
        await asyncio.sleep(number * gap)
        try:
            await call(f"call {number}")
        except OrbitError as error:
            errors.append(error)

    await asyncio.gather(*map(call_later, range(count)))
    return errors
