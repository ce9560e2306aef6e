"""Runs this Python as another process."""

import os
import subprocess
import sys
from contextlib import contextmanager


def run_python(*arguments, status=0, **options):
    """Run it to its end, and return the process with its output as text.

    Args:
        status: the exit status that it must have, or None for any.
        options: go to `subprocess.run`.
    """
    done = subprocess.run([sys.executable, *map(str, arguments)], capture_output=True, text=True, **options)
    assert status in (None, done.returncode), done.stdout + done.stderr
    return done


@contextmanager
def running_python(*arguments, **options):
    """Yield a process whose output is a pipe, and kill it at the end. The options go to `subprocess.Popen`."""
    with subprocess.Popen([sys.executable, *map(str, arguments)], **{"stdout": subprocess.PIPE, **options}) as process:
        try:
            yield process
        finally:
            process.kill()


def importing_from(folder):
    """Return the environment variables with which a process finds the modules in a folder."""
    return {"PYTHONPATH": os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))}
