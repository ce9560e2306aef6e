"""The short way to read the response to a put."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import DecodeError, encode
from orbit_lite.etcd.methods import Revision
from orbit_proto import etcdserverpb as pb

IDS = st.integers(0, 2**64 - 1)


@given(st.builds(pb.ResponseHeader, IDS, IDS, st.integers(-1, 2**63 - 1), IDS.filter(bool)))
def test_it_agrees_with_the_codec(header: pb.ResponseHeader) -> None:
    data = encode(pb.HeaderResponse(header))
    assert Revision.FromString(data) == Revision.FromString(data + b"\x78\x01") == header.revision
    for broken in data[:-1], bytes([data[0], data[1] + 1]) + data[2:]:
        with pytest.raises(DecodeError):
            Revision.FromString(broken)
