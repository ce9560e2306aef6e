"""Where etcd is and how to log in, from a URL and the environment.

No message here quotes the URL: if it is malformed, any part of it may be the password.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from orbit_lite._base.text import path_of, read_text
from orbit_lite.errors import ConfigurationError, ParseError
from orbit_lite.rpc.endpoint import Endpoint

PORT = 2379
#: The login ends at the last @ before the options: both a password and the path of a file may contain one.
_URL = re.compile(r"(etcds?)://(?:((?:(?!\?(?:cacert|cert|key)=).)*)@)?([^/?]*)([^?]*)(?:\?(.*))?", re.DOTALL)
_FORM = "Write etcd://HOST:PORT,HOST:PORT, or etcds://USER:PASSWORD@HOST:PORT?cacert=FILE&cert=FILE&key=FILE"
#: Option of the URL → its variables: Orbit-RS's name, then etcdctl's.
_FILES = {
    "cacert": ("ETCD_TLS_CA_FILE", "ETCDCTL_CACERT"),
    "cert": ("ETCD_TLS_CERT_FILE", "ETCDCTL_CERT"),
    "key": ("ETCD_TLS_KEY_FILE", "ETCDCTL_KEY"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdConfig:
    """Where etcd is, and how to log in. Create it with `parse`.

    Attributes:
        password_file: the file from which the password came. Each login reads it again.
        cacert: a PEM file with the certificate authorities to trust; None for the system's authorities.
        cert: a PEM file with the client's certificate.
        key: a PEM file with that certificate's key.
        prefix: the path part of the URL. A cluster that keeps its directory of nodes and actors in etcd uses it as the
            prefix of the directory's keys. `Etcd` refuses it.
    """

    endpoints: tuple[Endpoint, ...]
    user: str = ""
    password: str = field(default="", repr=False)
    password_file: str | None = None
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    prefix: str = ""

    @classmethod
    def parse(cls, url: str | None = None, environ: Mapping[str, str] = os.environ) -> EtcdConfig:
        """Read a URL, or a list of endpoints as etcdctl takes it. The environment supplies what the URL leaves out.

        Raises ConfigurationError.
        """
        environ = {name: value.rstrip("\r\n") for name, value in environ.items()}  # from a file with CRLF
        if url and (match := _URL.fullmatch(url)):
            scheme, login, hosts, path, query = match.groups("")
        else:
            scheme, login, hosts, path, query = "", "", url or "", "", ""
        hosts = hosts or _first(environ, "ETCD_ENDPOINTS", "ETCDCTL_ENDPOINTS") or "127.0.0.1"
        if not url and _URL.fullmatch(hosts):
            return cls.parse(hosts, environ)
        files = _files(query, environ)
        user, password = _login(login, environ)
        tls = scheme == "etcds" or bool(files)
        if not password and (file := environ.get("ETCD_PASSWORD_FILE")):
            password, files["password_file"] = read_password(file), file
        endpoints = tuple(dict.fromkeys(_endpoint(host.strip(), tls=tls) for host in hosts.split(",")))
        if (scheme == "etcds" or any(each.tls for each in endpoints)) and not all(each.tls for each in endpoints):
            raise ConfigurationError("an endpoint of etcd begins with http://, but TLS is in use. Write https://")
        return cls(endpoints=endpoints, user=user, password=password, prefix=unquote(path), **files)

    @property
    def url(self) -> str:
        """The URL without user, password and files, for logs and messages."""
        hosts = ",".join(each.url if each.path else each.authority for each in self.endpoints)
        return f"{'etcds' if self.endpoints[0].tls else 'etcd'}://{hosts}{self.prefix}"


def _first(environ: Mapping[str, str], *names: str) -> str:
    return next(filter(None, map(environ.get, names)), "")


def _endpoint(text: str, *, tls: bool) -> Endpoint:
    if "://" not in text and not text.startswith("unix:"):
        port = "" if ":" in text.rpartition("]")[2] else f":{PORT}"
        text = f"{'https' if tls else 'http'}://{text}{port}"
    try:
        return Endpoint.parse(text)
    except ParseError:
        raise ConfigurationError(f"the address of etcd is malformed. {_FORM}") from None


def _files(query: str, environ: Mapping[str, str]) -> dict[str, str]:
    files = {option: path for option, names in _FILES.items() if (path := _first(environ, *names))}
    for pair in filter(None, query.split("&")):
        option, _, path = pair.partition("=")
        if option not in _FILES or not path:
            raise ConfigurationError(f"the URL of etcd has an unknown or empty option. {_FORM}")
        files[option] = unquote(path)
    if "key" in files and "cert" not in files:
        raise ConfigurationError("the key for etcd has no certificate. Set ETCD_TLS_CERT_FILE, or cert= in the URL")
    try:
        return {option: str(path_of(path)) for option, path in files.items()}
    except ValueError as error:
        raise ConfigurationError(f"each file for etcd must be {error}") from None


def _login(login: str, environ: Mapping[str, str]) -> tuple[str, str]:
    user, _, password = map(unquote, login.partition(":"))
    user = user or environ.get("ETCD_USERNAME", "")
    if not user and not password:
        user, _, password = environ.get("ETCDCTL_USER", "").partition(":")
    return user, password or _first(environ, "ETCD_PASSWORD", "ETCDCTL_PASSWORD")


def read_password(path: str) -> str:
    """Return the password in a file. Raises ConfigurationError."""
    try:
        return read_text(path_of(path)).strip("\n")
    except (OSError, ValueError) as error:
        raise ConfigurationError(
            f"ETCD_PASSWORD_FILE={path} cannot be read: {getattr(error, 'strerror', error)}"
        ) from None
