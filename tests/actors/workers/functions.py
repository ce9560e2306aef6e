"""What the tests run in workers. It imports little, so that a worker starts quickly."""

import logging
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import orbit_lite


@dataclass
class Page:
    number: int
    text: str


class Declined(Exception):
    def __init__(self, card, *, code):
        super().__init__(f"{card} was declined")
        self.code = code
        self.lock = threading.Lock()


class Task:
    def __init__(self, function):
        self.function = function


def shout(page: Page, *, end: str = "") -> Page:
    return Page(page.number, page.text.upper() + end)


@Task
def double(number):
    return 2 * number


async def negate(number):
    return -number


def charge():
    try:
        {}["limit"]
    except KeyError as error:
        raise Declined("visa", code=51) from error


def log():
    logging.getLogger("shop").debug("hidden")
    logging.getLogger("shop").info("page %d", 3, extra={"order": [7]})
    try:
        charge()
    except Declined:
        logging.getLogger("shop").exception("no luck")


def key_after_crash(path: Path) -> str:
    if not path.exists():
        path.write_text(orbit_lite.step_key(), encoding="ascii")
        os._exit(3)
    return orbit_lite.step_key()


def kill_self():
    os.kill(os.getpid(), signal.SIGKILL)


def wait_for(path: Path) -> int:
    path.with_suffix(".begun").touch()
    while not path.exists():
        time.sleep(0.01)
    return os.getpid()


def hang_with_child(port: int, *, keeps_gil=False):
    """The worker and its child each hold a connection for as long as they live."""
    child = f"import socket, time; held = socket.create_connection(('127.0.0.1', {port})); print(); time.sleep(120)"
    with subprocess.Popen([sys.executable, "-uc", child], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        with socket.create_connection(("127.0.0.1", port)):
            if keeps_gil:
                re.match(r"(a+)+$", "a" * 30 + "b")
            time.sleep(120)


def make_lock():
    return threading.Lock()
