"""The system tells which process is at the other end of a Unix socket."""

import os
import socket
import subprocess
import sys

import pytest

from orbit_lite._base.system import peer_credentials
from tests import needs

pytestmark = [needs.unix_sockets, pytest.mark.pypy]

CALLER = """
import os, socket
os.setegid(5678)
os.seteuid(1234)
with socket.socket(socket.AF_UNIX) as caller:
    caller.connect("socket")
"""


def test_another_user_group_and_process_are_told_apart_also_after_the_process_has_ended(tmp_path, monkeypatch):
    if os.geteuid() != 0 or sys.platform != "linux":
        pytest.skip("only root can act as another user, and only Linux remembers a process that has ended")
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    with socket.create_server("socket", family=socket.AF_UNIX) as listener:
        (tmp_path / "socket").chmod(0o666)
        with subprocess.Popen([sys.executable, "-S", "-c", CALLER]) as caller:
            assert caller.wait() == 0
        with listener.accept()[0] as connection:
            assert peer_credentials(connection) == (1234, 5678, caller.pid)


def test_a_closed_connection_and_a_port_tell_nothing():
    closed, other = socket.socketpair()
    closed.close()
    other.close()
    with socket.create_server(("127.0.0.1", 0)) as port:
        for connection in closed, port, None:
            assert peer_credentials(connection) == (None, None, None)
