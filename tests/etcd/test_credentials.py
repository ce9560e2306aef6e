"""Users, tokens and certificates on a real etcd."""

from __future__ import annotations

import asyncio
import base64
import json
import shutil
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import AuthenticationError, ConnectError, Executed, OrbitError
from orbit_lite.etcd import Etcd, credentials
from orbit_lite.etcd.credentials import TOKEN_TTL, lifetime
from orbit_lite.rpc import PermissionDenied
from orbit_lite.testing.etcd import LocalEtcd

pytestmark = [pytest.mark.server, pytest.mark.slow]


def ask(server: LocalEtcd, path: str, body: object = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(server.endpoints[0] + path, data) as reply:
        return str(reply.read().decode())


def enable_authentication(server: LocalEtcd) -> None:
    """Let the user `shop` use the keys that begin with `s`."""
    for name in "root", "shop":
        ask(server, "/v3/auth/user/add", {"name": name, "password": "secret"})
        ask(server, "/v3/auth/role/add", {"name": name})
        ask(server, "/v3/auth/user/grant", {"user": name, "role": name})
    ask(server, "/v3/auth/role/grant", {"name": "shop", "perm": {"permType": 2, "key": "cw==", "range_end": "dA=="}})
    ask(server, "/v3/auth/enable", {})


def handled(server: LocalEtcd, method: str, code: str) -> int:
    begin = f'grpc_server_handled_total{{grpc_code="{code}",grpc_method="{method}"'
    return sum(int(line.split()[-1]) for line in ask(server, "/metrics").splitlines() if line.startswith(begin))


async def test_a_user_logs_in_when_etcd_asks_for_it_and_is_told_what_is_wrong(program: str, tmp_path: Path) -> None:
    async with (
        LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=["--bcrypt-cost=4"]) as server,
        Etcd(server.url, user="shop", password="secret") as etcd,
    ):
        await etcd.put("s", "before authentication is enabled")
        enable_authentication(server)
        await asyncio.gather(*(etcd.put("s", "") for _ in range(20)))
        assert handled(server, "Authenticate", "OK") == 1
        assert [status.problems for status in await etcd.status()] == [()]
        with pytest.raises(PermissionDenied, match="needs a role"):
            await etcd.watch("other").__aenter__()
        for login, advice in ("", "ETCD_USERNAME"), ("shop:wrong@", "Check the user"):
            async with Etcd(server.url.replace("//", f"//{login}")) as stranger:
                with pytest.raises(AuthenticationError, match=advice) as caught:
                    await stranger.put("s", "")
                assert caught.value.executed is Executed.NO


async def test_a_refused_compaction_asks_for_the_role_root(program, tmp_path):
    async with (
        LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=["--bcrypt-cost=4"]) as server,
        Etcd(server.url, user="shop", password="secret") as etcd,
        Etcd(server.url, user="root", password="secret") as root,
    ):
        enable_authentication(server)
        revision = await etcd.put("s", "")
        with pytest.raises(PermissionDenied, match="needs a role that covers these keys"):
            await etcd.put("other", "")
        try:
            await etcd.compact(revision)
        except PermissionDenied as error:
            refusal = error
        else:
            pytest.skip("this old etcd lets every user compact")
        assert "Only a user with the role root may compact" in refusal.message
        await root.compact(revision)


@pytest.mark.parametrize("is_foreseen", [pytest.param(True, marks=pytest.mark.crash), False])
async def test_calls_and_watches_outlive_their_token(
    program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_foreseen: bool
) -> None:
    if not is_foreseen:
        monkeypatch.setattr(credentials, "lifetime", lambda *_: TOKEN_TTL)
    (tmp_path / "key").write_text("signs the tokens")
    jwt = f"--auth-token=jwt,priv-key={tmp_path / 'key'},sign-method=HS256,ttl={6 if is_foreseen else 2}s"
    async with (
        LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=["--bcrypt-cost=4", jwt]) as server,
        Etcd(server.url, user="shop", password="secret") as watcher,
        Etcd(server.url, user="shop", password="secret") as writer,
    ):
        enable_authentication(server)
        async with watcher.watch("s") as watch:
            await writer.put("shelf", "")
            logins = handled(server, "Authenticate", "OK")
            while handled(server, "Authenticate", "OK") == logins:
                await asyncio.sleep(0.1)
                await writer.put("shelf", "")
            assert bool(handled(server, "Put", "Unauthenticated")) is not is_foreseen
            await server.kill(0)
            await server.start(0)
            assert await writer.put("s", "") == (await anext(watch)).revision


@pytest.mark.parametrize(
    ("claims", "seconds"), [('{"exp": 160}', 60), ('{"exp": 5}', TOKEN_TTL), ("[]", TOKEN_TTL), ("{", TOKEN_TTL)]
)
def test_a_jwt_says_how_long_it_lives(claims: str, seconds: float) -> None:
    assert lifetime(f"a.{base64.urlsafe_b64encode(claims.encode()).decode().rstrip('=')}.b", now=100) == seconds


async def test_both_sides_check_certificates_and_renewed_files_need_no_restart(
    program: str, tmp_path: Path, authority: Any
) -> None:
    theirs, ours = authority.issue(), authority.issue(days=-1, into=tmp_path / "client")
    files = {"cert-file": theirs.certificate, "key-file": theirs.key, "trusted-ca-file": theirs.roots}
    options = ["--client-cert-auth", *(f"--{name}={path}" for name, path in files.items())]
    async with (
        LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=options, tls=True) as server,
        Etcd(server.tls_url) as distrustful,
        Etcd(f"{server.tls_url}?cacert={ours.roots}&cert={ours.certificate}&key={ours.key}") as etcd,
    ):
        [status] = await distrustful.status(timeout=30)
        assert "certificate" in status.problems[0]
        with pytest.raises(OrbitError):
            await etcd.get("a", timeout=0.2)
        authority.issue(into=tmp_path / "client")
        assert await etcd.get("a") is None


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
async def test_certificates_as_tutorials_make_them_are_trusted_on_every_python(
    program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usual = ssl.create_default_context

    def as_strict_as_python_313(**options: Any) -> ssl.SSLContext:
        context = usual(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    def openssl(line: str) -> None:
        subprocess.run(["openssl", *line.split()], cwd=tmp_path, check=True, capture_output=True)

    monkeypatch.setattr(ssl, "create_default_context", as_strict_as_python_313)
    new = "-newkey rsa:2048 -nodes -keyout {0}.key -subj /CN={0}".format
    openssl(f"req -x509 {new('root')} -out root.pem")  # none of the three says what its key is for
    for name, issuer, extension in (
        ("middle", "root", "basicConstraints=CA:TRUE"),
        ("etcd", "middle", "subjectAltName=DNS:localhost,IP:127.0.0.1"),
    ):
        (tmp_path / "extension").write_text(extension)
        openssl(f"req {new(name)} -out request")
        signer = f"-CA {issuer}.pem -CAkey {issuer}.key -set_serial 1"
        openssl(f"x509 -req -in request {signer} -extfile extension -out {name}.pem")
    (tmp_path / "chain.pem").write_text(
        (tmp_path / "etcd.pem").read_text(encoding="utf-8") + (tmp_path / "middle.pem").read_text(encoding="utf-8")
    )
    options = [f"--cert-file={tmp_path}/chain.pem", f"--key-file={tmp_path}/etcd.key"]
    async with LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=options, tls=True) as server:
        for trusted in ("root", "middle"):
            async with Etcd(f"{server.tls_url}?cacert={tmp_path}/{trusted}.pem") as etcd:
                assert await etcd.get("a") is None


async def test_a_login_reports_why_it_cannot_connect(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Backoff, "after", lambda *_: 4.0)  # the next dial comes after the call's deadline
    async with Etcd("etcd://shop:secret@127.0.0.1:1") as etcd:
        for _ in range(3):
            with pytest.raises(ConnectError, match="refused"):
                await etcd.get("s", timeout=3)


async def test_a_refused_password_is_not_sent_again_at_once_but_a_new_one_is(
    program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (file := tmp_path / "password").write_text("old")
    monkeypatch.setenv("ETCD_PASSWORD_FILE", str(file))
    async with (
        LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=["--bcrypt-cost=4"]) as server,
        Etcd(server.url, user="shop") as etcd,
    ):
        enable_authentication(server)
        for _ in range(3):
            with pytest.raises(AuthenticationError, match="Check the user"):
                await etcd.get("s")
        assert handled(server, "Authenticate", "InvalidArgument") == 1
        file.write_text("secret")
        assert await etcd.get("s") is None
