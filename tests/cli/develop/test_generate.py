"""generate: a user's own .proto files become modules that this library serves and calls."""

from __future__ import annotations

import importlib
import json
import shlex
import shutil
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import betterproto
import pytest

import orbit_lite.codec
from orbit_lite.cli.generator import protoc
from orbit_lite.codec import decode, encode
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.rpc import Channel, Server
from tests.cli.program import Orbit
from tests.helpers.programs import run_python

pytestmark = [pytest.mark.quick, pytest.mark.repeated(by="isolated")]

SHOP = """\
syntax = "proto3";
package shop.v1;

import "google/protobuf/timestamp.proto";
import "money.proto";

message Order {
  message Line {
    string article = 1;
    sint32 amount = 2;
  }
  uint64 number = 1;
  repeated Line lines = 2;
  map<string, Line> by_name = 3;
  oneof payment {
    Money cash = 4;
    string card = 5;
  }
  google.protobuf.Timestamp at = 6;
}
"""
MONEY = 'syntax = "proto3";\npackage shop.v1;\nmessage Money { int64 cents = 1; }\n'
SERVICE = """\
syntax = "proto3";
package shop.api;

import "shop.proto";

service Shop {
  rpc Buy(shop.v1.Order) returns (shop.v1.Order);
  rpc Repeat(shop.v1.Order) returns (stream shop.v1.Order);
}
"""


@pytest.fixture
def protos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with .proto files, in a folder that is the current one."""
    pytest.importorskip("grpc_tools", reason="the extra `generate` is not installed")
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "protos"
    folder.mkdir()
    for name, text in (("shop", SHOP), ("money", MONEY), ("service", SERVICE)):
        (folder / f"{name}.proto").write_text(text, encoding="utf-8")
    return folder


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The name of a package that the test may create in its folder and import."""
    name = f"shop_{tmp_path.name.replace('-', '_')}"
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield name
    for module in [module for module in sys.modules if module.partition(".")[0] == name]:
        del sys.modules[module]


async def test_generated_messages_and_stubs_work_with_server_and_channel(
    orbit: Orbit, protos: Path, package: str
) -> None:
    told = orbit("generate", "-I", protos, "-o", package, "service.proto")
    assert (told.status, told.err) == (0, "")
    modules = [f"{folder}__init__.py" for folder in ("shop/", "shop/api/", "shop/v1/")]
    assert told.out.split() == [str(Path(package, path)) for path in ("__init__.py", "descriptors.binpb", *modules)]
    v1, api = (importlib.import_module(f"{package}.shop.{name}") for name in ("v1", "api"))
    assert issubclass(v1.Order, orbit_lite.codec.Message)
    assert issubclass(api.ShopStub, orbit_lite.codec.ServiceStub)

    tea = v1.OrderLine("tea", -2)
    order = v1.Order(number=2**64 - 1, lines=[tea], by_name={"tea": tea}, cash=v1.Money(250))
    assert decode(v1.Order, encode(order)) == order

    class Shop(api.ShopBase):  # type: ignore[name-defined,misc]  # made a moment ago
        async def buy(self, order: Any) -> Any:
            order.card = f"{order.cash.cents} on the card"
            return order

        async def repeat(self, order: Any) -> Any:
            for line in order.lines * 2:
                yield v1.Order(lines=[line])

    server = Server([Shop()])
    await server.start("127.0.0.1", 0)
    async with server, Channel("127.0.0.1", server.port) as channel:
        stub = api.ShopStub(channel)
        assert betterproto.which_one_of(await stub.buy(order), "payment") == ("card", "250 on the card")
        assert [reply.lines async for reply in stub.repeat(order)] == [[tea], [tea]]
        replies = stub.repeat(order)
        await anext(replies)
        await replies.aclose()
        assert channel.open_streams == 0


@pytest.mark.slow
def test_the_descriptors_of_the_files_and_their_imports_lie_beside_them(orbit: Orbit, protos: Path) -> None:
    orbit("generate", "-I", protos, "-o", "out", "protos/service.proto")
    pool = DescriptorPool()
    pool.add_set(Path("out/descriptors.binpb").read_bytes())
    assert [method.path for method in pool.service("shop.api.Shop").methods] == [
        "/shop.api.Shop/Buy",
        "/shop.api.Shop/Repeat",
    ]


@pytest.mark.slow
def test_check_says_what_would_change_and_writes_nothing(orbit: Orbit, protos: Path) -> None:
    arguments = ("generate", "-I", protos, "-o", "out", "protos/money.proto")
    told = orbit(*arguments, "--check")
    assert told.status == 1
    assert "out/shop/v1/__init__.py: missing\n" in told.out
    assert "without --check" in told.err
    assert not Path("out").exists()

    assert orbit(*arguments).status == 0
    told = orbit(*arguments, "--check")
    assert (told.status, told.out, told.err) == (0, "", "")
    assert orbit(*arguments).out == ""

    (protos / "money.proto").write_text(MONEY.replace("cents", "pence"), encoding="utf-8")
    before = Path("out/shop/v1/__init__.py").read_bytes()
    told = orbit(*arguments, "--check", "--json")
    assert (told.status, told.err) == (1, "")
    assert {"file": "out/shop/v1/__init__.py", "state": "differs"} in told.document
    assert Path("out/shop/v1/__init__.py").read_bytes() == before


def test_a_checkout_with_crlf_is_up_to_date_until_a_file_really_changes(orbit: Orbit, protos: Path) -> None:
    commented = MONEY.replace("message", "// An amount,\n//\n//   in cents.\nmessage")
    commented += "/* Two\n * lines. */\nmessage Purse { Money money = 1; }\n"
    (protos / "money.proto").write_bytes(commented.encode())
    arguments = ("generate", "-I", protos, "-o", "out", "protos/money.proto")
    assert orbit(*arguments).status == 0
    for file in (protos / "money.proto", *Path("out").rglob("*.py")):
        file.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))

    told = orbit(*arguments, "--check")
    assert (told.status, told.out) == (0, "")

    (protos / "money.proto").write_text(commented.replace("cents", "pence"), newline="\r\n", encoding="utf-8")
    assert "out/shop/v1/__init__.py: differs" in orbit(*arguments, "--check").out.replace("\\", "/")


@pytest.mark.slow
def test_files_that_were_not_generated_are_left_alone(orbit: Orbit, protos: Path) -> None:
    own = Path("out/shop/__init__.py")
    own.parent.mkdir(parents=True)
    own.write_text("ANSWER = 42\n")
    assert orbit("generate", "-I", protos, "-o", "out", "money.proto").status == 0
    assert own.read_text(encoding="utf-8") == "ANSWER = 42\n"

    (protos / "own.proto").write_text('syntax = "proto3"; package shop; message Answer {}')
    told = orbit("generate", "-I", protos, "-o", "out", "own.proto")
    assert told.status == 1
    assert "'out/shop/__init__.py' was not generated, and is not overwritten" in told.err
    assert own.read_text(encoding="utf-8") == "ANSWER = 42\n"


def test_every_mistake_in_a_file_is_shown_with_its_line(orbit: Orbit, protos: Path) -> None:
    (protos / "bad.proto").write_text(SHOP.replace("sint32", "sint33").replace("uint64", "uint65"), encoding="utf-8")
    told = orbit("generate", "-I", protos, "-o", "out", "bad.proto")
    assert (told.status, told.out) == (1, "")
    assert 'bad.proto:10:5: "sint33" is not defined.' in told.err
    assert 'bad.proto:12:3: "uint65" is not defined.' in told.err
    assert "Traceback" not in told.err
    assert not Path("out").exists()

    as_json = orbit("generate", "-I", protos, "-o", "out", "bad.proto", "--json")
    assert json.loads(as_json.err)["error"]["orb_code"] == "ORB-1502"


@pytest.mark.slow
def test_warnings_are_passed_on(orbit: Orbit, protos: Path) -> None:
    (protos / "lax.proto").write_text('syntax = "proto3";\nimport "money.proto";\nmessage Lax {}\n')
    told = orbit("generate", "-I", protos, "-o", "out", "lax.proto")
    assert told.status == 0
    assert "lax.proto:2:1: warning: Import money.proto is unused." in told.err


def test_a_missing_file_is_named(orbit: Orbit, protos: Path) -> None:
    told = orbit("generate", "-I", protos, "-o", "out", "shopp.proto")
    assert told.status == 1
    assert told.err.startswith("error: no file 'shopp.proto' here or in ")


@pytest.mark.parametrize("is_free_threaded", [False, True])
def test_without_protoc_the_error_says_how_this_python_gets_it(orbit, monkeypatch, is_free_threaded):
    monkeypatch.setitem(sysconfig.get_config_vars(), "Py_GIL_DISABLED", int(is_free_threaded))
    monkeypatch.setattr(protoc, "find_spec", lambda name: None)
    monkeypatch.setenv("PATH", "")
    told = orbit("generate", "-o", "out", "shop.proto")
    assert told.status == 1
    assert "grpc_tools, " in told.err
    has_wheel = sys.implementation.name == "cpython" and not is_free_threaded
    assert ('python -m pip install "orbit-lite[generate]"' in told.err) is has_wheel
    assert ("the system's protoc" in told.err) is not has_wheel


def test_a_descriptor_set_needs_no_protoc(orbit, tmp_path, monkeypatch):
    monkeypatch.setattr(protoc, "find_spec", lambda name: None)
    monkeypatch.setenv("PATH", "")
    codec, arguments = Path(__file__).parents[2] / "codec", ("generate", "-o", tmp_path / "out", "--descriptor-set")
    assert "is not a valid descriptor set" in orbit(*arguments, codec / "features.proto").err
    assert "has no file 'other.proto'" in orbit(*arguments, codec / "features.binpb", "other.proto").err
    assert orbit(*arguments[:-1]).status == 2
    assert not (tmp_path / "out").exists()
    assert orbit(*arguments, codec / "features.binpb").status == 0
    assert "class Scalars(" in (tmp_path / "out/orbit/test/features/__init__.py").read_text(encoding="utf-8")


def test_a_part_of_a_package_does_not_replace_the_whole(orbit, protos, package):
    command = ("generate", "-I", protos, "-o", package)
    orbit(*command, "shop.proto")
    before = protoc.read_tree(Path(package))

    told = orbit(*command, "money.proto")
    assert told.status != 0
    assert "would lose the classes of shop.proto" in told.err
    assert protoc.read_tree(Path(package)) == before

    (protos / "shop.proto").unlink()
    told = orbit(*command, "money.proto")
    assert told.status == 0
    assert "loses the classes of shop.proto" in told.err
    assert "class Order" not in Path(package, "shop/v1/__init__.py").read_text(encoding="utf-8")


@pytest.mark.parametrize("folder", ["protos", "vendor/schemas"])
def test_the_advice_on_a_missing_import_works(orbit, protos, folder):
    Path(folder).mkdir(parents=True, exist_ok=True)
    (protos / "money.proto").rename(Path(folder, "money.proto"))
    command = ("generate", "-o", "out", "protos/shop.proto")
    told = orbit(*command)
    assert told.status == 1
    [advice] = [line for line in told.err.splitlines() if ": pass -I" in line]
    assert orbit(*command, *shlex.split(advice.partition(": pass ")[2].removesuffix("(ORB-1502)"))).status == 0


def test_an_import_that_is_nowhere_near_gets_advice_without_a_folder(orbit, protos):
    (protos / "money.proto").unlink()
    assert "add a -I for the folder that has money.proto" in orbit("generate", "-o", "out", "protos/shop.proto").err


def test_ruff_leaves_generated_files_alone_under_any_settings(orbit, protos):
    pytest.importorskip("ruff")
    assert orbit("generate", "-I", protos, "-o", "out", "service.proto").status == 0
    for command in (
        "check",
        "check --select ALL",
        "check --select ALL --preview",
        "check --select RUF100,RUF102",
        "format --check",
        "format --check --preview --line-length 20 --config format.indent-style='tab'",
    ):
        run_python("-m", "ruff", *command.split(), "--isolated", "--no-cache", "out")


@pytest.fixture
def generate(orbit, protos):
    """Return a function that generates files of `protos` into `out`. It first writes those that have a text."""

    def generate(*options, **texts):
        for name, text in texts.items():
            if text is not None:
                (protos / f"{name}.proto").write_text(f'syntax = "proto3"; {text}', encoding="utf-8")
        return orbit("generate", "-I", protos, "-o", "out", *options, *(f"{name}.proto" for name in texts))

    return generate


def described():
    """Return the names of the files in `out`'s descriptors, which Google's pool must accept in their order."""
    from google.protobuf import descriptor_pb2, descriptor_pool

    pool = descriptor_pool.DescriptorPool()
    files = descriptor_pb2.FileDescriptorSet.FromString(Path("out/descriptors.binpb").read_bytes()).file
    return {pool.AddSerializedFile(file.SerializeToString()).name.removesuffix(".proto") for file in files}


BILLING = 'package billing; import "money.proto"; message Bill { shop.v1.Money sum = 1; }'


def test_a_second_command_keeps_the_descriptors_of_the_first(generate):
    assert generate(service=None).status == 0
    told = generate(users="package users; message User {}")
    assert (told.status, told.err) == (0, "")
    assert described() == {"service", "shop", "money", "google/protobuf/timestamp", "users"}
    for names in ["service"], ["users"], ["users", "service"]:
        told = generate("--check", **dict.fromkeys(names))
        assert (told.status, told.out, told.err) == (0, "", "")


@pytest.mark.slow
def test_a_kept_module_gets_the_new_version_of_an_import_that_still_fits(generate):
    generate(billing=BILLING)
    told = generate(money="package shop.v1; message Money { string currency = 2; }")
    assert (told.status, told.err) == (0, "")
    assert described() == {"billing", "money"}
    assert b"currency" in Path("out/descriptors.binpb").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "text", "reason"),
    [
        ("money", "package shop.v1; message Cash {}", "billing.proto no longer fits its imports"),
        ("billing", "package invoices; message Bill {}", "billing.proto now has another package"),
        ("cash", "package shop.v1; message Money {}", "shop.v1.Money is declared in cash.proto too"),
    ],
)
def test_a_conflict_with_a_kept_module_gets_a_warning_until_it_is_deleted(generate, protos, name, text, reason):
    generate(billing=BILLING)
    (protos / "money.proto").unlink()
    told = generate(**{name: text})
    assert told.status == 0
    assert f"does not describe {str(Path('out/billing/__init__.py'))!r}" in told.err
    assert f"{reason}. Generate that module again" in told.err
    assert name in described()
    assert "does not describe" in generate(**{name: None}).err

    Path("out/billing/__init__.py").unlink()
    assert generate(**{name: None}).err == ""


def test_check_warns_of_a_module_whose_file_is_gone(generate, protos):
    generate(money=None, users="package users; message User {}")
    (protos / "users.proto").unlink()
    told = generate("--check", money=None)
    assert told.status == 0
    assert f"no file makes {str(Path('out/users/__init__.py'))!r} any more: it came from users.proto" in told.err

    Path("out/users/__init__.py").unlink()
    assert generate(money=None).status == 0
    assert described() == {"money"}
    assert generate("--check", money=None).err == ""


@pytest.mark.slow
def test_damaged_descriptors_and_an_output_folder_inside_do_no_harm(orbit, protos, generate):
    assert orbit("generate", "-I", protos, "-o", "out/inner", "service.proto").status == 0
    generate(users="package users; message User {}")
    Path("out/descriptors.binpb").write_bytes(b"<<<<<<< HEAD")
    told = generate(users=None)
    assert (told.status, told.err) == (0, "")
    assert described() == {"users"}


@pytest.mark.slow
def test_a_bare_init_gives_way_to_a_module_and_a_module_outlives_a_subpackage(generate):
    generate(money=None)
    assert generate(top="package shop; message Top {}").status == 0
    assert generate(money=None).out == ""
    assert described() == {"money", "top"}


@pytest.mark.parametrize(
    "history",
    [
        pytest.param(["users", "billing"], id="a file has changed"),
        pytest.param(["billing", "users"], id="another order", marks=pytest.mark.slow),
        pytest.param(["billing users"], id="one command", marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize("script", [["users", "billing"], ["users billing"]], ids=["two commands", "one command"])
def test_the_same_commands_give_the_same_bytes_whatever_the_folder_held(generate, protos, script, history):
    def run(commands):
        for names in commands:
            assert generate(**dict.fromkeys(names.split())).status == 0
        return protoc.read_tree(Path("out"))

    def write(name, text):
        (protos / f"{name}.proto").write_text(f'syntax = "proto3"; {text}', encoding="utf-8")

    write("billing", BILLING)
    write("users", "package users; message User {}")
    run(history)
    if history == ["users", "billing"]:
        write("users", "package users; message User { string name = 1; }")
    updated = run(script)
    shutil.rmtree("out")
    assert updated == run(script)
    assert described() == {"users", "billing", "money"}


def test_check_passes_descriptors_in_another_order(generate):
    generate(users="package users; message User {}", money=None)
    assert generate("--check", money=None, users=None).status == 0
    assert generate("--check", money=None).status == 0


CITY = '// Orders\nsyntax = "proto2";\nmessage Order { optional string city = 1 [default = "Zürich"]; }\n'


@pytest.mark.parametrize("source", ["city.proto", "importer.proto"])
@pytest.mark.parametrize(
    ("data", "advice"),
    [
        (CITY.encode("cp1252"), "save it as UTF-8"),
        (CITY.encode("utf-16"), "save it as UTF-8"),
        (CITY.replace("\n", "\r").encode(), "end in CR alone"),
    ],
    ids=["cp1252", "utf-16", "cr"],
)
def test_a_file_that_protoc_would_misread_is_named(orbit: Orbit, protos: Path, source, data, advice) -> None:
    (protos / "city.proto").write_bytes(data)
    (protos / "importer.proto").write_text('syntax = "proto2"; import "city.proto";')
    told = orbit("generate", "-I", protos, "-o", "out", source)
    first = told.err.splitlines()[0]
    assert (told.status, "city.proto" in first, advice in first) == (1, True, True)
    assert not Path("out").exists()


def test_a_comment_in_another_encoding_gets_a_warning(orbit: Orbit, protos: Path) -> None:
    (protos / "money.proto").write_bytes(f"// © Zoë\n{MONEY}".replace("\n", "\r\n").encode("cp1252"))
    told = orbit("generate", "-I", protos, "-o", "out", "money.proto")
    assert (told.status, "money.proto is not UTF-8 in line 1" in told.err) == (0, True)


@pytest.mark.parametrize("options", [[], ["--descriptor-set"]])
def test_a_huge_file_is_refused(orbit: Orbit, protos: Path, options) -> None:
    with open("huge", "wb") as file:
        file.truncate(1 << 30)
    told = orbit("generate", "-o", "out", *options, "huge")
    assert (told.status, "is larger than the limit" in told.err) == (1, True)
