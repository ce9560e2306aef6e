"""A correct service, and subclasses with one planted fault each. The tests generate `carts_proto` first."""

import asyncio
import uuid

from carts_proto.carts import Cart, CartsBase, Size, Total

from orbit_lite.codec.well_known import Empty
from orbit_lite.rpc import InvalidArgument, NotFound


class Carts(CartsBase):
    new_id = staticmethod(uuid.uuid4)

    def __init__(self):
        self.owners = {}
        self.lines = {}

    def lines_of(self, cart_id):
        if cart_id not in self.owners:
            raise NotFound("no such cart")
        return self.lines[cart_id]  # UseAfterDelete

    async def create_cart(self, cart):
        if not cart.owner:
            raise InvalidArgument("the owner is missing")
        cart.id = str(self.new_id())
        self.owners[cart.id] = cart.owner
        self.lines[cart.id] = []
        return cart

    async def add_line(self, addition):
        if addition.line is None:
            raise InvalidArgument("the line is missing")
        self.lines_of(addition.cart_id).append(addition.line)
        return Cart(id=addition.cart_id)

    async def checkout(self, cart):
        return Total(cents=len(self.lines_of(cart.id)))

    async def delete_cart(self, cart):
        self.owners.pop(cart.id, None)
        return Empty()

    async def list_owners(self, empty):
        for owner in list(self.owners.values()):
            yield Cart(owner=owner)

    async def price(self, line):
        return Total(cents=line.count)

    async def average(self, lines):
        counts = [line.count async for line in lines]
        return Total(cents=sum(counts) // max(1, len(counts)))

    async def scan(self, lines):
        async for line in lines:
            yield line


class UnsetMessage(Carts):
    async def add_line(self, addition):
        self.lines_of(addition.cart_id).append(addition.line.name)  # UnsetMessage
        return Cart()


class EmptyStream(Carts):
    async def average(self, lines):
        counts = [line.count async for line in lines]
        return Total(cents=sum(counts) // len(counts))  # EmptyStream


class Overflow(Carts):
    async def price(self, line):
        return Total(cents=line.count * 450)


class UnknownEnum(Carts):
    async def price(self, line):
        return Total(cents={Size.SMALL: 1, Size.LARGE: 2}[line.size])  # UnknownEnum


class Hang(Carts):
    async def price(self, line):
        if line.count < 0:
            await asyncio.Event().wait()
        return Total()


class SecondMessage(Carts):
    async def scan(self, lines):
        previous = None
        async for line in lines:
            if previous is not None:
                line.code = previous.name.encode("ascii")  # SecondMessage
            previous = line
            yield line


class UseAfterDelete(Carts):
    async def delete_cart(self, cart):
        self.lines.pop(cart.id, None)
        return Empty()


class StoredZero(Carts):
    async def checkout(self, cart):
        return Total(cents=sum(100 // line.count for line in self.lines_of(cart.id)))  # StoredZero


class Duplicate(Carts):
    async def create_cart(self, cart):
        if cart.owner in self.owners.values():
            raise LookupError("the owner has a cart")  # Duplicate
        return await super().create_cart(cart)


class PoisonedList(Carts):
    async def list_owners(self, empty):
        for owner in list(self.owners.values()):
            yield Cart(owner=owner.encode("ascii").decode())  # PoisonedList
