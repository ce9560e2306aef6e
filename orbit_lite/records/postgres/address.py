"""Where a database is and how to log in: a URL and variables, as libpq reads them."""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import unquote

__all__ = ["Address"]

_URL: Final = re.compile(
    r"postgres(?:ql)?://(?:(?P<user>[^:@/?]*)(?::(?P<password>[^@/?]*))?@)?(?P<host>[^@/?]*)"
    r"(?:/(?P<dbname>[^@/?]*))?(?:\?(?P<query>[^@]*))?"
)
_HOST: Final = re.compile(r"(?:\[([0-9A-Fa-f:.]+)\]|([^:\[\]\0]+))(?::([0-9]{1,5}))?")
_MODES: Final = ("disable", "prefer", "require", "verify-ca", "verify-full")
#: The URL's parameters, and the environment variables that they fall back to.
_VARIABLES: Final = {
    "host": "PGHOST",
    "port": "PGPORT",
    "dbname": "PGDATABASE",
    "user": "PGUSER",
    "password": "PGPASSWORD",
    "password_file": "PGPASSWORD_FILE",
    "sslmode": "PGSSLMODE",
    "sslrootcert": "PGSSLROOTCERT",
    "sslcert": "PGSSLCERT",
    "sslkey": "PGSSLKEY",
    "options": "PGOPTIONS",
    "schema": "",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """hosts: (host, port) pairs; a host that begins with "/" is a Unix socket's folder. Empty texts: not set."""

    hosts: tuple[tuple[str, int], ...]
    user: str = "postgres"
    dbname: str = ""
    password: str = field(default="", repr=False)
    password_file: str = ""
    sslmode: str = "prefer"
    sslrootcert: str = ""
    sslcert: str = ""
    sslkey: str = ""
    options: str = ""
    schema: str = ""

    @classmethod
    def parse(cls, url: str, environ: Mapping[str, str]) -> Address:
        """Parse a URL. Raises ValueError, which states the expected form and never quotes the URL."""
        if (match := _URL.fullmatch(url)) is None:
            raise ValueError("postgresql://USER@HOST:PORT/DATABASE, with any @, / or ? in a part percent-encoded")
        parts = match.groupdict("")
        for pair in filter(None, parts.pop("query").split("&")):
            name, _, parts[name] = pair.partition("=")
        if not parts.keys() <= _VARIABLES.keys():
            raise ValueError(f"a URL with no other parameters than {', '.join(_VARIABLES)}")
        said = {name: environ[variable] for name, variable in _VARIABLES.items() if environ.get(variable)}
        said |= {name: unquote(value) for name, value in parts.items() if value}
        if said.setdefault("sslmode", "verify-full" if "sslrootcert" in said else "prefer") not in _MODES:
            raise ValueError(f"a URL whose sslmode is one of {', '.join(_MODES)}")
        if not re.fullmatch(r"[A-Za-z0-9_-]{0,63}", said.get("schema", "")):
            raise ValueError("a URL whose schema has at most 63 letters, digits, _ and -")
        port = said.pop("port", "5432")
        hosts = tuple(_host(host, port) for host in said.pop("host", "localhost").split(","))
        return cls(hosts=hosts, **said)

    def read_password(self) -> str | None:
        """Return the password. Reread its file each time, so that it can be rotated. Raises OSError."""
        if self.password_file:
            return Path(self.password_file).read_text(encoding="utf-8").rstrip("\r\n")
        return self.password or None

    def tls(self) -> ssl.SSLContext | bool | None:
        """Return the context if TLS is required, False if it is off, None if the server decides. Raises OSError."""
        if self.sslmode == "disable":
            return False
        if self.sslmode == "prefer" and not (self.sslcert or self.sslrootcert):
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = self.sslmode == "verify-full"
        if self.sslrootcert not in ("", "system"):
            context.load_verify_locations(self.sslrootcert)
        elif self.sslrootcert or self.sslmode.startswith("verify"):
            context.check_hostname = True  # public CAs sign for anybody
            context.load_default_certs()
        else:
            context.verify_mode = ssl.CERT_NONE
        if self.sslcert:
            context.load_cert_chain(self.sslcert, self.sslkey or None, password="")  # never ask at the terminal
        return context

    def __str__(self) -> str:
        return f"{','.join(f'{host}:{port}' for host, port in self.hosts)}/{self.dbname or self.user}"


def _host(text: str, port: str) -> tuple[str, int]:
    match = _HOST.fullmatch(text)
    if match is None or not (port := match[3] or port).isdecimal() or not 0 < int(port) < 1 << 16:
        raise ValueError("a URL whose hosts are HOST or HOST:PORT, with commas between them")
    return match[1] or match[2], int(port)
