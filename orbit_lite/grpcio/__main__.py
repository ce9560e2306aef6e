"""Run a program that was written for grpcio, unedited, or write the wheel that stands in for grpcio.

Python starts again, with a module `grpc` at the head of PYTHONPATH. So the program's child processes get it, too, and
nothing is imported before the program can apply gevent's patches.
"""

import argparse
import os
import sys
from pathlib import Path

from orbit_lite._base.system.processes import become
from orbit_lite.grpcio._install import VERSION
from orbit_lite.grpcio._stand_in import write_stand_in

_USAGE = """\
python -m orbit_lite.grpcio (PROGRAM.py | -m MODULE) [ARGUMENT ...]
       python -m orbit_lite.grpcio --stand-in [FOLDER] [--as-version RELEASE]"""


def main() -> None:
    """Run the command line: write the stand-in wheel, or run a program with this package as `grpc`."""
    arguments = sys.argv[1:]
    if arguments in ([], ["-h"], ["--help"]):
        sys.exit(f"usage: {_USAGE}")
    if arguments[0].partition("=")[0] in ("--stand-in", "--as-version"):
        _write_wheel(arguments)
    else:
        _run(arguments)


def _write_wheel(arguments: list[str]) -> None:
    """Write the wheel that stands in for grpcio, and print only its path, which a shell can pass to an installer."""
    parser = argparse.ArgumentParser(prog="python -m orbit_lite.grpcio", usage=_USAGE)
    parser.add_argument(
        "--stand-in",
        metavar="FOLDER",
        nargs="?",
        const=".",
        required=True,
        help="write a wheel that stands in for grpcio into this folder (default: the current one)",
    )
    parser.add_argument(
        "--as-version",
        metavar="RELEASE",
        default=VERSION,
        help="the release of grpcio that installers see (default: %(default)s)",
    )
    options = parser.parse_args(arguments)
    try:
        path = write_stand_in(Path(options.stand_in), options.as_version)
    except ValueError as error:
        parser.error(str(error))
    except OSError as error:
        sys.exit(f"cannot write the stand-in into {options.stand_in}: {error.strerror or error}")
    sys.stdout.write(f"{path.absolute()}\n")


def _run(program: list[str]) -> None:
    """Replace this process with a new Python interpreter that runs `program`.

    The new interpreter gets the same command-line options as this one. Its PYTHONPATH is set so that `import grpc`
    gives this package.
    """
    if sys.flags.ignore_environment:
        sys.exit("orbit_lite.grpcio needs PYTHONPATH, which -E and -I turn off: call install() in the program")
    folders = os.path.join(os.path.dirname(__file__), "_path"), os.environ.get("PYTHONPATH")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, folders))
    options = sys.orig_argv[1 : -len(sys.argv)]
    if sys.orig_argv[-len(sys.argv)] == __package__ and (joined := options.pop()) != "-m":  # such as -um
        options.append(joined.removesuffix("m"))
    become([sys.executable, *options, *program])


if __name__ == "__main__":
    main()
