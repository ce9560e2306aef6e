"""The commands `invite` and `cert …`: admit machines to a cluster, and manage its certificates."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import duration, moment
from orbit_lite.cli.asking import ask, asks_node
from orbit_lite.cli.options import Duration, json_option, run
from orbit_lite.cli.output import print_json, print_table
from orbit_lite.cli.paths import UserPath, is_stdout, is_stream, writing
from orbit_lite.cli.places import place_of
from orbit_lite.cli.problems import FAILED, show_verbs
from orbit_lite.cli.telling import print_result
from orbit_lite.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_lite.node.services.remote import Remote
    from orbit_lite.security import ClusterFile
    from orbit_proto.orbit import lite


_ROLES = click.Choice(["voter", "node", "client", "operator"])


def join_command(place: str, *, cluster_id: str = "default", is_node: bool = True, bind: str | None = "ADDRESS") -> str:
    """Return the shell command with which a node or a client joins a cluster.

    Args:
        place: where to join, as `TOKEN@HOST:PORT`.
        is_node: False for a client or an operator.
        bind: the value for --bind. None leaves that option out, for a node on the same machine.
    """
    if not is_node:
        return f"orbit-lite cert join {shell_word(place)}"
    cluster = "" if cluster_id == "default" else f" --cluster-id {shell_word(cluster_id)}"
    return f"orbit-lite serve --join {shell_word(place)}{cluster}" + (f" --bind {bind}" if bind else "")


@click.command(short_help="Print the command that joins another machine.")
@click.option("--role", type=_ROLES, default="voter", show_default=True, help="What the machine may do.")
@click.option("--ttl", type=Duration(), default="24h", show_default=True, help="How long the token is valid.")
@click.option("--once", is_flag=True, help="Make the token single-use.")
@asks_node
def invite(*, role: str, ttl: float, once: bool, node: Remote, as_json: bool) -> None:
    """Print a command that joins another machine to the cluster.

    A voter hosts actors, votes in Raft, and holds the key of the certificate authority (CA). A node hosts actors and
    never votes. A client calls actors. An operator calls actors and manages the cluster.
    """
    from orbit_lite.node.security.record import INVITED

    report = ask(node, lambda its: its.admin.status())
    token = ask(node, lambda its: its.enrolment.invite(INVITED[role], ttl, once=once))
    place = f"{token.text}@{report.node.url.partition('://')[2]}"
    command = join_command(place, cluster_id=report.cluster_id, is_node=role in ("voter", "node"))
    document = {"command": command, "token": token.text, "expires_seconds": int(ttl), "once": once}
    print_result(document, f"Run this on the other machine, within {duration(ttl)}:\n\n  {command}", as_json=as_json)


@click.group(short_help="Manage the certificates of a cluster.", invoke_without_command=True)
@click.pass_context
def cert(context: click.Context) -> None:
    """Manage the certificates of a cluster.

    Nodes renew theirs automatically. A cluster file holds everything that a program needs to call a cluster.
    """
    show_verbs(context)


# ---------------------------------------------------------------- status


@cert.command(short_help="List authorities, certificates and invitations.")
@asks_node
def status(*, node: Remote, as_json: bool) -> None:
    """List the cluster's authorities, certificates and open invitations."""
    from orbit_lite.model import Identity
    from orbit_lite.security.tokens import ID_LENGTH

    report = ask(node, lambda its: its.enrolment.report(timeout=node.timeout))
    if as_json:
        print_json(report.to_dict(include_default_values=True))
        return
    now = time.time()
    newest = report.authorities[-1].digest if report.authorities else ""
    rows = [
        (one.digest[:8], moment(one.expires * 1000), "signs" if one.digest == newest else "is trusted")
        for one in report.authorities
    ]
    print_table(["authority", "expires", "state"], rows, empty="the cluster has no authority")
    trusted = {one.digest for one in report.authorities}
    certificates = [
        (
            Identity.parse(one.identity),
            _left(one.expires, now),
            one.authority[:8],
            "revoked" if one.is_revoked else "valid" if one.authority in trusted else "not trusted",
        )
        for one in sorted(report.certificates, key=lambda one: (one.identity, one.expires))
    ]
    print()
    print_table(["certificate for", "expires in", "authority", "state"], certificates, empty="no certificate")
    if report.invitations:
        print()
        invitations = [
            (
                one.proof[:ID_LENGTH],
                one.roles.replace("+", ", "),
                _left(one.expires, now),
                "one machine" if one.once else "many",
            )
            for one in report.invitations
        ]
        print_table(["invitation", "roles", "expires in", "for"], invitations)


def _left(expires: int, now: float) -> str:
    return duration(expires - now) if expires > now else "expired"


# ---------------------------------------------------------------- cluster files


@cert.command(short_help="Make the files for a cluster of identical replicas.")
@click.argument("folder", metavar="DIR", type=UserPath(file_okay=False))
@click.option("--cluster-id", metavar="ID", help="Name of the cluster. Default: that of DIR's files, or default.")
@click.option(
    "--client", "clients", multiple=True, metavar="NAME", help="Write NAME.pem for a client; repeat for more."
)
@json_option
def create(*, folder: Path, cluster_id: str | None, clients: tuple[str, ...], as_json: bool) -> None:
    """Make the cluster files for nodes with --directory and --state, and for their clients. It needs no running node.

    Give DIR/node.pem to all nodes as --cluster-file. The files are valid for a year. Keep DIR secret, and run the
    command again to renew them all: old and new files work together.
    """
    from orbit_lite.node import NodeConfig
    from orbit_lite.node.security.replicas import create_files

    if cluster_id is not None:
        cluster_id = NodeConfig(cluster_id=cluster_id).cluster_id  # as a node reads and checks it
    files = create_files(folder, cluster_id, clients, int(time.time()))
    listed = [
        {"file": str(path), "identity": made.identity.uri, "expires": made.expires} for path, made in files.items()
    ]
    lines = []
    for path, made in files.items():
        owner = "all nodes" if made.identity._is_shared else made.identity
        lines.append(f"{path} is for {owner}, until {moment(made.expires * 1000)}")
    print_result({"files": listed}, "\n".join(lines), as_json=as_json)


@cert.command(short_help="Write a cluster file for another program.")
@click.argument("file", type=UserPath(allow_dash=True))
@click.option("--role", type=_ROLES, default="client", show_default=True, help="What its owner may do.")
@click.option("--name", help="Name of its owner. Default: the name of FILE.")
@click.option("--ca", is_flag=True, help="Write only the CA's public certificate, for clients with a bearer token.")
@asks_node
def export(*, file: Path, role: str, name: str | None, ca: bool, node: Remote, as_json: bool) -> None:
    """Write the cluster file FILE, with a new key and certificate.

    Give it to `--cluster-file`, or to OrbitClient and OrbitNode as cluster_file. Keep it secret: it holds the key.
    """
    from orbit_lite.node.admin.rounds import ask_signer
    from orbit_lite.node.security.record import INVITED

    if ca:
        _save(file, "".join(f"{root}\n" for root in ask(node, lambda its: its.enrolment.roots())))
        print_result({"file": str(file)}, f"{file} holds the certificate of the cluster's CA", as_json=as_json)
        return
    if not name and is_stream(file):
        raise click.UsageError("a pipe has no name for the certificate's owner: add --name")
    name = name or file.stem
    made = run(ask_signer(node, lambda its: its.enrolment.issue(name, INVITED[role])))
    _write(made, file, as_json=as_json)


@cert.command(short_help="Get a cluster file with an invitation.")
@click.argument("token", metavar="TOKEN@HOST:PORT")
@click.option("--out", "file", type=UserPath(allow_dash=True), help="File to write. Default: HOST.pem.")
@click.option("--name", help="Name of its owner. Default: USER@HOSTNAME.")
@json_option
def join(*, token: str, file: Path | None, name: str | None, as_json: bool) -> None:
    """Use an invitation's token to get a cluster file, with the credentials of a client or an operator.

    After that, all commands on this machine find the cluster.
    """
    import getpass
    import socket

    from orbit_lite.node.security import enrolment
    from orbit_lite.node.security.clusters import remember
    from orbit_lite.node.settings.values import Contact
    from orbit_lite.rpc import Endpoint

    contact = Contact.parse(token)
    if contact.token is None:
        raise click.UsageError("`orbit-lite invite` prints TOKEN@HOST:PORT")
    name = name or f"{getpass.getuser()}@{socket.gethostname()}"
    made = run(enrolment.join(contact.token, [contact], name))
    file = file or Path(f"{Endpoint.parse(contact).host}.pem")
    _write(made, file, as_json=as_json)
    if not is_stream(file):
        remember(file)


@cert.command(short_help="Renew the certificate in a cluster file.")
@asks_node
def renew(*, node: Remote, as_json: bool) -> None:
    """Renew the certificate in the cluster file that this machine uses, or in that of --cluster-file.

    Nodes and running clients renew their certificates automatically.
    """
    from orbit_lite.node.admin.rounds import ask_signer

    file = place_of(node.url).file
    if file is None:
        raise ConfigurationError("no cluster file is known for this node: name it with --cluster-file")
    made = run(ask_signer(node, lambda its: its.enrolment.renew()))
    _write(made, file, as_json=as_json)


def _save(file: Path, text: str) -> None:
    from orbit_lite.security.cluster_file import write_private

    if is_stdout(file):
        with writing(file) as out:
            out.write(text.encode())
    else:
        write_private(file, text, follows=True)


def _write(made: ClusterFile, file: Path, *, as_json: bool) -> None:
    _save(file, made.text)
    text = f"{file} is for {made.identity} of cluster {made._cluster_id}, until {moment(made.expires * 1000)}"
    print_result({"file": str(file), "identity": made.identity.uri, "expires": made.expires}, text, as_json=as_json)


# ---------------------------------------------------------------- revoke, replace


@cert.command(short_help="Revoke the certificates of a name, or an invitation.")
@click.argument("name")
@asks_node
def revoke(*, name: str, node: Remote, as_json: bool) -> int:
    """Revoke all certificates of the node, client or operator NAME, and close its connections.

    NAME may also be the token of an invitation, or its id in `cert status`. The exit status is 1 if nothing matches.
    """
    from orbit_proto.orbit import lite

    answer = ask(node, lambda its: lite.EnrolmentStub(its.channel).revoke(lite.RevokeRequest(name)))
    count = answer.count
    if as_json:
        print_json({"revoked": count})
    elif answer.is_barred:
        print(f"{count} revoked, and any that a client of exactly this name got between the backup and the restore")
    else:
        print(f"{count} revoked" if count else "nothing was revoked: `orbit-lite cert status` lists the names")
    return 0 if count or answer.is_barred else FAILED


@cert.command("rotate-ca", short_help="Replace the authority that signs certificates.")
@click.option("--finish", is_flag=True, help="Trust only the newest authority from now on.")
@asks_node
def rotate_ca(*, finish: bool, node: Remote, as_json: bool) -> None:
    """Replace the certificate authority (CA). The old CA stays trusted until you run this with --finish.

    Nodes renew their certificates at once, and running clients within a minute. Renew all other cluster files with
    `cert renew` before --finish, which locks out old certificates and ends all invitations.
    """
    # The report comes first: --finish may lock out this machine, too.
    report = ask(node, lambda its: its.enrolment.report(timeout=node.timeout))
    digest = ask(node, lambda its: its.enrolment.rotate(finish=finish))
    behind = _clients_behind(report, digest)
    if as_json:
        print_json({"authority": digest, "not_renewed": behind})
        return
    print(f"only authority {digest[:8]} is trusted" if finish else f"authority {digest[:8]} signs from now on")
    if behind:
        print(f"{'locked out' if finish else 'renew before --finish'}: {', '.join(behind)}")


def _clients_behind(report: lite.CertificateReport, digest: str) -> list[str]:
    """Return the names of the clients and operators that still depend on another certificate authority (CA).

    Each has a valid certificate, but none from the CA that `digest` identifies.
    """
    from orbit_lite.model import Identity

    trusted, now = {one.digest for one in report.authorities}, time.time()
    valid = [
        one for one in report.certificates if one.authority in trusted and one.expires > now and not one.is_revoked
    ]
    behind = {one.identity for one in valid} - {one.identity for one in valid if one.authority == digest}
    return sorted(identity.name for identity in map(Identity.parse, behind) if identity.node_id is None)
