"""The program: its commands, and how it reports failures.

Exit status: 0 success, 1 failure, 2 wrong usage, 130 interrupted. `health` uses grpc_health_probe's instead. An
expected failure prints one line on stderr (`error: … (ORB-1101)`), or one for each mistake that protoc finds, and a
hint if there is something to do. With `--json` it prints one JSON document on stderr. A traceback is a defect of this
program.
"""

from __future__ import annotations

import importlib
import io
import logging
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout

import click

from orbit_lite._base.system.shell import drop_unread_output
from orbit_lite.cli import _WHOLE_PROGRAM
from orbit_lite.cli.output import Escaping
from orbit_lite.cli.problems import FAILED, INTERRUPTED, Problem, show_verbs
from orbit_lite.errors import OrbitError

#: The commands under each heading of `--help`: their modules in this package, and their summaries. So `--help` loads
#: no command, and each command loads only what it needs itself.
_GROUPS = {
    "gRPC services": {
        "generate": ("develop.generate", "Generate Python modules from .proto files."),
        "run": ("develop.run", "Serve your own gRPC services."),
        "call": ("develop.call", "Call a method of any gRPC server."),
        "health": ("node.health", "Check whether a server or node is serving."),
    },
    "Actors and workflows": {
        "demo": ("demo.command", "Run a demo: a bank on a cluster of nodes."),
        "serve": ("node.serve", "Run a node until it is stopped."),
        "config": ("node.settings", "Show all settings and where they come from."),
        "invoke": ("data.invoke", "Call a method of an actor."),
        "actors": ("data.actors", "Inspect and repair actors."),
        "workflows": ("data.workflows", "Start, inspect and repair the runs of workflows."),
        "queues": ("data.workflows", "List, pause and resume queues."),
        "tx": ("data.transactions", "Inspect open transactions, and resolve those in doubt."),
        "sim": ("develop.sim", "Run simulated clusters with injected faults."),
    },
    "Clusters": {
        "status": ("cluster.nodes", "Show the status of a node."),
        "nodes": ("cluster.nodes", "List the members of the cluster."),
        "top": ("cluster.top", "Watch the cluster live."),
        "doctor": ("cluster.doctor", "Find what is wrong with a cluster."),
        "timeline": ("cluster.events", "Show what happened in a cluster, in order."),
        "dump": ("cluster.events", "Save the recent events of a node."),
        "invite": ("cluster.certificates", "Print the command that joins another machine."),
        "cert": ("cluster.certificates", "Manage the certificates of a cluster."),
        "drain": ("cluster.nodes", "Let a node finish its running calls and accept no new ones."),
        "rebalance": ("cluster.rebalance", "Spread actors over nodes that have joined."),
        "raft": ("cluster.raft", "Inspect Raft, change its members, back up and restore."),
    },
    "Backups": {
        "backup": ("backup.taking", "Write a backup of a cluster, or verify one."),
        "restore": ("backup.restoring", "Create a cluster's first node from a backup."),
        "resume": ("backup.restoring", "Let scheduled calls and runs go on after a restore."),
    },
    "Help": {
        "explain": ("develop.explain", "Explain an error by its ORB code."),
        "version": ("develop.about", "Print the versions of orbit-lite and Python."),
        "completion": ("develop.about", "Print the completion script for a shell."),
    },
}
_VERBS = dict(sorted(verb for group in _GROUPS.values() for verb in group.items()))


class _Verbs(Mapping[str, click.Command]):
    """A mapping from names to the program's commands, which imports a command's module only when it is looked up."""

    def __getitem__(self, name: str) -> click.Command:
        module, _ = _VERBS[name]
        command: click.Command = getattr(importlib.import_module(f"orbit_lite.cli.{module}"), name)
        return command

    def __iter__(self) -> Iterator[str]:
        return iter(_VERBS)

    def __len__(self) -> int:
        return len(_VERBS)


class _Program(click.Group):
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of commands, without loading them."""
        width = max(map(len, _VERBS))
        for heading, verbs in _GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in verbs.items()])


@click.group(
    cls=_Program,
    commands=_Verbs(),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    epilog="Every command has --help, and --json for scripts.",
    invoke_without_command=True,
)
@click.option("--version", "wants_version", is_flag=True, help="Print the versions of orbit-lite and Python.")
@click.pass_context
def cli(context: click.Context, wants_version: bool) -> None:
    """Serve and call gRPC services, and run clusters of durable actors and workflows."""
    if wants_version:
        context.invoke(_Verbs()["version"])
        context.exit()
    show_verbs(context)
    if context.invoked_subcommand not in ("run", "serve"):  # the user's code prints what its authors want
        context.with_resource(redirect_stdout(Escaping(sys.stdout)))
        context.with_resource(redirect_stderr(Escaping(sys.stderr)))


#: Keeps library logs off the terminal, since each command reports its errors itself. Servers add their own handler.
_SILENCE = logging.NullHandler()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program, and return the exit status.

    Args:
        arguments: the command line without the program's name. None uses `sys.argv`.
    """
    return _run(arguments)


def _program() -> int:
    """Run `orbit-lite` or `python -m orbit_lite`. Unlike `main`, this has no program of the user's around it."""
    return _run(None, _WHOLE_PROGRAM)


def _run(arguments: Sequence[str] | None, caller: object = None) -> int:
    """Run the program, print any expected failure, and return the exit status.

    Args:
        arguments: the command line without the program's name. None uses `sys.argv`.
        caller: the `Project` of a command that embeds `serve`, or `_WHOLE_PROGRAM`.
    """
    logging.getLogger("orbit_lite").addHandler(_SILENCE)
    args = list(sys.argv[1:] if arguments is None else arguments)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # Escape characters that the terminal cannot show, and let programs that read a pipe see each line at once.
            stream.reconfigure(errors="backslashreplace", line_buffering=True)
    try:
        status = cli.main(args, prog_name="orbit-lite", standalone_mode=False, obj=caller)
    except click.ClickException as error:
        return Problem.of_usage(error).show(as_json=_wants_json(args))
    except OrbitError as error:
        return Problem.of(error).show(as_json=_wants_json(args))
    except (click.Abort, KeyboardInterrupt):
        print("interrupted", file=sys.stderr)
        return INTERRUPTED
    except OSError:
        if not drop_unread_output():
            raise
        return FAILED
    return status if isinstance(status, int) else 0


def _wants_json(args: Sequence[str]) -> bool:
    """Return whether --json is among the options. Parsing may have failed before it reached --json."""
    return "--json" in (args[: args.index("--")] if "--" in args else args)
