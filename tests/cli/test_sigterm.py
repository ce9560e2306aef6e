"""SIGTERM ends a long command wherever it finds the main thread."""

import signal
import subprocess
import sys

from tests import needs

IN_A_FINALIZER = """
import gc, signal, time
from orbit_lite.cli.options import ended_by_sigterm

class Garbage:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

with ended_by_sigterm():
    Garbage()
    gc.collect()
    for _ in range(1_000):
        time.sleep(0.01)
"""


@needs.signals
def test_a_finalizer_does_not_swallow_the_signal():
    done = subprocess.run([sys.executable, "-c", IN_A_FINALIZER], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (128 + signal.SIGTERM, "")
