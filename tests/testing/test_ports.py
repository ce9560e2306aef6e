"""Reserved ports, by no rule that only one system has."""

import socket

import pytest

from orbit_lite import OrbitNode
from orbit_lite.errors import IoError
from orbit_lite.testing import ports
from orbit_lite.testing.ports import HOST, Reservation, reserve

pytestmark = pytest.mark.repeated(by="systems")


def test_a_server_that_shares_its_address_with_nobody_can_listen():
    with reserve() as reserved, socket.socket() as server:
        server.bind((HOST, reserved.port))
        server.listen()


async def test_a_node_listens_on_the_port_again_after_it_was_down():
    with reserve() as reserved:
        for _ in range(2):
            async with OrbitNode(port=reserved.port) as node:
                assert node.port == reserved.port


def test_a_port_is_reserved_only_once_until_it_is_given_back(monkeypatch):
    with reserve() as first:
        monkeypatch.setattr(ports, "_PORTS", [first.port])
        with pytest.raises(IoError, match="cannot reserve a port"):
            reserve()
    with reserve() as second:
        assert second.port == first.port


def test_a_port_on_which_somebody_listens_is_not_reserved():
    with reserve() as reserved:
        server = socket.create_server((HOST, reserved.port))
    with server, pytest.raises(OSError, match=r"in use|WinError 100(13|48)"):
        Reservation(reserved.port)
