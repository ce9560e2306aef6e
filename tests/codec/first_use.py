"""A program in which threads meet at the first use of generated classes. It needs no library for tests.

Its argument is the number of rounds. Each round declares new classes, and uses them until they have their own code.
"""

import copy
import dataclasses
import inspect
import pickle
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from types import ModuleType

from orbit_lite.codec import decode, encode

#: As the generator writes them.
SOURCE = """
import datetime
import orbit_lite.codec.generated as orbit

@orbit.message("first_use.Order")
class Order(Base):
    number: int = orbit.field(1, "int32", empty=0)
    lines: "list[Line]" = orbit.field(2, "message", empty=list)
    at: "datetime.datetime | None" = orbit.field(3, "message", optional=True)
    card: "str | None" = orbit.field(4, "string", optional=True, group="payment")
    notes: dict[str, str] = orbit.field(20, "map", map_types=("string", "string"), empty=dict)

@orbit.message("first_use.Line")
class Line(Base):
    sku: str = orbit.field(1, "string", empty="")
    tags: list[str] = orbit.field(2, "string", empty=list)
"""
BASES = ("Message", "NullableMessage")
FIELDS = ["number", "lines", "at", "card", "notes"]
DATA = bytes.fromhex("0807 1203 0a0161 1a02 0801 2201 63 a201 06 0a016b 120176")


def new_module(base):
    """Return a module whose classes nothing has used."""
    module = ModuleType("orbit_first_use")
    sys.modules[module.__name__] = module
    exec(SOURCE.replace("Base", f"orbit.{base}"), vars(module))  # noqa: S102
    return module


def new_order(module):
    return module.Order(7, [module.Line("a")], datetime.fromtimestamp(1, UTC), card="c", notes={"k": "v"})


def send(module):
    assert encode(new_order(module)) == DATA


def receive(module):
    order = decode(module.Order, DATA)
    assert (order.number, order.lines[0].sku, order.lines[0].tags, order.card) == (7, "a", [], "c")
    assert order == new_order(module)


def inspect_fields(module):
    assert [field.name for field in dataclasses.fields(module.Order)] == FIELDS
    assert list(module.Order.__match_args__) == FIELDS
    assert dataclasses.replace(module.Line("a"), tags=["b"]) == module.Line("a", ["b"])


def inspect_constructor(module):
    decode(module.Order, b"")
    assert list(inspect.signature(module.Order).parameters)[: len(FIELDS)] == FIELDS


def ask_betterproto(module):
    assert list(module.Order._betterproto.meta_by_field_name) == FIELDS
    assert module.Line("a").to_dict() == {"sku": "a"}


def duplicate(module):
    assert bytes(copy.deepcopy(pickle.loads(pickle.dumps(new_order(module))))) == DATA  # noqa: S301


def derive(module):
    child = dataclasses.make_dataclass("Child", [], bases=(module.Line,), eq=False, repr=False)
    assert encode(child("a")) == b"\x0a\x01a"


USES = (send, receive, inspect_fields, inspect_constructor, ask_betterproto, duplicate, derive)


def use_all(module, first, together):
    together.wait()
    first(module)
    for _ in range(4):
        send(module)
        receive(module)
    for use in USES:
        use(module)


def main(rounds):
    sys.setswitchinterval(0.00001)
    with ThreadPoolExecutor(len(USES)) as threads:
        for number in range(rounds):
            module = new_module(BASES[number % 2])
            together = threading.Barrier(len(USES))
            for done in [threads.submit(use_all, module, first, together) for first in USES]:
                done.result()


if __name__ == "__main__":
    main(int(sys.argv[1]))
