"""The read buffer and the options of a connection's socket."""

import asyncio
import errno
import os
import select
import socket
from contextlib import closing
from weakref import WeakKeyDictionary

import pytest

from orbit_lite._base.system import PROBE_INTERVAL_OPTION, USER_TIMEOUT_OPTION
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.sockets import has_unread, read_buffer, tune

SETTINGS = ConnectionSettings(client=True, keep_alive_interval=30.0, keep_alive_timeout=10.0, tcp_keepalive=10.0)


def options_set(refused=None):
    """Return the options that a socket gets if its system refuses one."""
    options = {}

    class Choosy(socket.socket):
        def setsockopt(self, level, option, value):
            if (level, option) == refused:
                raise OSError(errno.ENOPROTOOPT, "Protocol not available")
            options[level, option] = value

    with Choosy() as connection:
        tune(connection, SETTINGS)
    return options


def test_a_refused_option_does_not_skip_the_others():
    usual = options_set().keys()
    assert len(usual) > 1
    for option in usual:
        assert options_set(refused=option).keys() == usual - {option}


@pytest.mark.skipif(USER_TIMEOUT_OPTION is None, reason="only Linux has TCP_USER_TIMEOUT")
def test_probes_stay_slow_if_their_count_ends_the_connection():
    interval = socket.IPPROTO_TCP, PROBE_INTERVAL_OPTION
    assert options_set()[interval] == 1
    assert options_set(refused=(socket.IPPROTO_TCP, USER_TIMEOUT_OPTION))[interval] == 10


@pytest.mark.pypy
def test_loops_in_a_row_need_no_more_read_buffers_but_open_loops_share_none(monkeypatch):
    monkeypatch.setattr("orbit_lite.rpc.link.sockets._read_buffers", WeakKeyDictionary())  # no earlier test's loops
    loops, buffers = [], []  # they stay, as on PyPy until its collector has run
    with closing(asyncio.new_event_loop()) as lasting:
        own = read_buffer(lasting)
        for _ in range(20):
            with closing(asyncio.new_event_loop()) as loop:
                loops.append(loop)
                buffers.append(read_buffer(loop))
        assert read_buffer(lasting) is own
    assert all(buffer is not own for buffer in buffers)
    assert len(set(map(id, buffers))) == 1


@pytest.mark.parametrize("can_peek", [True, False])
def test_unread_data_is_noticed_and_left_in_the_socket(monkeypatch, can_peek):
    if not can_peek:  # as on GraalPy
        monkeypatch.setattr("orbit_lite.rpc.link.sockets.PEEK_FLAG", None)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        transport = asyncio.BaseTransport({"socket": ours})
        assert not has_unread(transport)
        theirs.sendall(b"news")
        select.select([ours], [], [])
        assert has_unread(transport)
        assert ours.recv(9) == b"news"


def test_unread_data_is_noticed_without_peeking_in_a_process_with_many_files(monkeypatch):
    fcntl = pytest.importorskip("fcntl")
    if os.sysconf("SC_OPEN_MAX") < 2048:
        pytest.skip("this process may open too few files")
    monkeypatch.setattr("orbit_lite.rpc.link.sockets.PEEK_FLAG", None)
    ours, theirs = socket.socketpair()
    with ours, theirs, socket.socket(fileno=fcntl.fcntl(ours, fcntl.F_DUPFD, 1024)) as late:
        transport = asyncio.BaseTransport({"socket": late})
        assert not has_unread(transport)
        theirs.sendall(b"news")
        assert has_unread(transport)
