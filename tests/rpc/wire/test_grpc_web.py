"""The parsers of gRPC-Web and Connect give the same result however a body is cut, and on any bytes."""

import base64
import gzip
from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.rpc.wire.grpc_web import MAX_HEADERS, Base64Reader, ResponseReader, trailers_frame
from orbit_lite.rpc.wire.web_forms import ConnectUnary
from tests.rpc.web.service import frame

cuts = st.lists(st.integers(0, 80))
frames = st.builds(frame, st.binary() | st.text("a: \r\n").map(str.encode), st.sampled_from([0, 1, 2, 128, 129, 255]))
trailers = st.lists(st.tuples(st.text("abc-", min_size=1), st.text("a:%\x85\xa0\xff")))


def pieces(body, places):
    return [body[start:stop] for start, stop in pairwise([0, *sorted(places), None])]


def read(body, places=()):
    reader = ResponseReader()
    return b"".join(map(reader.feed, pieces(body, places))), reader.trailers, reader.problem


def fed(reader, body, places=()):
    *first, last = pieces(body, places)
    try:
        return b"".join(reader.feed(piece, False) for piece in first) + reader.feed(last, True)
    except ValueError:
        return None


@given(st.lists(st.binary() | frames), trailers, cuts)
def test_a_response_splits_into_its_messages_and_its_trailers(messages, fields, places):
    body = b"".join(map(frame, messages))
    assert read(body + trailers_frame(fields), places) == (body, tuple(fields), None)


@given(st.lists(frames | st.binary()).map(b"".join), cuts)
def test_any_response_reads_the_same_whole_in_pieces_and_byte_by_byte(body, places):
    assert read(body) == read(body, places) == read(body, range(len(body)))
    assert body.startswith(read(body)[0])


@pytest.mark.parametrize(
    "last", [frame(b"Grpc-Status:0", 128), frame(gzip.compress(b"grpc-status: 0 \n\r\n", mtime=0), 129)], ids=len
)
def test_trailers_are_read_as_other_servers_write_them(last):
    assert read(last) == (b"", (("grpc-status", "0"),), None)


def test_broken_or_huge_trailers_are_a_problem_that_spares_the_messages():
    bomb = frame(gzip.compress(b"a: b\r\n" * MAX_HEADERS), 129)
    for last in (b"\x80\xff\xff\xff\xff", frame(b"no colon", 128), frame(b"", 130), frame(b"no gzip", 129), bomb):
        messages, fields, problem = read(frame(b"a") + last)
        assert (messages, fields) == (frame(b"a"), None)
        assert problem.startswith("the trailers")


@given(st.lists(st.binary()), st.sampled_from([base64.b64encode, base64.encodebytes]), cuts)
def test_base64_may_have_padding_after_each_frame(parts, encode, places):
    assert fed(Base64Reader(), b"".join(map(encode, parts)), places) == b"".join(parts)


@given(st.text("Az/=!", max_size=12).map(str.encode) | st.binary(), cuts)
@example(b"AAAA====", [4])
@example(b"AA=AAAAA", [])
@example(b"AAAAA", [])
def test_any_base64_is_decoded_or_refused_however_it_is_cut(text, places):
    decoded = fed(Base64Reader(), text)
    assert decoded == fed(Base64Reader(), text, places) == fed(Base64Reader(), text, range(len(text)))
    if decoded is not None:
        text = text.translate(None, b"\r\n")
        assert decoded == b"".join(base64.b64decode(text[at : at + 4], validate=True) for at in range(0, len(text), 4))


@given(st.binary(max_size=100), st.booleans(), cuts)
def test_a_bare_message_gets_its_prefix_with_or_without_a_length(message, has_length, places):
    headers = {"content-length": str(len(message))} if has_length else {}
    assert fed(ConnectUnary("application/proto", headers, 100), message, places) == frame(message)
