"""A client writes the requests of an attempt by hand; the codec must read what it means."""

from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.converters.participation import write_attempt_call, write_attempt_end, write_beginning
from orbit_proto.orbit import lite

NUMBER = st.integers(0, 2**64 - 1)


@given(st.binary(max_size=300), st.tuples(NUMBER, NUMBER, NUMBER), st.text())
def test_the_codec_reads_them(call, numbers, text):
    client, number, since = numbers
    first = lite.TransactedCall.FromString(write_attempt_call(call, client, number) + write_beginning(text, since))
    assert first == lite.TransactedCall(call=call, client=client, number=number, id=text, since=since)
    assert lite.CommitRequest.FromString(write_attempt_end(client, number, text)) == lite.CommitRequest(
        client, number, text
    )
