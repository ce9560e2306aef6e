"""Connect and gRPC both ask that the refusal of an encoding lists the supported ones."""

import pytest

from orbit_lite.rpc import AsgiServer
from orbit_lite.services import GrpcHealthService

httpx = pytest.importorskip("httpx")


@pytest.mark.parametrize(
    ("method", "content_type", "header", "status"),
    [
        ("Check", "application/proto", "content-encoding", 501),
        ("Watch", "application/connect+proto", "connect-content-encoding", 200),
        ("Check", "application/grpc-web", "grpc-encoding", 200),
    ],
)
async def test_the_refusal_of_an_encoding_lists_the_supported_ones(method, content_type, header, status):
    transport = httpx.ASGITransport(AsgiServer([GrpcHealthService()]))
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
        headers = {"content-type": content_type, header: "br"}
        response = await client.post(f"/grpc.health.v1.Health/{method}", content=b"packed", headers=headers)
    assert response.status_code == status
    assert '"unimplemented"' in response.text or response.headers["grpc-status"] == "12"
    message = response.headers.get("grpc-message", response.text)
    assert "the encoding 'br' is not supported; use one of identity,deflate,gzip" in message
