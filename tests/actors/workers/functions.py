"""What the tests run in workers. It imports little, so that a worker starts quickly."""

import logging
import multiprocessing
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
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


def due_after_crash(path: Path) -> str:
    if not path.exists():
        path.write_text(orbit_lite.due_time().isoformat(), encoding="ascii")
        os._exit(3)
    return orbit_lite.due_time().isoformat()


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


def count_words() -> dict[str, int]:
    return defaultdict(lambda: 0, tea=1)


def title():
    class Text(str):
        __slots__ = ()

    return [Text("Hi"), float("inf")]


def dated_page() -> tuple[Page, datetime]:
    return Page(1, title()[0]), datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2), "east"))


def misfit() -> int:
    return "seven"


def log_long_line(letter):
    logging.getLogger("shop").warning(letter * 100_000)


def log_in_forks():
    with ProcessPoolExecutor(3, multiprocessing.get_context("fork")) as pool:
        list(pool.map(log_long_line, "abcdef"))


def log_afterwards(path: Path):
    def wait_and_log():
        wait_for(path)
        logging.getLogger("shop").warning("late")
        path.unlink()

    threading.Thread(target=wait_and_log).start()


def print_and_crash():
    sys.stdout.write("half a line")
    os._exit(3)


def flags():
    return [getattr(sys.flags, name) for name in ("bytes_warning", "dont_write_bytecode", "no_user_site", "optimize")]
