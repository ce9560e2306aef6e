"""Run a program that was written for grpcio, unedited.

Python starts again, with a module `grpc` at the head of PYTHONPATH. So the program's child processes get it, too, and
nothing is imported before the program can apply gevent's patches.
"""

import os
import subprocess
import sys


def main() -> None:
    """Run Python with the same options, and with the arguments that follow this module's name."""
    program = sys.argv[1:]
    if program in ([], ["-h"], ["--help"]):
        sys.exit("usage: python -m orbit_lite.grpcio (PROGRAM.py | -m MODULE) [ARGUMENT ...]")
    if sys.flags.ignore_environment:
        sys.exit("orbit_lite.grpcio needs PYTHONPATH, which -E and -I turn off: call install() in the program")
    folders = os.path.join(os.path.dirname(__file__), "_path"), os.environ.get("PYTHONPATH")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, folders))
    options = sys.orig_argv[1 : -len(sys.argv)]
    if sys.orig_argv[-len(sys.argv)] == __package__ and (joined := options.pop()) != "-m":  # such as -um
        options.append(joined.removesuffix("m"))
    command = [sys.executable, *options, *program]
    if os.name == "nt":  # where the shell would not wait after an exec
        sys.exit(subprocess.call(command))  # noqa: S603
    os.execv(sys.executable, command)  # noqa: S606


if __name__ == "__main__":
    main()
