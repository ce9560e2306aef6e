"""The admin port treats its connections as the gRPC port does."""

import socket

from tests.node.admin.page.sockets import REQUEST, asking, serving


async def test_a_connection_sends_without_delay_and_is_probed():
    async def answer(scope, receive, send):
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    async with serving(answer) as (port, number), asking(number, REQUEST) as reader:
        await reader.readline()
        (connection,) = port._state.connections
        accepted = connection.transport.get_extra_info("socket")
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
