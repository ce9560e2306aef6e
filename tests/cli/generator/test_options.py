"""Custom options are extensions of the options in the descriptors, and load on request."""

import copy
import json
import pickle
import shutil
import sys

import pytest

from orbit_lite.codec.descriptors import DescriptorError, SymbolNotFound
from orbit_lite.codec.extensions import options_of
from orbit_proto.orbit.shared import NodeIdProto
from tests.helpers.programs import run_python

RULES = """syntax = "proto3";
package rules;
import "google/protobuf/descriptor.proto";
message Range { int32 least = 1; int32 most = 2; }
extend google.protobuf.MessageOptions { string table = 5000 [(weight) = 3]; }
extend google.protobuf.FieldOptions { Range range = 5000; repeated int32 levels = 5001; int32 weight = 5002; }
extend google.protobuf.EnumOptions { bool flags = 5000; }
extend google.protobuf.EnumValueOptions { string label = 5000; }
extend google.protobuf.ServiceOptions { string host = 5000; }
extend google.protobuf.MethodOptions { string route = 5000; }
extend google.protobuf.OneofOptions { bool needed = 5000; }
"""
SHOP = """edition = "2024";
package shop.v1;
import option "0.proto";
option features.enforce_naming_style = STYLE_LEGACY;
message Order {
  option (rules.table) = "orders";
  message Line { option (rules.table) = "lines"; }
  int32 itemCount = 1 [(rules.range).least = 1, (rules.range).most = 9, (rules.levels) = 3, (rules.levels) = 4];
  int32 from = 2 [(rules.weight) = 0, deprecated = true];
  int32 plain = 3;
  oneof paidBy { option (rules.needed) = true; int32 cash = 4; }
}
enum Status { option (rules.flags) = true; STATUS_NEW = 0; STATUS_PAID = 1 [(rules.label) = "Paid"]; }
service Shop {
  option (rules.host) = "shop.example";
  rpc BuyNow(Order) returns (Order) { option (rules.route) = "/buy"; }
}
service Idle {}
"""
TYPED = """\
from typing import assert_type
from orbit_lite.codec.extensions import options_of
from {0} import rules
from {0}.shop.v1 import Order, ShopBase, Status
from {1} import rules as nullable

assert_type(rules.range.get(options_of(Order, "plain")), rules.Range)
assert_type(rules.levels.get(options_of(Order, "plain")), list[int])
assert_type(nullable.table.get(options_of(Order)), str | None)
assert_type(rules.label.get(options_of(Status, "PAID")), str)
assert_type(rules.flags.get(options_of(Status)), bool)
assert_type(rules.needed.get(options_of(Order, oneof="paidBy")), bool)
assert_type(rules.host.get(options_of(ShopBase)), str)
rules.route.set(options_of(ShopBase, "buy_now"), "/")
rules.route.set(options_of(ShopBase, "buy_now"), 7)  # wrong
rules.table.get(options_of(Order, "plain"))  # wrong
rules.levels.set(options_of(Order, "plain"), ["x"])  # wrong
rules.table.clear(Order())  # wrong
"""


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(RULES, SHOP, nullable=nullable)


@pytest.fixture(scope="module")
def rules(made):
    return made.module("rules")


@pytest.fixture(scope="module")
def shop(made):
    return made.module("shop", "v1")


def run(program, folder):
    return run_python("-c", program, cwd=folder).stdout.split()


def test_each_kind_of_declaration_has_its_options(rules, shop):
    class Shop(shop.ShopBase):
        pass

    assert [rules.table.get(options_of(cls)) for cls in (shop.Order, shop.OrderLine)] == ["orders", "lines"]
    assert rules.flags.get(options_of(shop.Status)) is True
    assert rules.host.get(options_of(Shop)) == "shop.example"
    for name in ("item_count", "itemCount"):
        assert rules.range.get(options_of(shop.Order, name)) == rules.Range(least=1, most=9)
        assert rules.levels.get(options_of(shop.Order, name)) == [3, 4]
    for name in ("PAID", "STATUS_PAID"):
        assert rules.label.get(options_of(shop.Status, name)) == "Paid"
    for name in ("buy_now", "BuyNow"):
        assert rules.route.get(options_of(Shop, name)) == "/buy"


def test_an_extension_has_its_options(rules):
    assert rules.weight.get(options_of(rules.table)) == 3
    assert not rules.weight.is_set(options_of(rules.range))
    with pytest.raises(TypeError, match="no name"):
        options_of(rules.range, "least")


def test_copies_of_options_keep_their_own_custom_options(rules, shop):
    options = options_of(shop.Order, "item_count")
    options._unknown_fields += b"\xfb\x7f\x18\x01\xfc\x7f"  # a group, with a field of the number of `deprecated`
    before = bytes(options)
    copies = [copy.copy(options), copy.deepcopy(options), options.__replace__(), pickle.loads(pickle.dumps(options))]  # noqa: S301
    rules.levels.clear(options)
    assert [(bytes(other), rules.levels.get(other)) for other in copies] == [(before, [3, 4])] * 4


def test_a_oneof_has_its_options(rules, shop):
    assert rules.needed.get(options_of(shop.Order, oneof="paidBy")) is True
    with pytest.raises(SymbolNotFound, match="no field 'paidBy'; for the oneof, pass oneof='paidBy'"):
        options_of(shop.Order, "paidBy")
    for cls in (shop.Order, shop.Status):
        with pytest.raises(SymbolNotFound, match="has no oneof 'cash'"):
            options_of(cls, oneof="cash")
    with pytest.raises(TypeError, match="not both"):
        options_of(shop.Order, "cash", oneof="paidBy")


def test_a_message_with_only_an_extension_is_false(make, nullable):
    module = make(
        "syntax = 'proto2'; message M { extensions 1; } extend M { optional int32 n = 1; }", nullable=nullable
    ).module()
    message = module.M()
    module.n.set(message, 7)
    assert module.n.is_set(message)
    assert not message


def test_an_option_of_proto3_has_presence_and_stands_beside_the_standard_options(rules, shop):
    assert rules.weight.is_set(options_of(shop.Order, "from_"))
    assert options_of(shop.Order, "from_").deprecated
    assert not rules.weight.is_set(options_of(shop.Order, "plain"))
    assert not rules.weight.is_set(options_of(NodeIdProto, "key"))


def test_options_are_written_as_protoc_writes_them(made, rules, shop):
    options = options_of(shop.Order, "plain")
    rules.range.set(options, rules.Range(least=1, most=9))
    rules.levels.set(options, [3, 4])
    theirs = made.pool.FindFieldByName("shop.v1.Order.itemCount").GetOptions()
    assert options._unknown_fields == theirs.SerializeToString()
    assert not rules.range.is_set(options_of(shop.Order, "plain"))


def test_what_has_no_options_is_refused_with_its_cause(shop):
    with pytest.raises(SymbolNotFound, match="Order has no field 'other'"):
        options_of(shop.Order, "other")
    with pytest.raises(SymbolNotFound, match="IdleBase has no methods"):
        options_of(shop.IdleBase)
    for wrong in (shop.ShopStub, shop.Order(), shop.Status.PAID):
        with pytest.raises(TypeError, match="takes the class of a message, an enum or a service's Base"):
            options_of(wrong)


def test_descriptors_that_a_later_command_replaced_are_named_with_the_cure(make):
    first, second = make("syntax = 'proto3'; message M {}"), make("syntax = 'proto3'; message Other {}")
    shutil.copy(second.folder / "descriptors.binpb", first.folder)
    with pytest.raises(SymbolNotFound, match=r"descriptors\.binpb of \w+ does not describe M\. .* to one command"):
        options_of(first.module().M)


def test_a_package_without_its_descriptors_says_so(make):
    made = make("syntax = 'proto3'; message M {}")
    (made.folder / "descriptors.binpb").unlink()
    with pytest.raises(DescriptorError, match=r"has no descriptors\.binpb"):
        options_of(made.module().M)


@pytest.mark.slow
def test_an_import_loads_nothing_for_options(made):
    program = (
        "import sys\n"
        "sys.addaudithook(lambda event, what: event == 'open' and 'binpb' in str(what[0]) and print(what))\n"
        f"import {made.folder.name}.shop.v1\n"
        "print(*(name for name in sys.modules if name.endswith(('.rules', 'codec.extensions'))))\n"
        f"import {made.folder.name}.rules\n"
        "print(*(name for name in sys.modules if name.endswith('extensions.options')))"
    )
    assert run(program, made.folder.parent) == []


@pytest.mark.slow
def test_options_are_read_from_a_zip_file_whose_root_is_the_output_folder(made, tmp_path):
    archive = shutil.make_archive(tmp_path / "package", "zip", made.folder)
    program = (
        f"import sys; sys.path.insert(0, {archive!r}); import rules, shop.v1\n"
        "from orbit_lite.codec.extensions import options_of; print(rules.table.get(options_of(shop.v1.Order)))"
    )
    assert run(program, tmp_path) == ["orders"]


@pytest.mark.slow
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_a_type_checker_knows_the_message_and_the_value_of_an_extension(make, checker):
    pytest.importorskip(checker)
    if checker == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    default, none = (make(RULES, SHOP, nullable=style).folder for style in (False, True))
    (default.parent / "typed.py").write_text(TYPED.format(default.name, none.name), encoding="utf-8")
    options = ["--strict", "--output=json"] if checker == "mypy" else ["--pythonpath", sys.executable, "--outputjson"]
    arguments = ["-m", checker, *options, default.name, none.name, "typed.py"]
    said = run_python(*arguments, status=None, cwd=default.parent).stdout
    if checker == "mypy":
        found = [(error["file"], error["line"]) for error in map(json.loads, said.splitlines())]
    else:
        found = [
            (error["file"], error["range"]["start"]["line"] + 1) for error in json.loads(said)["generalDiagnostics"]
        ]
    wrong = {number for number, line in enumerate(TYPED.splitlines(), 1) if line.endswith("# wrong")}
    assert {file.endswith("typed.py") and line for file, line in found} == wrong, said
