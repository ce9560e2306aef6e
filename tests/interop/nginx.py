"""A real nginx on loopback."""

import os
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
CONFIG = """
daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    include site.conf;
}
"""


def with_ports(text, of_nginx, of_server):
    return re.sub("5005[12]", lambda port: str(of_nginx if port[0] == "50051" else of_server), text)


@contextmanager
def running_nginx(folder, site, port):
    """Run nginx in front of the server at `port`, and yield its own port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        own_port = listener.getsockname()[1]
        (folder / "nginx.conf").write_text(CONFIG, encoding="utf-8")
        (folder / "site.conf").write_text(with_ports(site, own_port, port), encoding="utf-8")
        command = [NGINX, "-p", folder, "-c", "nginx.conf", "-e", "stderr"]
        if os.geteuid() == 0:  # else its workers run as nobody, and cannot buffer a large body in the folder
            command += ["-g", "user root;"]
        inherited = {"NGINX": f"{listener.fileno()};"}  # so the port listens before nginx has started
        process = subprocess.Popen(command, env=inherited, pass_fds=[listener.fileno()])
    try:
        yield own_port
    finally:
        process.terminate()
        process.wait()
