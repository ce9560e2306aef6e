"""A client writes the requests of an attempt by hand; the codec must read what it means."""

from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.wire.participation import ClientRequests
from orbit_proto.orbit import lite

NUMBER = st.integers(0, 2**64 - 1)


@given(st.binary(max_size=300), st.tuples(NUMBER, NUMBER, NUMBER), st.text())
def test_the_codec_reads_them(call, numbers, text):
    client, number, since = numbers
    write, attempt = ClientRequests(client), {"fixed_client": client, "number": number}
    first = lite.TransactedCall.FromString(write.first_call(call, number, text, since))
    assert first == lite.TransactedCall(call=call, id=text, **attempt, fixed_since=since)
    assert lite.TransactedCall.FromString(write.call(call, number)) == lite.TransactedCall(call=call, **attempt)
    assert lite.CommitRequest.FromString(write.commit(number, text)) == lite.CommitRequest(result=text, **attempt)
