"""The command `demo`: read options and input, run the demo, print the report."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.system.signals import TERMINATE, handling_in_loop
from orbit_lite._base.text import path_of
from orbit_lite.cli.demo.money import parse_cents
from orbit_lite.cli.options import Duration, WholeNumber, json_option, run
from orbit_lite.cli.output import is_terminal, print_json
from orbit_lite.cli.problems import FAILED, TERMINATED
from orbit_lite.errors import ConfigurationError, IoError, ParseError, quote

_MOST_NODES = 20
_MOST_SHARDS = 16
_FEWEST_TO_KILL = 3  # the smallest cluster that keeps a majority without its leader
_MOST_BYTES = 64 << 20  # the input is kept in memory

if TYPE_CHECKING:
    from orbit_lite.cli.demo.cluster import NodeProcess


def _cents(_: click.Context, __: click.Parameter, amount: str | None) -> int | None:
    try:
        return None if amount is None else parse_cents(amount)
    except ParseError as error:
        raise click.BadParameter(error.message) from error


_amount_option = partial(click.option, callback=_cents, metavar="AMOUNT")


@click.command(short_help="Run a demo: a bank on a cluster of nodes.")
@click.option(
    "-i", "--input", "source", metavar="FILE", help="CSV of from, to, amount, note; - is stdin. Default: a sample."
)
@click.option("--nodes", type=WholeNumber(1, _MOST_NODES), default=3, show_default=True, help="Number of nodes.")
@click.option("--shards", type=WholeNumber(1, _MOST_SHARDS), default=1, show_default=True, help="Shards per node.")
@click.option(
    "--directory",
    type=click.Choice(["raft", "postgresql", "etcd"]),
    default="raft",
    show_default=True,
    help="How the nodes find each other and the accounts. The demo starts postgresql or etcd, which must be installed. "
    "PostgreSQL keeps the accounts, too.",
)
@_amount_option("--opening", default="1000.00", show_default=True, help="Opening balance of each account.")
@_amount_option("--limit", help="Refuse transfers that would lift an account above this balance.")
@click.option("--in-flight", type=WholeNumber(1, 1000), default=256, show_default=True, help="Transfers at a time.")
@click.option("--timeout", type=Duration(), default="60s", show_default=True, help="Time limit of each actor call.")
@click.option("--kill/--no-kill", default=None, help="Kill two nodes while transfers run.  [default: with 3 or more]")
@click.option(
    "--keep/--no-keep",
    default=None,
    help="Leave the nodes running until Ctrl-C, so that you can look at them.  [default: on a terminal]",
)
@click.option("--log-level", default="critical", show_default=True, help="Log level of the nodes.")
@click.option("--all", "everything", is_flag=True, help="Print all balances and rows.")
@json_option
def demo(
    *,
    source: str | None,
    nodes: int,
    shards: int,
    directory: str,
    opening: int,
    limit: int | None,
    in_flight: int,
    timeout: float,
    kill: bool | None,
    keep: bool | None,
    log_level: str,
    everything: bool,
    as_json: bool,
) -> int:
    """Send a file of transfers through a bank on a cluster, and kill nodes meanwhile.

    Starts nodes on this machine. The accounts are actors, spread over the nodes, and each transfer is a transaction.
    After a third of them the demo kills the leader and starts it again; after two thirds it kills another node.

    The transfers of an account run in the order of the file, all others at the same time. So the balances are the same
    as if you read the file from top to bottom. A transfer that an account cannot pay is refused.

    Exit status: 0 if every transfer was done or refused, and every balance is right, else 1.
    """
    if kill and nodes < _FEWEST_TO_KILL:
        raise click.UsageError(f"--kill needs --nodes {_FEWEST_TO_KILL} or more: with fewer, no majority is left")

    from orbit_lite.cli.demo.rows import read_sheet

    name, data = _read(source)
    sheet = read_sheet(data)
    is_killing = nodes >= _FEWEST_TO_KILL if kill is None else kill
    is_staying = keep if keep is not None else is_terminal(sys.stdin) and is_terminal() and not as_json

    async def perform() -> int:
        from orbit_lite.cli.demo.cluster import Cluster
        from orbit_lite.cli.demo.play import Limits, play
        from orbit_lite.cli.demo.progress import Progress
        from orbit_lite.cli.demo.report import Report, document, print_report
        from orbit_lite.security.signing.tools import SIGNING_ADVICE

        progress = Progress(quiet=as_json)
        settings = {"ORBIT_SHARDS": str(shards)}
        async with AsyncExitStack() as stack:
            _let_sigterm_cancel(stack)
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="orbit-demo-", ignore_cleanup_errors=True)))
            if directory != "raft":
                settings |= await _start_server(directory, folder, stack)
                progress.say(f"The directory is at {settings['ORBIT_DIRECTORY']}")
            cluster = Cluster(nodes, "orbit_lite.cli.demo.bank", folder, log_level=log_level, settings=settings)
            await stack.enter_async_context(cluster)
            leader = await cluster.leader()
            how = f"without TLS (for that, {SIGNING_ADVICE})" if cluster.cluster_file is None else "with TLS"
            running = "1 node runs" if nodes == 1 else f"{nodes} nodes run"
            progress.say(f"{running} {how}, {leader.name} leads")
            if shards > 1:
                progress.say(f"Each node has {shards} shards")
            progress.say(f"Watch them: {cluster.safest(leader).page}")
            limits = Limits(limit, in_flight, timeout)
            playing = play(sheet, cluster, progress, opening=opening, kill=is_killing, limits=limits)
            result = await cluster.guard(playing)
            report = Report(name, sheet, opening, result, limit)
            if as_json:
                print_json(document(report))
            else:
                print_report(report, everything=everything)
            if is_staying:
                _tell_how_to_ask(cluster.safest(leader), sheet.accounts, cluster.cluster_file)
                await cluster.guard(asyncio.Event().wait())
        return 0 if report.is_success else FAILED

    try:
        return run(perform())
    except asyncio.CancelledError:
        return TERMINATED


async def _start_server(kind: str, folder: Path, stack: AsyncExitStack) -> dict[str, str]:
    """Start etcd or PostgreSQL, which runs until `stack` closes. Return the environment that points nodes to it."""
    if kind == "etcd":
        from orbit_lite.testing.etcd import LocalEtcd

        etcd = await stack.enter_async_context(LocalEtcd(folder / "etcd"))
        return {"ORBIT_DIRECTORY": etcd.url}
    if find_spec("pg8000") is None:
        raise ConfigurationError('--directory postgresql needs a driver: pip install "orbit-lite[postgres]"')
    from orbit_lite.testing.postgres import LocalPostgres

    database = stack.enter_context(LocalPostgres())  # not in a thread: a cancellation would leave the server running
    return {"ORBIT_DIRECTORY": database.url, "ORBIT_STATE": database.url}


def _tell_how_to_ask(node: NodeProcess, accounts: Sequence[str], file: Path | None) -> None:
    key = shell_word(accounts[0]) if accounts else "NAME"
    credentials = "" if file is None else f" --cluster-file {shell_word(file)}"
    print(f"\nThe nodes run until Ctrl-C. Look at them: {node.page}\nIn another terminal:\n", file=sys.stderr)
    print(f"  orbit-lite invoke --endpoint {node.url}{credentials} Account {key} balance", file=sys.stderr, flush=True)


def _let_sigterm_cancel(stack: AsyncExitStack) -> None:
    """Let SIGTERM cancel the current task, so that it stops its nodes before this process ends."""
    task = asyncio.current_task()
    if task is not None:
        stack.enter_context(handling_in_loop(TERMINATE, task.cancel))


def _read(source: str | None) -> tuple[str, bytes]:
    """Read the demo's input from a file, stdin ("-") or the sample (None). Return name and bytes. Raises IoError."""
    if source is None:
        from orbit_lite.cli.demo.sample import make_sample

        return "sample", make_sample()
    name = "stdin" if source == "-" else source
    try:
        if source == "-":
            data = sys.stdin.buffer.read(_MOST_BYTES + 1)
        else:
            with path_of(source).open("rb") as file:
                data = file.read(_MOST_BYTES + 1)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else f"must be {error}"
        raise IoError(f"cannot read {quote(name)!r}: {reason}") from error
    if len(data) > _MOST_BYTES:
        raise IoError(f"{quote(name)!r} is larger than the {_MOST_BYTES >> 20} MiB that the demo takes")
    return name, data
