"""Print what the codec makes of many messages and JSON values, good and spoiled. It runs on 0.9.0 and on later code.

Its argument is a style of classes. It reads the messages of message_results.txt, and prints a line for each result.
0.9.0's `protos()` has drawn them. They are kept, since each version of Hypothesis draws others, and later releases
deliberately treat a few spoiled values in another way.

The current folder has the generated packages `default` and `none`, and betterproto's own module `features`.
"""

import collections
import copy
import dataclasses
import functools
import importlib
import itertools
import operator
import random
import re
import sys
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from types import MappingProxyType

import betterproto
import betterproto.lib.google.protobuf as pb
import numpy as np

from orbit_lite.codec import decode, encode, well_known
from orbit_lite.codec._json.messages import known_class
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.codec.well_known import default

try:
    from orbit_lite.codec._json.reader import Reader
    from orbit_lite.codec._json.writer import Writer
except ImportError:  # the release
    from orbit_lite.codec._json.messages import Reader, Writer

FEATURES = "orbit.test.features"
NAMES = [
    *(f"{FEATURES}.{name}" for name in ("Scalars", "Optionals", "Repeated", "Maps", "Choice", "Tree", "WellKnown")),
    *(f"{FEATURES}.Edges", "old.Record", "old.Bag"),
    *(f"google.protobuf.{name}" for name in ("Struct", "Value", "ListValue", "Any", "Timestamp", "FloatValue")),
]
URL = "type.googleapis.com/"
SPOILS = 12  # of each message, and of its JSON


def odd_values():
    """Return new values by groups. A group's values resemble each other, so they often fit the same field."""
    return [
        [0, 1, -1, 7, True, False, 16_384, 2**28, 2**31, -(2**31) - 1, 2**32, 2**63, 2**64, 10**400, np.int16(20_000)],
        [0.0, -0.0, 0.1, 1 / 3, 1e-60, 1e39, 16_777_217.0, 2.0, float("nan"), float("inf"), 3, np.float32(0.1)],
        [np.float64(1.5), np.int64(0), np.uint8(200), np.bool_(1), np.str_("é"), Decimal(1), None],
        ["", "é", "\udcc3\udca9", "\udcff", "\ud800", "1", "-0", "01", "1e3", " 1", "1_0", "٣", "9" * 19, "-5", "NaN"],
        ["true", "RED", "COLOUR_RED", "LOW", "NULL_VALUE", "AQ", "1.5s", "aB,c", f"{URL}old.Part", f"{URL}no.Such"],
        ["2024-02-30T00:00:00Z", "2024-01-01T24:00:00Z", "0001-01-01T00:00:00+01:00", "2024-01-01T01:02:03.4Z"],
        ["2024-01-01", "2024-01-01T01:02:03.123456789-02:30", "0000-01-01T00:00:00Z", "2024-01-01T00:00:60Z"],
        [b"", b"AQ==", b"\xff", bytearray(b"a")],
        [
            datetime(1970, 1, 1, tzinfo=UTC),
            datetime(1, 1, 1),  # noqa: DTZ001  # without a zone
            datetime.min.replace(tzinfo=timezone(timedelta(hours=1))),
        ],
        [timedelta(0), timedelta.max, well_known.NanoTimedelta.from_nanoseconds(-1_000_000_001)],
        [[], (), [None], [[]], (1, 2), ["a"], [0.1], [{}], np.array([1, 2]), np.array([0.1], "f"), np.array([])],
        [{}, {"a": 1}, {1: 1, "1": 2}, {"0": 1, "-0": 1}, MappingProxyType({"a": "b"}), collections.OrderedDict(a=())],
        [{"@type": f"{URL}google.protobuf.{name}", "value": {"a": [1]}} for name in ("Empty", "Struct", "Duration")],
        [module.Value(number_value=1) for module in (pb, default, well_known)] + [default.Value(), pb.Empty()],
        [module.Struct.from_dict({"a": [1]}) for module in (pb, default, well_known)],
    ]


def odd_value(draw, like=None):
    groups = odd_values()
    similar = [group for group in groups if isinstance(like, type(group[0]))]
    return draw.choice(draw.choice(similar if similar and draw.random() < 0.7 else groups))


def containers(value):
    """Yield each message, dict and list inside the value."""
    if isinstance(value, betterproto.Message):
        items = [item for name, item in sorted(vars(value).items()) if name != "_group_current"]
    elif isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
    else:
        return
    yield value
    for item in items:
        yield from containers(item)


def holds_bytes(message, name):
    declared = message._betterproto.meta_by_field_name[name]
    return "bytes" in (declared.proto_type, declared.wraps)


def spoil(value, draw):
    """Change one place of a message or a JSON value, and return the whole."""
    target = draw.choice([*containers(value)] or [None])
    if target is None:
        return odd_value(draw, value)
    if isinstance(target, list):
        target.insert(draw.randint(0, len(target)), odd_value(draw, target[0] if target else None))
    elif isinstance(target, dict):
        key = draw.choice([*target] or ["name"])
        snake = re.sub("[A-Z]", lambda match: f"_{match[0].lower()}", str(key))
        other_key = draw.choice([snake, snake, f"{key}x", "aInt32", "[old.note]", "[no]", 1, True, 2**40, "\udcff"])
        match draw.randrange(5):
            case 0:
                target.pop(key, None)
            case 1:
                target[other_key] = target.get(key)
            case _:
                target[key] = odd_value(draw, target.get(key))
    else:
        while fields := dataclasses.fields(target):
            name = draw.choice(fields).name
            before = getattr(target, name, None)  # a read may store an empty value
            if isinstance(before, betterproto.Message) and draw.random() < 0.7:
                target = before
                continue
            if draw.random() < 0.05:
                vars(target)["_unknown_fields"] = draw.choice([b"\x08\x01", b"\xa2\x06\x01a", b"\xaa\x06\x01\xff"])
            elif draw.random() < 0.9:
                odd = odd_value(draw, before)
                if not (isinstance(odd, np.ndarray) and holds_bytes(target, name)):  # 0.9.0 refused such a buffer
                    setattr(target, name, odd)
            break
    return value


def exactly(value):
    """Return a form of the value that shows each class, and the order of keys."""
    if isinstance(value, betterproto.Message):
        return type(value), [(name, exactly(item)) for name, item in sorted(vars(value).items())]
    if isinstance(value, dict):
        return {key: exactly(item) for key, item in value.items()}
    if isinstance(value, list):
        return [exactly(item) for item in value]
    return (type(value).__name__, int(value)) if isinstance(value, betterproto.Enum) else value


def report(label, function, *arguments, **options):
    try:
        result = f"gives {exactly(function(*arguments, **options))!a}"
    except Exception as error:  # noqa: BLE001  # its class is the result
        result = f"raises {type(error).__name__} {getattr(error, 'path', '')!a} {str(error)!a}"
    print(label, re.sub(" at 0x[0-9a-f]+", "", result))


def report_writing(label, message, types):
    report(f"{label} to_json", to_json, message, types=types)
    report(f"{label} to_json defaults", to_json, message, types=types, defaults=True)
    report(f"{label} saved", Writer(False, types).write, message)
    report(f"{label} encode", encode, message)
    if hasattr(message, "_orbit_prepare"):  # other classes have betterproto's methods
        report(f"{label} to_dict", message.to_dict)
        report(f"{label} to_pydict", message.to_pydict)
        report(f"{label} to_dict defaults", message.to_dict, betterproto.Casing.SNAKE, include_default_values=True)


def report_reading(label, cls, value, types, data=b""):
    report(f"{label} from_json", from_json, cls, value, types=types)
    report(f"{label} from_json lenient", from_json, cls, value, types=types, ignore_unknown=True)
    report(f"{label} loaded", Reader(types, complete=False).read, cls, value)
    if hasattr(cls, "_orbit_prepare"):
        report(f"{label} from_dict", cls.from_dict, value)
        report(f"{label} from_pydict", decode(cls, data).from_pydict, value)


def report_message(label, cls, data, types):
    message = decode(cls, data)
    report_writing(label, message, types)
    try:
        tree = to_json(message, types=types)
    except Exception:  # noqa: BLE001  # reported above
        tree = {}
    report_reading(label, cls, tree, types, data)
    for turn in range(SPOILS):
        seed = f"{label} spoil {turn}"
        spoiled, twin = (spoil(decode(cls, data), random.Random(seed)) for _ in range(2))
        for pair in (spoiled, twin), (spoiled, message), (message, spoiled):
            report(f"{seed} ==", operator.eq, *pair)
        draw = random.Random(f"{seed} again")
        value = spoil(copy.deepcopy(tree), draw)
        if turn % 3 == 0:  # of two faults, the same must be reported
            spoil(spoiled, draw)
            value = spoil(value, draw)
        report_writing(seed, spoiled, types)
        report_reading(seed, cls, value, types, data)


def report_depths(class_of, types):
    tree, value, items = map(class_of, (f"{FEATURES}.Tree", "google.protobuf.Value", "google.protobuf.ListValue"))
    for depth in 48, 49, 50, 51, 99, 100, 101, 202:

        def nested(wrap, core, depth=depth):
            return functools.reduce(lambda inner, _: wrap(inner), range(depth), core)

        label = f"depth {depth}"
        report(label, to_json, nested(lambda inner: tree(left=inner), tree(name="a")))
        report(label, from_json, tree, nested(lambda inner: {"children": [inner]}, {}))
        if depth < 99:
            report_writing(label, nested(lambda inner: value(list_value=items(values=[inner])), value()), types)
            for wrap, core in itertools.product((lambda inner: [inner], lambda inner: {"k": inner}), (1, {}, ())):
                report_reading(label, value, nested(wrap, core), types)
                report_reading(label, class_of(f"{FEATURES}.WellKnown"), {"struct": {"k": nested(wrap, core)}}, types)


def classes(style):
    """Return the functions that find a class of this style for a test, and for an Any."""
    if style == "pool":
        pool = DescriptorPool()
        pool.add_set(Path("default/descriptors.binpb").read_bytes())
        return pool.message, pool.message
    if style == "betterproto":
        modules = {FEATURES: importlib.import_module("features"), "google.protobuf": pb, "old": None}
    else:
        modules = {name: importlib.import_module(f"{style}.{name}") for name in (FEATURES, "old")}
        modules["google.protobuf"] = default if style == "default" else well_known

    def class_of(full_name):
        package, _, name = full_name.rpartition(".")
        return modules[package] and getattr(modules[package], name)

    return class_of, known_class


def main(style):
    class_of, types = classes(style)
    for number, line in enumerate(Path(__file__).with_suffix(".txt").read_text(encoding="ascii").splitlines()):
        name, data = line.split(":")
        if cls := class_of(name):
            report_message(f"{number} {name}", cls, bytes.fromhex(data), types)
    report_depths(class_of, types)


if __name__ == "__main__":
    sys.path.insert(0, "")
    main(sys.argv[1])
