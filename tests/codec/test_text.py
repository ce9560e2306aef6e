"""The language of the text format, its errors and its limits. tests/cli/generator/test_formats.py has the oracle."""

import io
import math
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import EncodeError, decode
from orbit_lite.codec.json import JsonError, to_json
from orbit_lite.codec.text import from_text, to_text
from orbit_lite.codec.well_known import Any, Empty, FloatValue, ListValue, Struct, Value
from orbit_lite.errors import ParseError
from orbit_lite.testing.strategies import protos
from orbit_proto.orbit.shared import NodeInfoProto

pytestmark = pytest.mark.pypy

FILE = '# a node\nid {\n  key: "é"  # its name\n}\nport: 7\n'


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", [None, "utf-8"])
def test_a_file_with_a_byte_order_mark_and_other_line_ends_reads_like_a_clean_one(newline, encoding):
    def saved(text):
        text = "\ufeff" + text.replace("\n", newline)
        return text.encode(encoding) if encoding else text

    assert to_json(from_text(NodeInfoProto, saved(FILE))) == {"id": {"key": "é"}, "port": 7}
    with pytest.raises(ParseError, match="line 6, column 6: "):
        from_text(NodeInfoProto, saved(FILE + "url: 1"))


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 3), ("utf-16", 1), ("utf-16-be", 1)])
def test_a_file_in_another_encoding_is_refused(encoding, line):
    with pytest.raises(ParseError, match=f"is not UTF-8 in line {line}: save it as UTF-8"):
        from_text(NodeInfoProto, FILE.encode(encoding))


@pytest.mark.parametrize(
    ("text", "column", "problem"),
    [
        ("prot: 1", 1, "did you mean port?"),
        ("port 1", 6, 'expected ":"'),
        ("port: 1url: ''", 7, "expected an integer, found '1url'"),
        ("port: -0", 7, "has no sign"),
        ("port: 4294967296", 7, "outside the range of uint32"),
        ("port: [1]", 7, "not repeated"),
        ("port: 0 port: 0", 9, "given twice"),
        ("id { key: 'a' >", 15, 'or "}"'),
        ("id {", 5, "found the end"),
        ("url: 'a\n'", 6, "not closed"),
        (r"url: 'C:\data'", 9, "no such escape"),
        (r"url: '\777'", 7, "neither a byte nor a character"),
        (r"url: '\xff'", 6, "not UTF-8"),
        ("url: 'caf\udce9'", 10, "save it as UTF-8"),
        ("[a.b]: 1", 1, "import the module"),
        ("lease { expires_at { seconds: 999999999999 } }", 20, "outside the years"),
    ],
)
def test_an_error_says_where_and_what(text, column, problem):
    with pytest.raises(ParseError, match=f"line 1, column {column}: .*{re.escape(problem)}"):
        from_text(NodeInfoProto, text)


@pytest.mark.parametrize("file", [Path("node.txtpb"), io.StringIO(FILE), io.BytesIO()])
def test_a_path_or_a_file_is_refused_with_advice(file):
    with pytest.raises(TypeError, match=rf"str or bytes, not {type(file).__name__}\. .*read_bytes"):
        from_text(NodeInfoProto, file)


def test_a_float_overflows_to_infinity():
    assert from_text(FloatValue, "value: -3.5e38").value == -math.inf
    assert to_text(from_text(FloatValue, "value: 3.4028235e38f")) == "value: 3.4028235e+38\n"


def test_nesting_has_the_limit_of_json():
    text = "values {" + "struct_value { fields { key: '' value {" * 49 + "}}}" * 49 + "}"
    deepest = from_text(ListValue, text)
    assert to_json(from_text(ListValue, to_text(deepest))) == to_json(deepest)
    with pytest.raises(ParseError, match="deeper than 100"):
        from_text(Value, f"list_value {{ {text} }}")
    for write, error in ((to_text, EncodeError), (to_json, JsonError)):
        with pytest.raises(error, match="deeper than 100"):
            write(Value(list_value=deepest))


@pytest.mark.parametrize(
    "packed",
    [
        Any("a/no.Such", b"\x08\x01"),
        Any("a/google.protobuf.Empty", b"\xff"),
        Any("https://a/google.protobuf.Empty"),
        Any.pack(Struct.from_dict({"b": 1, "a": 2})),
    ],
)
def test_an_any_keeps_its_url_and_its_bytes(packed):
    assert from_text(Any, to_text(packed)) == packed


def test_unknown_fields_are_shown_on_request():
    message = decode(Empty, b"\x08\xac\x02\x15\x01\0\0\0\x1b\x0a\x01\xff\x1c\x22\x02\x08\x01")
    assert to_text(message) == ""
    assert to_text(message, unknown_fields=True) == '1: 300\n2: 0x00000001\n3 {\n  1: "\\377"\n}\n4 {\n  1: 1\n}\n'


PIECES = st.sampled_from([*"{}<>[]:,;-#'\"\\\n\0./\ud800", "", "0x", "1e", "9" * 30, "inf", "\\u", "value", "key"])


@given(st.one_of([protos(cls) for cls in (NodeInfoProto, Value, Any)]), st.data())
def test_a_damaged_text_is_refused_at_a_place_or_gives_a_message_that_can_be_written(message, data):
    cls, text = type(message), to_text(message)
    for _ in range(10):
        start = data.draw(st.integers(0, len(text)))
        damaged = text[:start] + data.draw(PIECES | st.text(max_size=3)) + text[start + data.draw(st.integers(0, 3)) :]
        try:
            text = to_text(from_text(cls, damaged))
        except ParseError as error:
            assert re.match(r"line \d+, column \d+: ", error.message)  # noqa: PT017  # either outcome is right
        else:
            assert to_text(from_text(cls, text)) == text


#: What may stand in a string, and its bytes. No piece starts with a digit, which could extend the escape before it.
IN_STRINGS = {
    **{rf"\{name}": bytes([code]) for name, code in zip("abfnrtv?\\'\"", b"\a\b\f\n\r\t\v?\\'\"", strict=True)},
    r"\0": b"\0",
    r"\77": b"?",
    r"\3778": b"\xff8",
    r"\18": b"\x018",
    r"\x7": b"\7",
    r"\xfFf": b"\xfff",
    r"\X41": b"A",
    r"\u00e9": "é".encode(),
    r"\U0001F600": "😀".encode(),
    "é€": "é€".encode(),
    "x'": b"x'",
    r"\\n": b"\\n",
}


@given(st.lists(st.sampled_from(list(IN_STRINGS))), st.sampled_from([1, 150]))
def test_each_mix_of_escapes_gives_its_bytes(features, pieces, times):
    text = f'bytes: "{"".join(pieces) * times}"'
    assert from_text(features.Scalars, text).bytes == b"".join(IN_STRINGS[piece] for piece in pieces) * times
