"""Whatever a schema calls its parts, they stay apart in Python, and keep their names in JSON."""

import dataclasses
import shutil
import sys
from pathlib import Path

import pytest
from betterproto.lib.google.protobuf import Empty, Timestamp
from hypothesis import assume, given
from hypothesis import strategies as st

from orbit_lite.cli.generator import names
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.rpc import Server
from tests.helpers.loopback import connected_to
from tests.helpers.programs import run_python

pytestmark = pytest.mark.quick

AWKWARD = Path(__file__).with_name("awkward.proto")
WORDS = """a_b aB AB a__b A_b _1 x1 x_1 from from_ None self cls list dict int str datetime parse to_dict is_set load
name value real annotations Order OrderItem Item order_item __x d unset len attr0 _orbit Optional Message""".split()  # noqa: SIM905
SCALARS = ["int32", "sint64", "fixed32", "uint64", "bool", "string", "bytes", "double", "float"]
WELL_KNOWN = [f".google.protobuf.{name}" for name in ("Timestamp", "Int64Value", "BytesValue", "Struct", "Value")]
IMPORTS = "".join(f'import "google/protobuf/{name}.proto";' for name in ("timestamp", "wrappers", "struct"))
LABELS = {
    'syntax = "proto2";': ["optional", "repeated"],
    'syntax = "proto3";': ["", "optional", "repeated"],
    'edition = "2023";': ["", "repeated"],
    'edition = "2024"; option features.enforce_naming_style = STYLE_LEGACY;'
    "option features.default_symbol_visibility = EXPORT_ALL;": ["", "repeated"],
    'edition = "2023"; option features.message_encoding = DELIMITED;': ["", "repeated"],
}
PACKAGES = ["", "p", "p.list", "p.annotations", "p.in", "p.q_r", "p.q.r", "Upper.p"]


@st.composite
def schemas(draw):
    def one(choices):
        return draw(st.sampled_from(list(choices)))

    def words(most):
        return draw(st.lists(st.sampled_from(WORDS), min_size=1, max_size=most, unique=True))

    def message(scope, name, labels):
        types.append(f"{scope}.{name}")
        inner, *fields = words(7)
        values = "".join(f"{one(['', 'KIND_', 'NO_KIND_'])}{word} = {at};" for at, word in enumerate(words(3)))
        body = [f"message {inner} {{ enum Kind {{ {values} }} }}"]
        own = [f"{scope}.{name}.{inner}.Kind"]
        types.append(f"{scope}.{name}.{inner}")
        for number, field in enumerate(fields, 1):
            kind = one(one([SCALARS, WELL_KNOWN, types, own]))
            rest = f"{field} = {number}" + one([";", f' [json_name = "it\'s {number}"];'])
            shapes = [f"map<int32, {kind}> {rest}", f"oneof o{number} {{ {kind} {rest} }}"]
            body.append(one([*(f"{label} {kind} {rest}" for label in labels), *shapes]))
        return f"message {name} {{ {' '.join(body)} }}"

    files, types = [], []
    for at, name in enumerate(words(4)):
        syntax, package = one(LABELS), one(PACKAGES)
        imports = IMPORTS + "".join(f'import "{earlier}.proto";' for earlier in range(at))
        declared = message(package and f".{package}", name, LABELS[syntax])
        files.append("\n".join([syntax, package and f"package {package};", imports, declared]))
    return files, types


@pytest.mark.slow
@given(schema=schemas(), seed=st.integers(0, 99), unset_none=st.booleans())
def test_any_schema_means_what_it_means_to_google_protobuf(make, schema, seed, unset_none):
    files, types = schema
    made = make(*files, nullable=unset_none)
    assume(made)
    for name in types:
        made.compare(name[1:], seed)


@pytest.fixture(scope="module")
def awkward(make, nullable):
    return make(AWKWARD.read_text(encoding="utf-8"), nullable=nullable)


def test_names_that_clash_stay_apart(awkward):
    module = awkward.module("awkward", "in_")
    order = module.Order(item=module.Order_Item(self="tea"), other=module.OrderItem(7), imageURL="a", image_url="b")
    assert to_json(order) == {"item": {"self": "tea"}, "other": {"id": "7"}, "imageURL": "a", "imageUrl": "b"}
    assert {"parse_", "load", "from_", "datetime"} < {field.name for field in dataclasses.fields(order)}
    assert [getattr(module.None_, name) for name in module.None_.__members__] == list(range(1, 9))
    assert repr(module.list_) == "<extension awkward.in.list of awkward.in.Metadata>"
    assert module.Order.__doc__.strip() == 'Quotes """ and a \\backslash"'
    for seed in range(3):
        awkward.compare("awkward.in.Order", seed)


async def test_methods_of_each_kind_reach_their_handlers(awkward):
    module = awkward.module("awkward", "in_")

    class Shop(module.ShopBase):
        async def timeout(self, request):
            return module.Order(int=1)

        async def float(self, orders):
            assert [order.int async for order in orders] == [2]
            return Empty()

        async def dict_(self, moment):
            yield module.Order(int=moment.nanos)

        async def dict(self, items):
            async for item in items:
                yield module.OrderItem(len(item.str))

        async def import_(self, order):
            return order

    async with connected_to(Server([Shop()])) as channel:
        stub = module.Shop_Stub(channel)
        assert (await stub.timeout_(module.Metadata())).int == 1
        assert await stub.float(order_iterator=[module.Order(int=2)]) == Empty()
        assert [order.int async for order in stub.dict_(Timestamp(nanos=3))] == [3]
        assert [item.id async for item in stub.dict([module.Order_Item("four")])] == [4]
        with pytest.warns(DeprecationWarning, match="import_ is deprecated"):
            await stub.import_(module.Order())


@pytest.mark.slow
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_a_type_checker_passes_the_output_and_finds_a_wrong_use(make, checker):
    pytest.importorskip(checker)
    if checker == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    default, none = (make(AWKWARD.read_text(encoding="utf-8"), nullable=style).folder for style in (False, True))
    root, name = default.parent, default.name
    (root / "use.py").write_text(
        f"from {name}.awkward.in_ import Order\nOrder(int=1, list=[2])\nOrder(int='x')\n", encoding="utf-8"
    )
    (root / "enums.py").write_text(
        f"from {none.name}.awkward.in_ import None_, Order\nOrder(from_=None_.True_)\n", encoding="utf-8"
    )
    options = ["--strict"] if checker == "mypy" else ["--pythonpath", sys.executable, "--outputjson"]
    said = run_python("-m", checker, *options, name, none.name, "use.py", "enums.py", status=None, cwd=root).stdout
    assert ("Found 1 error " if checker == "mypy" else '"errorCount": 1,') in said, said
    assert "use.py" in said


@pytest.mark.parametrize(
    ("enum", "values", "members"),
    [
        ("Fare", "DAY_FARE NIGHT_FARE", "DAY_FARE NIGHT_FARE"),
        ("Access", "NO_ACCESS_GRANTED ACCESS_GRANTED", "NO_ACCESS_GRANTED GRANTED"),
        ("State", "JOB_STATE_OPEN JOB_STATE_DONE", "OPEN DONE"),
        ("State", "JOB_STATE_UNSPECIFIED STATELESS", "UNSPECIFIED STATELESS"),
        ("Job.State", "STATE_OPEN JOB_STATE_DONE", "STATE_OPEN DONE"),
        ("A", "A_B A_A_B A_1 A", "B A_A_B _1 A"),
    ],
)
def test_members_lose_only_a_prefix(enum, values, members):
    found = names.of_members(enum, {name: number for number, name in enumerate(values.split())})
    assert [found[name] for name in values.split()] == members.split()


def test_json_that_classes_of_earlier_releases_saved_is_read(make):
    module = make("""syntax = "proto3";
        enum Fare { FARE_NONE = 0; FARE_DAY = 1; NIGHT_FARE = 2; }
        message Trip { repeated Fare fares = 1; string imageURL = 2; string code = 3 [json_name = "sku"]; }
    """).module()
    trip = from_json(module.Trip, {"fares": ["DAY", "_"], "imageUrl": "a", "code": "b"})
    assert to_json(trip) == {"fares": ["FARE_DAY", "NIGHT_FARE"], "imageURL": "a", "sku": "b"}
