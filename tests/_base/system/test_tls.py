"""Keys from memory, and root certificates where the system has none."""

import ssl
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite._base.system import tls
from orbit_lite._base.system.pem import encrypt_cbc, encrypt_key
from orbit_lite.rpc.tls import client_context
from tests import needs

pytestmark = pytest.mark.quick


@pytest.fixture
def pair(authority):
    issued = authority.issue()
    return issued.certificate.read_bytes(), issued.key.read_bytes()


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """Take the pipes away, and return the folder for temporary files."""
    folder = tmp_path / "tëmp files"
    folder.mkdir()
    monkeypatch.setattr(tls, "IS_WINDOWS", True)
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    return folder


def shake_hands(client_side, server_side):
    up = ssl.MemoryBIO()
    down = ssl.MemoryBIO()
    client = client_side.wrap_bio(down, up, server_hostname="localhost")
    server = server_side.wrap_bio(up, down, server_side=True)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.getpeercert()["subjectAltName"]


def test_the_cipher_gives_the_example_of_fips_197():
    encrypted = encrypt_cbc(bytes(range(32)), bytes(16), bytes.fromhex("00112233445566778899aabbccddeeff"))
    assert encrypted[:16].hex() == "8ea2b7ca516745bfeafc49904b496089"


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=16, max_size=16), st.binary(max_size=70))
def test_openssl_decrypts_what_the_cipher_encrypts(key, vector, plain):
    ciphers = pytest.importorskip("cryptography.hazmat.primitives.ciphers")
    decryptor = ciphers.Cipher(ciphers.algorithms.AES(key), ciphers.modes.CBC(vector)).decryptor()
    padded = decryptor.update(encrypt_cbc(key, vector, plain))
    assert padded == plain + padded[-1:] * padded[-1]


@pytest.mark.parametrize("kind", ["rsa", "ec"])
@pytest.mark.parametrize("form", ["PKCS8", "TraditionalOpenSSL"])
def test_openssl_reads_each_form_of_key_only_with_its_password(kind, form):
    forms = pytest.importorskip("cryptography.hazmat.primitives.serialization")
    from cryptography.hazmat.primitives.asymmetric import ec, rsa

    key = rsa.generate_private_key(65537, 2048) if kind == "rsa" else ec.generate_private_key(ec.SECP256R1())
    pem = key.private_bytes(forms.Encoding.PEM, getattr(forms.PrivateFormat, form), forms.NoEncryption())
    encrypted = encrypt_key(pem.replace(b"\n", b"\r\n"), b"right", bytes(range(16)))
    assert forms.load_pem_private_key(encrypted, b"right").private_numbers() == key.private_numbers()
    with pytest.raises(ValueError, match=r"(?i)password|decrypt|deserialize"):
        forms.load_pem_private_key(encrypted, b"wrong")


def test_without_pipes_a_key_touches_the_disk_only_encrypted(pair, temporary, authority):
    chain, key = pair
    on_disk = []

    class Watched(ssl.SSLContext):
        def load_cert_chain(self, certfile, keyfile, password):
            on_disk.extend(path.read_bytes() for path in temporary.rglob("*") if path.is_file())
            assert password not in b"".join(on_disk)
            super().load_cert_chain(certfile, keyfile, password)

    context = Watched(ssl.PROTOCOL_TLS_SERVER)
    tls.load_key(context, key + b"\n" + chain, key + b"\n" + chain)
    assert ("DNS", "localhost") in shake_hands(client_context(str(authority.roots)), context)
    assert len(on_disk) == 2
    assert not any(key.splitlines()[2] in content for content in on_disk)
    assert list(temporary.iterdir()) == []


@pytest.mark.parametrize("key", [b"", b"words", b"-----BEGIN PRIVATE KEY-----\nA\n-----END PRIVATE KEY-----"])
def test_a_bad_key_is_refused_and_leaves_no_file(pair, temporary, key):
    with pytest.raises(ssl.SSLError):
        tls.load_key(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pair[0], key)
    assert list(temporary.iterdir()) == []


def test_a_key_with_a_password_is_named_without_pipes_too(pair, temporary):
    chain, key = pair
    with pytest.raises(OSError, match="has a password"):
        tls.load_key(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), chain, encrypt_key(key, b"sesame", bytes(16)))


@needs.linux
def test_a_missing_temporary_folder_is_not_blamed_for_a_refused_key(pair, authority, tmp_path, monkeypatch):
    other = authority.issue().key.read_bytes()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    with pytest.raises(OSError, match=r"OpenSSL refuses the key|KEY_VALUES_MISMATCH"):
        tls.load_key(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pair[0], other)


def test_a_chain_may_be_larger_than_a_pipe(pair, authority):
    chain, key = pair
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_key(context, b"# a comment\n" * 100_000 + chain, key)
    assert ("DNS", "localhost") in shake_hands(client_context(str(authority.roots)), context)


@pytest.mark.parametrize("has", ["nothing", "an empty folder", "a folder", "a file", "a variable"])
def test_certifi_is_trusted_only_where_nothing_else_is(has, authority, tmp_path, monkeypatch):
    folders = {"an empty folder": str(tmp_path), "a folder": str(Path(__file__).parent)}
    paths = ssl.get_default_verify_paths()._replace(cafile=has == "a file" and __file__, capath=folders.get(has))
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(ssl, "enum_certificates", lambda _: [], raising=False)
    monkeypatch.setitem(sys.modules, "certifi", SimpleNamespace(where=lambda: str(authority.roots)))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.setenv("SSL_CERT_DIR", "nowhere" if has == "a variable" else "")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.add_missing_roots(context)
    assert len(context.get_ca_certs()) == (has in ("nothing", "an empty folder"))
