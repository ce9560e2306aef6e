"""An error about a key or a certificate gives OpenSSL's reason, and blames nothing else."""

import shutil
import subprocess

import pytest

import orbit_lite.grpcio as grpc
from orbit_lite import ConfigurationError
from orbit_lite.cli.develop.call_target import tls_of
from orbit_lite.etcd import EtcdConfig
from orbit_lite.etcd.credentials import CertificateFiles
from orbit_lite.security import ClusterCredentials, CredentialFiles, PemCredentials
from tests import needs

pytestmark = pytest.mark.pypy

BLAMES = {"small": "key too small", "other": "another certificate", "password": "password", "form": "no usable PEM"}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    made = tmp_path_factory.mktemp("keys")
    curve = "ec -pkeyopt ec_paramgen_curve:P-256"
    commands = [
        f"req -x509 -nodes -subj /CN={name} -newkey {kind} -keyout {name}.key -out {name}.crt"
        for name, kind in {"weak": "rsa:1024", "good": curve, "other": curve, "edwards": "ed25519"}.items()
    ]
    commands.append("pkey -in good.key -aes256 -passout pass:sesame -out locked.key")
    commands.append("pkcs8 -topk8 -in good.key -passout pass: -out unlocked.key")
    for command in commands:
        subprocess.run(["openssl", *command.split()], cwd=made, check=True, capture_output=True)
    for suffix in "key", "crt":
        lines = (made / f"good.{suffix}").read_bytes().splitlines(keepends=True)
        (made / f"cut.{suffix}").write_bytes(b"".join([lines[0], *lines[2:]]))
    return made


def of_memory(certificate, key):
    PemCredentials(certificate=certificate.read_bytes(), key=key.read_bytes())


def of_files(certificate, key):
    ClusterCredentials(CredentialFiles(certificate=certificate, key=key, roots=certificate), None).load()


def of_call(certificate, key):
    tls_of(certificate, key, None)


def of_etcd(certificate, key):
    CertificateFiles(EtcdConfig(endpoints=("https://127.0.0.1:1",), cert=str(certificate), key=str(key)))


def of_drop_in(certificate, key):
    credentials = grpc.ssl_channel_credentials(None, key.read_bytes(), certificate.read_bytes())
    grpc.secure_channel("127.0.0.1:1", credentials).close()


@pytest.mark.parametrize(
    ("certificate", "key", "fault", "reason"),
    [
        ("weak", "weak", "small", "EE_KEY_TOO_SMALL"),
        ("good", "other", "other", "KEY_VALUES_MISMATCH"),
        ("good", "edwards", "other", "NO_CERTIFICATE_ASSIGNED"),
        ("good", "locked", "password", ""),
        ("good", "cut", "form", "PEM lib"),
        ("cut", "good", "form", "PEM lib"),
    ],
)
@pytest.mark.parametrize("load", [of_memory, of_files, of_call, of_etcd, of_drop_in])
def test_the_error_names_its_cause_and_no_other(folder, load, certificate, key, fault, reason):  # noqa: PLR0917  # a row
    with pytest.raises(ValueError if load is of_drop_in else ConfigurationError) as raised:
        load(folder / f"{certificate}.crt", folder / f"{key}.key")
    text = str(raised.value)
    assert reason in text
    assert [name for name, words in BLAMES.items() if words in text] == [fault]
    assert (folder / f"{key}.key").read_text(encoding="ascii").splitlines()[1] not in text


@needs.linux  # without pipes, a key from memory must be unencrypted
@pytest.mark.parametrize("load", [of_memory, of_call, of_etcd, of_drop_in])
def test_a_key_that_is_encrypted_with_an_empty_password_loads(folder, load):
    """`openssl pkcs12 -nocerts -passout pass:` writes such keys, and grpcio takes them."""
    assert b"ENCRYPTED" in (folder / "unlocked.key").read_bytes()
    load(folder / "good.crt", folder / "unlocked.key")
