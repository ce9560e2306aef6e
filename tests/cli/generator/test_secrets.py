"""The value of a secret field shows neither in `repr` nor in an error."""

import dataclasses
import math
import re
import sys
import traceback
from pathlib import Path

import pytest
from click.testing import CliRunner

from orbit_lite.cli.develop.generate import generate
from orbit_lite.cli.generator import protoc
from orbit_lite.codec import DecodeError, EncodeError, decode, encode, encoder_of
from orbit_lite.codec.descriptors import DescriptorError, DescriptorPool
from orbit_lite.codec.json import JsonError, from_json, to_json
from orbit_lite.codec.text import from_text, to_text
from orbit_lite.codec.well_known import FieldMask, Struct, Timestamp, Value
from orbit_lite.errors import ParseError
from tests.helpers.programs import run_python

pytestmark = [pytest.mark.pypy]

FIELDS = """
  string user = 1;
  string password = 2 [debug_redact = true];
  bytes key = 3 [debug_redact = true];
  int32 pin = 4 [debug_redact = true];
  map<string, int32> codes = 5 [debug_redact = true];
  repeated int32 pins = 6 [debug_redact = true];
  Plain card = 7 [debug_redact = true];
  Level level = 8 [debug_redact = true];
  oneof proof { string token = 9 [debug_redact = true]; }
  google.protobuf.Timestamp born = 10 [debug_redact = true];
  google.protobuf.FieldMask mask = 11 [debug_redact = true];
  int32 age = 12;
  Login inner = 13;
"""
SCHEMA = f"""edition = "2023";
package vault;
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
enum Level {{ LOW = 0; }}
message Plain {{ int32 number = 1; string text = 2; google.protobuf.FieldMask mask = 3;
  google.protobuf.Struct struct = 4; }}
message Login {{ {FIELDS} extensions 100 to 101; }}
message Wide {{ {FIELDS} {" ".join(f"int32 f{number} = {number};" for number in range(20, 60))} }}
extend Login {{
  int32 puk = 100 [debug_redact = true];
  google.protobuf.FieldMask scope = 101 [debug_redact = true];
}}
"""
WORD = "sesame"
NUMBER = 77_777_777_777  # too large for an int32
DIGEST = "<redacted [0-9a-f]{16}>"


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, nullable=nullable)


@pytest.fixture(scope="module")
def vault(made):
    return made.module("vault")


@pytest.fixture(scope="module", params=["generated", "wide", "of a pool"])
def cls(request, made, vault):
    if request.param != "of a pool":
        return vault.Wide if request.param == "wide" else vault.Login
    pool = DescriptorPool()
    pool.add_set((made.folder / "descriptors.binpb").read_bytes())
    return pool.message("vault.Login")


def assert_hidden(kind, function, *arguments):
    """Assert that a call raises an error whose whole traceback has no secret, and return the error."""
    with pytest.raises(kind) as raised:
        function(*arguments)
    logged = "".join(traceback.format_exception(raised.value))
    assert WORD not in logged
    assert str(NUMBER) not in logged
    assert "secret" in str(raised.value)
    return raised.value


@pytest.mark.parametrize(
    "fields",
    [{"password": WORD}, {"codes": {WORD: 1}}, {"card": {"text": WORD}}, {"token": WORD}, {"mask": WORD}],
    ids=lambda fields: next(iter(fields)),
)
def test_repr_and_str_hide_a_secret_at_any_depth_and_conversions_keep_it(cls, fields):
    message = from_json(cls, {"user": "ada", **fields, "inner": fields})
    for shown in repr(message), str(message), repr(list(message.__rich_repr__())):
        assert WORD not in shown
        assert "'ada'" in shown
        assert len(re.findall(DIGEST, shown)) == 2
    assert encode(message).count(WORD.encode()) == str(to_json(message)).count(WORD) == 2
    assert to_text(message).count(WORD) == 2


ENVELOPE = """syntax = "proto3";
package post;
import "google/protobuf/any.proto";
message Key { string text = 1 [debug_redact = true]; }
message Parcel { repeated Parcel parts = 1; map<string, Key> keys = 2; }
message Card { string text = 1; Card next = 2; }
message Envelope { google.protobuf.Any content = 1; }
"""


def test_an_any_hides_the_bytes_of_a_class_with_a_secret_at_any_depth(make, nullable):
    post = make(ENVELOPE, nullable=nullable).module("post")

    def packed(name, **fields):
        return from_json(post.Envelope, {"content": {"@type": f"type.googleapis.com/post.{name}", **fields}}).content

    for secret in packed("Key", text=WORD), packed("Parcel", parts=[{"keys": {"a": {"text": WORD}}}]):
        assert re.fullmatch(rf"Any\(type_url='{secret.type_url}', value={DIGEST}\)", repr(secret))
        assert WORD not in repr(list(secret.__rich_repr__()))
    assert repr(packed("Key", text="a")) == repr(packed("Key", text="a")) != repr(packed("Key", text="b"))
    card = packed("Card", text=WORD)
    for plain in card, type(card)("type.googleapis.com/post.Unknown", card.value), type(card)(value=card.value):
        assert WORD in repr(plain)
        assert WORD in repr(list(plain.__rich_repr__()))


def test_messages_look_alike_only_if_their_secrets_are_equal(cls):
    assert str(cls(password="a")) == str(cls(password="a")) != str(cls(password="b"))
    assert "redacted" not in str(cls(user="ada"))


def test_a_subclass_that_is_a_dataclass_hides_the_secret_too(vault):
    @dataclasses.dataclass
    class Checked(vault.Login):
        pass

    assert re.fullmatch(rf"Checked\(password={DIGEST}\)", repr(Checked(password=WORD)))


@pytest.mark.slow
def test_the_digest_differs_in_another_process_so_guesses_cannot_be_tested(made, vault):
    program = f"from {vault.__name__} import Login; print(Login(password='a'), end='')"
    shown = run_python("-c", program, cwd=made.folder.parent).stdout
    assert re.fullmatch(rf"Login\(password={DIGEST}\)", shown)
    assert shown != str(vault.Login(password="a"))


WRONG_JSON = [
    {"password": NUMBER},
    {"key": f"{WORD}!"},
    {"pin": WORD},
    {"pin": NUMBER},
    {"codes": {WORD: "x"}},
    {"codes": WORD},
    {"pins": [1, WORD]},
    {"card": WORD},
    {"card": {"number": WORD}},
    {"level": WORD},
    {"born": WORD},
]


@pytest.mark.parametrize("fields", [*WRONG_JSON, {"card": {WORD: 1}}], ids=str)
def test_from_json_names_a_secret_field_and_not_its_value(cls, fields):
    [name] = fields
    assert assert_hidden(JsonError, from_json, cls, fields).path == f"$.{name}"
    assert assert_hidden(JsonError, from_json, cls, {"inner": fields}).path == f"$.inner.{name}"


@pytest.mark.parametrize("fields", WRONG_JSON, ids=str)
def test_from_dict_does_not_quote_a_secret(vault, fields):
    assert_hidden(ValueError, vault.Login.from_dict, {"inner": fields})


def test_from_dict_of_any_class_does_not_quote_a_secret(cls):
    assert_hidden(ValueError, cls.from_dict, {"inner": {"level": WORD}})


@pytest.mark.parametrize(
    "text",
    [
        f"password: {WORD}",
        f'password: "open"{WORD}"',
        f'password: "open" ! {WORD}',
        f"password {WORD}",
        f"pin: {NUMBER}",
        f"pin: 12 {NUMBER}",
        f"pins: [1,\n{WORD}]",
        f'codes {{ key: "a"\n value: {WORD} }}',
        f'codes {{ key: "a" value: 1\n {WORD}: 1 }}',
        f"card {{\n number: {NUMBER} }}",
        f"level: {WORD}",
        f"born {{ nanos: {NUMBER} }}",
        f"inner {{ password: {WORD} }}",
    ],
)
def test_from_text_gives_only_the_place_of_an_error_in_a_secret(cls, text):
    assert "line " in str(assert_hidden(ParseError, from_text, cls, text))


@pytest.mark.parametrize("write", [encode, to_json, to_text, lambda message: encoder_of(type(message))(message)])
@pytest.mark.parametrize(
    "fields", [{"pin": NUMBER}, {"pins": [1, NUMBER]}, {"codes": {WORD: NUMBER}}, {"password": "\ud800"}], ids=ascii
)
def test_encoding_names_a_secret_field_and_not_its_value(cls, write, fields):
    [name] = fields
    assert assert_hidden(EncodeError, write, cls(**fields)).path == f"{cls.__name__}.{name}"


def test_decoding_names_a_secret_time_and_not_its_value(vault):
    time = encode(Timestamp(seconds=NUMBER * 10))
    born = bytes([10 << 3 | 2, len(time)]) + time
    inner = bytes([13 << 3 | 2, len(born)]) + born
    assert assert_hidden(DecodeError, decode, vault.Wide, born).path == "Wide.born"
    assert assert_hidden(DecodeError, decode, vault.Login, inner).path == "Login.inner.born"


def test_a_secret_that_json_cannot_show_is_not_quoted(vault):
    mask = FieldMask([f"{WORD},"])
    for message in vault.Login(mask=mask), vault.Wide(mask=mask), vault.Login(card=vault.Plain(mask=mask)):
        assert_hidden(JsonError, to_json, message)
    assert_hidden(JsonError, vault.Login(card=vault.Plain(struct=Struct({WORD: Value(number_value=math.nan)}))).to_dict)


def test_errors_do_not_quote_a_secret_extension(vault):
    message = vault.Login()
    assert_hidden(EncodeError, vault.puk.set, message, NUMBER)
    assert_hidden(JsonError, from_json, vault.Login, {"[vault.puk]": WORD})
    assert_hidden(ParseError, from_text, vault.Login, f"[vault.puk]: {WORD}")
    vault.scope.set(message, FieldMask([f"{WORD},"]))
    assert_hidden(JsonError, to_json, message)


def test_errors_about_the_other_fields_still_quote_their_values(cls):
    with pytest.raises(JsonError, match="old"):
        from_json(cls, {"password": WORD, "age": "old"})
    with pytest.raises(ParseError, match="old"):
        from_text(cls, f'password: "{WORD}"\nage: old')
    with pytest.raises(ParseError, match="password is given twice"):
        from_text(cls, f'password: "{WORD}" password: "{WORD}"')
    with pytest.raises(EncodeError, match=str(NUMBER)):
        encode(cls(password=WORD, age=NUMBER))


CUSTOM = """syntax = "proto3";
package csi.v1;
import "google/protobuf/descriptor.proto";
extend google.protobuf.FieldOptions {
  bool csi_secret = 1059;
  bool alpha_field = 1060;
  string remark = 1061;
  bool stripped = 1062 [retention = RETENTION_SOURCE];
}
message Publish {
  map<string, string> secrets = 1 [(csi_secret) = true];
  string open = 2 [(csi_secret) = false];
  string alpha = 3 [(alpha_field) = true];
  string standard = 4 [debug_redact = true];
}
"""


@pytest.fixture(scope="module")
def custom(make):
    """Return the path of a descriptor set whose fields have custom options."""
    return make(CUSTOM).folder / "descriptors.binpb"


@pytest.mark.parametrize(
    ("options", "hidden"),
    [
        ([], ["standard"]),
        (["csi_secret"], ["secrets", "standard"]),
        (["csi.v1.csi_secret", "alpha_field"], ["secrets", "alpha", "standard"]),
    ],
)
def test_generate_redacts_by_the_options_that_it_is_given(custom, install, tmp_path, options, hidden):
    arguments = ["--descriptor-set", str(custom), "-o", str(tmp_path), *(f"--redact={name}" for name in options)]
    assert CliRunner().invoke(generate, arguments).exit_code == 0
    publish = install(protoc.read_tree(tmp_path)).module("csi", "v1").Publish({"a": "b"}, "c", "d", "e")
    assert re.findall(rf"(\w+)={DIGEST}", repr(publish)) == hidden


@pytest.mark.parametrize(
    ("name", "problem"),
    [("csi_secrets", "These files declare .*csi.v1.csi_secret"), ("remark", "must be bool"), ("stripped", "omits")],
)
def test_generate_refuses_an_option_that_would_hide_nothing(custom, name, problem):
    with pytest.raises(DescriptorError, match=problem):
        protoc.from_descriptor_set(custom, redact=[name])


@pytest.mark.slow
def test_the_plugin_redacts_as_the_command_does(tmp_path):
    pytest.importorskip("grpc_tools")
    (tmp_path / "csi.proto").write_text(CUSTOM, encoding="utf-8")
    (tmp_path / "out").mkdir()
    plugin = Path(sys.executable).with_name("protoc-gen-orbit-lite")
    options = [f"--plugin={plugin}", "--orbit-lite_out=out", "--orbit-lite_opt=unset=none,redact=csi_secret"]
    run_python("-m", "grpc_tools.protoc", "-I.", *options, "csi.proto", cwd=tmp_path)
    module = Path("csi/v1/__init__.py")
    by_command = protoc.generate(["csi.proto"], include=[tmp_path], nullable=True, redact=["csi_secret"]).files[module]
    assert protoc.read_tree(tmp_path / "out")[module] == by_command
    assert by_command.count(b"redacted=True") == 2


def test_the_check_of_a_range_for_pydantic_does_not_repeat_a_secret(make):
    pydantic = pytest.importorskip("pydantic")
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(make(SCHEMA, nullable=True).module("vault").Login).validate_python({"pin": NUMBER})
    [problem] = raised.value.errors()
    assert "pin: the value does not fit" in problem["msg"]
    assert str(NUMBER) not in problem["msg"]


@pytest.mark.parametrize("is_nested", [False, True])
def test_json_text_in_place_of_an_object_is_not_quoted(cls, is_nested):
    text = f'{{"password": "{WORD}"}}'
    with pytest.raises(JsonError, match="an object") as caught:
        from_json(cls, {"inner": text} if is_nested else text)
    assert WORD not in str(caught.value)
