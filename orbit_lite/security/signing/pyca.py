"""Signs certificates with the `cryptography` package, on machines without the `openssl` program."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from orbit_lite._base.text import ip_of
from orbit_lite.security.certificates import Pair, Subject


def by_package(subject: Subject, begins: int, issuer: Pair | None, key: str) -> Pair:
    """Sign a certificate by means of the package `cryptography`, and return the certificate with its key.

    Args:
        begins: the start of the certificate's validity, in seconds since 1970.
        issuer: the signing CA. None makes a self-signed certificate.
        key: an existing key to certify, as PEM. If it is empty, a new key is generated.
    """
    private = _load(key) if key else ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject.name)])
    signer, signer_name, signer_key = private, name, private.public_key()
    if issuer is not None:
        authority = x509.load_pem_x509_certificate(issuer.certificate.encode())
        signer, signer_name = _load(issuer.key), authority.subject
        signer_key = cast(ec.EllipticCurvePublicKey, authority.public_key())
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(signer_name)
        .public_key(private.public_key())
        .serial_number(subject.serial)
        .not_valid_before(datetime.fromtimestamp(begins, UTC))
        .not_valid_after(datetime.fromtimestamp(subject.expires, UTC))
        .add_extension(x509.BasicConstraints(ca=not subject.uri, path_length=None), critical=True)
        .add_extension(_usage(authority=not subject.uri), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(private.public_key()), critical=False)
    )
    if subject.uri:
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if subject.serves else [])]
        names = [x509.UniformResourceIdentifier(subject.uri), *map(_host, subject.hosts)]
        builder = (
            builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer_key), critical=False)
        )
    certificate = builder.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    written = private.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return Pair(written.decode().strip(), certificate.decode().strip())


def convert_key(key: str, before: str, after: str) -> str:
    """Decrypt a PEM key with the password `before`, and encrypt it with `after`. An empty password means none."""
    private = serialization.load_pem_private_key(key.encode(), before.encode() or None)
    encryption = serialization.BestAvailableEncryption(after.encode()) if after else serialization.NoEncryption()
    return (
        private.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
        .decode()
        .strip()
    )


def _load(key: str) -> ec.EllipticCurvePrivateKey:
    return cast(ec.EllipticCurvePrivateKey, serialization.load_pem_private_key(key.encode(), None))


def _host(host: str) -> x509.GeneralName:
    address = ip_of(host)
    return x509.DNSName(host) if address is None else x509.IPAddress(address)


def _usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
