"""The options of a connection's socket."""

import errno
import socket

import pytest

from orbit_lite._base.system import PROBE_INTERVAL_OPTION, USER_TIMEOUT_OPTION
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.sockets import tune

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
