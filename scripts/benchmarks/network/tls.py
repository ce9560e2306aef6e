"""Calls and new connections with certificates on both sides (mTLS).

All contenders have the same certificates, with keys on the curve P-256. grpcio brings BoringSSL, and we use the
interpreter's OpenSSL. Both run with their library's defaults: BoringSSL reads no openssl.cnf, and one that prefers
P-384 for the key exchange would make only our handshakes several times slower.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.contender import CERTIFICATES, HOST
from benchmarks.processes import Contender, Pair
from benchmarks.run import OURS, REFERENCE, Run, Step
from orbit_lite.security.certificates import Subject
from orbit_lite.security.signing.tools import sign

CALLS, TYPICAL = "tiny, 16 in flight", "typical, 16 in flight"
CONNECTIONS, WHOLE = "new connections, 8 at once", "new connections, 8 at once, whole handshakes"
IN_FLIGHT, AT_ONCE = 16, 8


def tls(run: Run) -> Iterator[Step]:
    folder = tempfile.TemporaryDirectory()
    run.closing.append(folder.cleanup)
    issue(Path(folder.name))
    contenders = run.of_kind(OURS, REFERENCE)
    for contender in contenders:
        ours = "resumes TLS sessions except in whole handshakes, and runs without the system's openssl.cnf"
        text = ours if contender.kind == OURS else "resumes no TLS session"
        run.results.note("tls", contender.name, text)
    for _, contender in run.interleaved(contenders):
        yield f"tls: {contender.name}", partial(measure, run, contender, folder.name)


def measure(run: Run, contender: Contender, folder: str) -> None:
    with Pair(contender, variables={CERTIFICATES: folder, "OPENSSL_CONF": os.devnull}) as pair:
        pair.connect()
        for work, case in (("tiny", CALLS), ("typical", TYPICAL)):
            pair.run(work, IN_FLIGHT, run.warm_up(contender))
            run.results.add("tls", case, contender.name, pair.run(work, IN_FLIGHT, run.seconds))
        pair.close()
        pair.dial(AT_ONCE, run.warm_up(contender), resume=True)
        for case, resume in ((CONNECTIONS, True), (WHOLE, False)):
            run.results.add("tls", case, contender.name, pair.dial(AT_ONCE, run.seconds, resume=resume))


def issue(folder: Path) -> None:
    """Write certificates of a server and a client, their keys, and the authority's certificate."""
    now = int(time.time())
    authority = sign(Subject(name="authority", serial=1, expires=now + 86_400), now)
    (folder / "roots.pem").write_text(authority.certificate)
    for serial, (role, uri) in enumerate((("server", "node-1?roles=node"), ("client", "client?roles=client")), 2):
        subject = Subject(
            name=role,
            serial=serial,
            expires=now + 86_400,
            uri=f"orbit://default/{uri}",
            hosts=("localhost", HOST),
            serves=role == "server",
        )
        pair = sign(subject, now, authority)
        (folder / f"{role}.pem").write_text(pair.certificate)
        (folder / f"{role}.key").touch(0o600)
        (folder / f"{role}.key").write_text(pair.key)
