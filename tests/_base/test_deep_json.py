"""Wherever JSON enters, too many levels give the error that other bad JSON gives there."""

import sys
from dataclasses import dataclass

import betterproto
import betterproto.lib.google.protobuf as pb
import pytest

from orbit_lite._base.json_text import parse_json
from orbit_lite.actors.store.data_dir import NAME_FILE, kept_name
from orbit_lite.cli.data.invoke import argument
from orbit_lite.cli.main import main
from orbit_lite.codec import EncodeError, Message
from orbit_lite.codec.generated import field, message
from orbit_lite.codec.well_known import Struct
from orbit_lite.errors import ConfigurationError, ParseError
from orbit_lite.model.json import parse_strictly
from orbit_lite.node.backup.archive import Archive
from orbit_lite.node.backup.keys import Keys
from orbit_lite.node.security.origin import ORIGIN_FILE, Origin
from orbit_lite.raft import StoreCorrupt
from tests.helpers.descriptors import class_of
from tests.helpers.descriptors import field as descriptor_of

pytestmark = [pytest.mark.repeated(by="network"), pytest.mark.repeated(by="plain")]

LEVELS = 100_000
TEXT = '{"inner":' * LEVELS + "{}" + "}" * LEVELS


@message("deep.Generated")
class Generated(Message):
    inner: "Generated" = field(1, "message")


@dataclass(eq=False, repr=False)
class Handwritten(Message):
    inner: "Handwritten" = betterproto.message_field(1)  # noqa: RUF009


OfPool = class_of(descriptor_of("inner", 1, pb.FieldDescriptorProtoType.TYPE_MESSAGE, type_name=".a.M"))


def nested(wrap, inner):
    for _ in range(3 * sys.getrecursionlimit()):
        inner = wrap(inner)
    return inner


@pytest.mark.parametrize(
    "parse", [parse_json, parse_strictly, Struct().from_json, Generated().from_json, OfPool().from_json]
)
def test_deep_text_raises_value_error(parse):
    with pytest.raises(ValueError, match="nested too deeply"):
        parse(TEXT)


@pytest.mark.parametrize("cls", [Generated, Handwritten, OfPool])
def test_a_deep_dict_raises_value_error(cls):
    tree = nested(lambda inner: {"inner": inner}, {})
    for read in cls.from_dict, cls().from_dict, cls().from_pydict:
        with pytest.raises(ValueError, match="nested too deeply"):
            read(tree)


@pytest.mark.parametrize("method", ["to_json", "to_dict", "to_pydict"])
def test_a_deep_message_raises_encode_error(method):
    with pytest.raises(EncodeError, match="nested too deeply"):
        getattr(nested(Generated, Generated()), method)()


@pytest.mark.parametrize(
    ("name", "read", "error"),
    [
        (NAME_FILE, kept_name, ConfigurationError),
        (ORIGIN_FILE, Origin.read, ConfigurationError),
        ("archive.json", Archive, StoreCorrupt),
        ("keys", lambda folder: Keys.parse((folder / "keys").read_text("utf-8"), str), ConfigurationError),
    ],
)
def test_a_deep_file_is_damaged(tmp_path, name, read, error):
    (tmp_path / name).write_text(TEXT, "utf-8")
    with pytest.raises(error, match="damaged"):
        read(tmp_path)


def test_a_deep_line_is_no_event_of_a_timeline(tmp_path, capsys):
    (tmp_path / "events").write_text(TEXT, "utf-8")
    assert main(["timeline", str(tmp_path / "events")]) == 1
    assert "events:1 is no event" in capsys.readouterr().err


def test_a_deep_argument_of_a_command_is_not_taken_for_text():
    with pytest.raises(ParseError, match="nested too deeply"):
        argument(TEXT)
