"""Generated packages, and google.protobuf's classes of the same descriptors as their oracle."""

import importlib.resources
import itertools
import json
import random
import sys

import pytest

from orbit_lite.cli.generator import protoc
from orbit_lite.codec import decode, encode
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.codec.plan import CLASSES

#: By google.protobuf's `cpp_type`.
SCALARS = {
    1: [0, 1, -1, 300, 70_000, 2**31 - 1],
    2: [0, 200, 2**21, 2**28, -(2**63)],
    3: [0, 127, 128, 2**32 - 1],
    4: [0, 16_383, 16_384, 2**64 - 1],
    5: [0.0, -0.0, 1.5, float("inf")],
    6: [0.0, -2.25],
    7: [False, True],
    9: ["", "é", "text"],
}
#: Types with rules of their own, as JSON.
WELL_KNOWN = {
    "Any": [{"@type": "type.googleapis.com/google.protobuf.Duration", "value": "1s"}],
    "Duration": ["0s", "-1.000001s", "-0.000000001s"],
    "FieldMask": ["aB,c"],
    "ListValue": [[], [1, None]],
    "Struct": [{}, {"fields": {"a": [True]}}],
    "Timestamp": ["1970-01-01T00:00:00Z", "2030-01-01T12:00:00.500Z", "1969-12-31T23:59:59.999999999Z"],
    "Value": [None, "x", {"a": 1}],
}


class Made:
    """A generated package in a folder on `sys.path`."""

    def __init__(self, folder, files, pool):
        self.folder, self.pool = folder, pool
        for path, content in files.items():
            protoc.write(folder / path, content)
        importlib.invalidate_caches()
        for path in sorted(files, reverse=True):
            self.module(*path.parent.parts)
        self.classes = {name: cls for name, cls in CLASSES.items() if cls.__module__.split(".")[0] == folder.name}

    def module(self, *path):
        return importlib.import_module(".".join((self.folder.name, *path)))

    def theirs(self, name):
        from google.protobuf import message_factory

        return message_factory.GetMessageClass(self.pool.FindMessageTypeByName(name))

    def filled(self, name, seed):
        return fill(self.theirs(name)(), random.Random(seed), 2)

    def compare(self, name, seed):
        """Assert that a message of google.protobuf means the same in our class, by every way in and out."""
        from google.protobuf import json_format

        theirs, cls = self.filled(name, seed), self.classes[name]
        ours, says = decode(cls, theirs.SerializeToString()), json_format.MessageToDict(theirs)
        assert to_json(ours) == json.loads(ours.to_json()) == says
        assert len(encode(ours)) == theirs.ByteSize()
        copies = [ours, from_json(cls, says), cls.from_dict(ours.to_dict())]
        by_proto_names = json_format.MessageToDict(theirs, preserving_proto_field_name=True)
        if not any(map(has_ambiguous_names, map(self.pool.FindMessageTypeByName, self.classes))):
            copies.append(from_json(cls, by_proto_names))
        for copy in (*copies, cls().from_json(json.dumps(says)), cls().from_pydict(ours.to_pydict())):
            assert theirs.FromString(encode(copy)) == theirs


def has_ambiguous_names(message):
    return any(one.name == other.json_name for one, other in itertools.permutations(message.fields, 2))


def fill(message, draw, depth):
    from google.protobuf import duration_pb2, json_format  # noqa: F401  # an Any holds a Duration

    def scalar(field):
        if field.enum_type:
            return draw.choice(field.enum_type.values).number
        return draw.choice([b"", b"\xff"] if field.type == field.TYPE_BYTES else SCALARS[field.cpp_type])

    message.SetInParent()
    package, _, name = message.DESCRIPTOR.full_name.rpartition(".")
    if package == "google.protobuf" and name in WELL_KNOWN:
        return json_format.ParseDict(draw.choice(WELL_KNOWN[name]), message)
    for field in message.DESCRIPTOR.fields:
        if not field.is_required and (draw.random() < 0.3 or (field.message_type and depth <= 0)):
            continue
        target = getattr(message, field.name)
        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            if value.message_type:
                fill(target[scalar(key)], draw, depth - 1)
            else:
                target[scalar(key)] = scalar(value)
        elif field.message_type:
            fill(target.add() if field.is_repeated else target, draw, depth - 1)
        elif field.is_repeated:
            target.extend(scalar(field) for _ in range(3))
        else:
            setattr(message, field.name, scalar(field))
    return message


@pytest.fixture(scope="session")
def install(tmp_path_factory):
    """Return a function from generated files, and Google's pool of their descriptors, to their package."""
    root, numbers = tmp_path_factory.mktemp("generated"), itertools.count()

    def install(files, pool=None):
        return Made(root / f"made{next(numbers)}", files, pool)

    sys.path.insert(0, str(root))
    yield install
    sys.path.remove(str(root))


@pytest.fixture(scope="session", params=[False, True], ids=["default", "unset-none"])
def nullable(request):
    """Each style of generated classes in turn."""
    return request.param
