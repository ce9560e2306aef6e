"""The process of the scenario `message-operations`, in which our kinds of class and their peer take turns.

    python -m benchmarks.network.message_operations_side FOLDER     answers commands like side.py

The folder has the samples, and a generated package for each style. Where google.protobuf lacks an operation, its
nearest one stands in: `MessageToDict` for `to_pydict`, for example.
"""

from __future__ import annotations

import copy
import json
import math
import pickle
import sys
import time
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.network.message_operations import OPERATIONS, PEER, POOL, STYLES
from benchmarks.network.message_samples import SCALES
from benchmarks.works import check
from orbit_lite.codec import decode, encode, well_known
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.codec.plan import plan_of
from orbit_lite.codec.text import from_text, to_text

Work = Callable[[], object]

#: The least seconds of a turn. A quick operation is repeated, so that reading the clock does not count.
TURN = 0.003

#: The module of the well-known types for each style.
WELL_KNOWN = {"default": "orbit_lite.codec.well_known.default", "none": "orbit_lite.codec.well_known"}

json_format = import_module("google.protobuf.json_format")
text_format = import_module("google.protobuf.text_format")


class Shape(NamedTuple):
    """A message as a program would write it down: its class, and its set fields by the way in which they are given."""

    cls: Any
    scalars: dict[str, Any]
    numbers: dict[str, list[Any]]
    singles: dict[str, Shape]
    lists: dict[str, list[Shape]]
    maps: dict[str, dict[Any, Shape]]


def shape_of(theirs: Any, cls: Any | None) -> Shape:
    """Return the shape of google.protobuf's message for our class `cls`, or for its own class if `cls` is None."""
    shape = Shape(cls or type(theirs), {}, {}, {}, {}, {})
    ours = {} if cls is None else {field.number: field for field in plan_of(cls).fields}
    for field, value in theirs.ListFields():
        name, inner = (ours[field.number].name, ours[field.number].cls) if ours else (field.name, None)
        if field.message_type is None:
            if field.is_repeated:
                shape.numbers[name] = list(value)
            else:
                shape.scalars[name] = value
        elif field.message_type.GetOptions().map_entry:
            shape.maps[name] = {key: shape_of(item, inner) for key, item in value.items()}
        elif field.is_repeated:
            shape.lists[name] = [shape_of(item, inner) for item in value]
        else:
            shape.singles[name] = shape_of(value, inner)
    return shape


def construct(shape: Shape) -> Any:
    fields = shape.scalars | shape.numbers
    for name, single in shape.singles.items():
        fields[name] = construct(single)
    for name, items in shape.lists.items():
        fields[name] = [construct(item) for item in items]
    for name, entries in shape.maps.items():
        fields[name] = {key: construct(item) for key, item in entries.items()}
    return shape.cls(**fields)


def visit(message: Any, shape: Shape, *, assign: bool) -> None:
    """Read each set field at each depth. With `assign`, assign each single scalar instead of reading it."""
    for name, value in shape.scalars.items():
        if assign:
            setattr(message, name, value)
        else:
            getattr(message, name)
    for name in shape.numbers:
        list(getattr(message, name))
    for name, single in shape.singles.items():
        visit(getattr(message, name), single, assign=assign)
    for name, items in shape.lists.items():
        for child, item in zip(getattr(message, name), items, strict=True):
            visit(child, item, assign=assign)
    for name, entries in shape.maps.items():
        children = getattr(message, name)
        for key, item in entries.items():
            visit(children[key], item, assign=assign)


def pickled(message: Any) -> Any:
    return pickle.loads(pickle.dumps(message))  # noqa: S301  # our own


def our_works(cls: Any, theirs: Any, *, is_generated: bool) -> dict[str, Work]:
    """Return the work of each operation that this kind of class has."""
    data = theirs.SerializeToString()
    message, same, assigned = (decode(cls, data) for _ in range(3))
    shape = shape_of(theirs, cls)
    tree, text = json_format.MessageToDict(theirs), text_format.MessageToString(theirs)
    check(to_json(message) == tree and from_text(cls, text) == message and len(encode(construct(shape))) == len(data))
    works: dict[str, Work] = {
        "construct": lambda: construct(shape),
        "assign": lambda: visit(assigned, shape, assign=True),
        "read": lambda: visit(message, shape, assign=False),
        "`encode`": lambda: encode(message),
        "`decode`": lambda: decode(cls, data),
        "`Any.pack` and `unpack`": lambda: well_known.Any.pack(message).unpack(cls),
        "`==`": lambda: message == same,
        "`repr`": lambda: repr(message),
        "`copy`": lambda: copy.copy(message),
        "`deepcopy`": lambda: copy.deepcopy(message),
        "`to_json`": lambda: to_json(message),
        "`from_json`": lambda: from_json(cls, tree),
        "`to_text`": lambda: to_text(message),
        "`from_text`": lambda: from_text(cls, text),
    }
    if not is_generated:  # a pool's class cannot be pickled, and its other methods are betterproto's own
        return works
    python_tree = message.to_pydict()
    return works | {
        "`bytes` and `len`": lambda: (bytes(message), len(message)),
        "`parse`": lambda: cls().parse(data),
        "pickle": lambda: pickled(message),
        "`to_dict`": message.to_dict,
        "`from_dict`": lambda: cls.from_dict(tree),
        "`to_pydict`": message.to_pydict,
        "`from_pydict`": lambda: cls().from_pydict(python_tree),
        "JSON text, by the methods": lambda: cls().from_json(message.to_json()),
    }


def peer_works(message: Any) -> dict[str, Work]:
    """Return the work of each operation for google.protobuf."""
    cls, data, shape = type(message), message.SerializeToString(), shape_of(message, None)
    same, assigned = cls.FromString(data), cls.FromString(data)
    tree, text = json_format.MessageToDict(message), text_format.MessageToString(message)
    any_class = import_module("google.protobuf.any_pb2").Any

    def pack_and_unpack() -> None:
        packed = any_class()
        packed.Pack(message)
        packed.Unpack(cls())

    def to_dict() -> Any:
        return json_format.MessageToDict(message)

    def from_dict() -> Any:
        return json_format.ParseDict(tree, cls())

    def serialize_and_measure() -> object:
        return message.SerializeToString(), message.ByteSize()

    return {
        "construct": lambda: construct(shape),
        "assign": lambda: visit(assigned, shape, assign=True),
        "read": lambda: visit(message, shape, assign=False),
        "`encode`": message.SerializeToString,
        "`decode`": lambda: cls.FromString(data),
        "`bytes` and `len`": serialize_and_measure,
        "`parse`": lambda: cls().MergeFromString(data),
        "`Any.pack` and `unpack`": pack_and_unpack,
        "`==`": lambda: message == same,
        "`repr`": lambda: repr(message),
        "`copy`": lambda: copy.copy(message),
        "`deepcopy`": lambda: copy.deepcopy(message),
        "pickle": lambda: pickled(message),
        "`to_json`": to_dict,
        "`from_json`": from_dict,
        "`to_dict`": to_dict,
        "`from_dict`": from_dict,
        "`to_pydict`": to_dict,
        "`from_pydict`": from_dict,
        "JSON text, by the methods": lambda: json_format.Parse(json_format.MessageToJson(message), cls()),
        "`to_text`": lambda: text_format.MessageToString(message),
        "`from_text`": lambda: text_format.Parse(text, cls()),
    }


@cache
def peer_classes(folder: Path) -> Any:
    """Return google.protobuf's pool with the schema. Its generated modules come first, since pickle needs them."""
    for name in "descriptor", "struct":
        import_module(f"google.protobuf.{name}_pb2")
    pool = import_module("google.protobuf.descriptor_pool").Default()
    files = import_module("google.protobuf.descriptor_pb2").FileDescriptorSet.FromString(schema(folder))
    builder = import_module("google.protobuf.internal.builder")
    for file in files.file:
        if not file.name.startswith("google/"):
            descriptor = pool.AddSerializedFile(file.SerializeToString())
            builder.BuildTopDescriptorsAndMessages(descriptor, __name__, globals())
    return pool


@cache
def our_classes(folder: Path) -> DescriptorPool:
    pool = DescriptorPool()
    pool.add_set(schema(folder))
    return pool


def schema(folder: Path) -> bytes:
    return (folder / "schema.binpb").read_bytes()


def works_of(folder: Path, sample: str, scale: int) -> dict[str, dict[str, Work]]:
    """Return the works for one new message, by kind of class."""
    [path] = folder.glob(f"{sample}.{scale}.*.data")
    full_name = path.stem.split(".", 2)[2]
    package, _, name = full_name.rpartition(".")
    descriptor = peer_classes(folder).FindMessageTypeByName(full_name)
    theirs = import_module("google.protobuf.message_factory").GetMessageClass(descriptor).FromString(path.read_bytes())
    works = {
        PEER: peer_works(theirs),
        POOL: our_works(our_classes(folder).message(full_name), theirs, is_generated=False),
    }
    for style in STYLES:
        cls = getattr(import_module(WELL_KNOWN[style] if name == "Struct" else f"{style}.{package}"), name)
        works[style] = our_works(cls, theirs, is_generated=True)
        check(works[style].keys() == works[PEER].keys() == set(OPERATIONS))
    return works


@cache
def batch_of(folder: Path, sample: str, scale: int) -> list[dict[str, dict[str, Work]]]:
    """Return the works for as many messages as make the largest size, so that no size fits better into a cache."""
    return [works_of(folder, sample, scale) for _ in range(max(SCALES) // scale)]


def turn(works: list[Work]) -> float:
    """Return the microseconds of CPU for one run of each of the works."""
    began = time.process_time()
    count = 0
    times = 1
    while not count or time.process_time() - began < TURN:
        for work in works * times:
            work()
        count += times
        times *= 2
    return 1e6 * (time.process_time() - began) / count


def measure(folder: Path, operation: str, sample: str, seconds: float, rounds: int) -> list[dict[str, float]]:
    """Return the microseconds of each kind's fastest turn, for each size. All take at least `rounds` turns."""
    sizes = []
    for scale in SCALES:
        batch = batch_of(folder, sample, scale)
        kinds = [kind for kind, works in batch[0].items() if operation in works]
        sizes.append({kind: [message[kind][operation] for message in batch] for kind in kinds})
    best = [dict.fromkeys(size, math.inf) for size in sizes]
    end = time.process_time() + seconds
    while rounds > 0 or time.process_time() < end:
        rounds -= 1
        for size, fastest in zip(sizes, best, strict=True):
            for kind, works in size.items():
                fastest[kind] = min(fastest[kind], turn(works))
    return best


def main() -> None:
    folder = Path(sys.argv[1])
    sys.path.insert(0, str(folder))
    answer = partial(measure, folder)
    for line in sys.stdin:
        request = json.loads(line)
        del request["do"]
        print(json.dumps(answer(**request)), flush=True)


if __name__ == "__main__":
    main()
