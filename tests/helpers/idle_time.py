"""A clock for tests with real sockets and short timeouts: it advances only while the event loop waits in vain.

Work takes no time on this clock, however busy the machine is. Loopback delivers bytes during the write, so all that
the loop's own clients and servers can do happens before a timeout. Other threads and processes get no such promise.
"""

import selectors
import sys
import threading
import time
from contextlib import contextmanager
from unittest.mock import patch

#: Seconds for one turn of the loop, so that a loop that never waits still reaches its timers.
TURN = 1e-5


@contextmanager
def idle_time(speed=1):
    """Use this clock during the block. With a `speed` of 20, a wait of a second really takes 50 ms.

    Yields a function that lets seconds pass at once, as code that blocks the loop would.
    """
    real_clock, real_select = time.monotonic, selectors.DefaultSelector.select
    thread = threading.current_thread()
    now = real_clock()
    is_active = True

    def clock():
        return now if is_active else real_clock()  # a module that is imported meanwhile keeps this function

    def select(selector, timeout=None):
        nonlocal now
        if threading.current_thread() is not thread:
            return real_select(selector, timeout)
        events = real_select(selector, timeout and timeout / speed)
        now += TURN if events or not timeout else timeout
        return events

    def block(seconds):
        nonlocal now
        now += seconds

    set_clock(clock)
    try:
        with patch.object(selectors.DefaultSelector, "select", select):
            yield block
    finally:
        is_active = False
        set_clock(real_clock)


def set_clock(clock):
    for name, module in list(sys.modules.items()):
        if name.startswith("orbit_lite.") and "monotonic" in vars(module):
            module.monotonic = clock
    time.monotonic = clock
