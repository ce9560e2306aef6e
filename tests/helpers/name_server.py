"""A name server whose answers the test changes. All names stand for addresses on loopback."""

import socket
import sys

import pytest

from tests import needs

NEEDS_NAMES = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses"),
    needs.asyncio_loop,  # uvloop does not call socket.getaddrinfo
]
HOSTS = {"a.test": "127.0.0.2", "b.test": "127.0.0.3", "c.test": "127.0.0.4"}
MOVED = {"a.test": "127.0.0.3", "b.test": "127.0.0.4", "c.test": "127.0.0.2"}


class Names(dict):
    """The answers of the name server, and the names that it was asked for."""

    def __init__(self, monkeypatch):
        super().__init__(HOSTS)
        self.asked = []
        look_up = socket.getaddrinfo

        def getaddrinfo(host, *arguments, **options):
            address = self.get(host, host)
            self.asked.append(host)
            return look_up(address, *arguments, **options)

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        monkeypatch.setenv("no_proxy", "*")


@pytest.fixture
def names(monkeypatch):
    return Names(monkeypatch)
