"""Parses where a database is and how to log in, from a URL and environment variables, as libpq reads them.

The source is "Connection Strings" in PostgreSQL's manual. Each parameter of libpq is either obeyed, or has no effect on
a node, or is refused with an error that names it. So a demand for protection is never silently dropped.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote, unquote

from orbit_lite.config import suggestion

#: libpq also takes an @ in the database's name. But there it is the rest of a password with a /, which logs would show.
_URL: Final = re.compile(
    r"postgres(?:ql)?://(?:(?P<user>[^:@/?]*)(?::(?P<password>[^@/]*))?@)?(?P<hosts>[^@/?]*)"
    r"(?:/(?P<dbname>[^@?]*))?(?:\?(?P<query>.*))?"
)
_SETTING: Final = re.compile(r"\s*(\w+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|(?!')((?:[^\s\\]|\\.)*))\s*")
_HOST: Final = re.compile(r"(?:\[([^\[\]]+)\]|([^:\[\]]*))(?::([0-9]*))?")
#: The URL's parameters, and the environment variables that they fall back to.
_VARIABLES: Final = {
    "host": "PGHOST",
    "hostaddr": "PGHOSTADDR",
    "port": "PGPORT",
    "dbname": "PGDATABASE",
    "user": "PGUSER",
    "password": "PGPASSWORD",
    "password_file": "PGPASSWORD_FILE",
    "passfile": "PGPASSFILE",
    "channel_binding": "PGCHANNELBINDING",
    "require_auth": "PGREQUIREAUTH",
    "connect_timeout": "PGCONNECT_TIMEOUT",
    "load_balance_hosts": "PGLOADBALANCEHOSTS",
    "application_name": "PGAPPNAME",
    "fallback_application_name": "",
    "options": "PGOPTIONS",
    "sslmode": "PGSSLMODE",
    "requiressl": "PGREQUIRESSL",
    "sslnegotiation": "PGSSLNEGOTIATION",
    "sslrootcert": "PGSSLROOTCERT",
    "sslcrl": "PGSSLCRL",
    "sslcrldir": "PGSSLCRLDIR",
    "sslcert": "PGSSLCERT",
    "sslcertmode": "PGSSLCERTMODE",
    "sslkey": "PGSSLKEY",
    "sslpassword": "",
    "ssl_min_protocol_version": "PGSSLMINPROTOCOLVERSION",
    "ssl_max_protocol_version": "PGSSLMAXPROTOCOLVERSION",
    "schema": "",
    "target_session_attrs": "",
    # These are only checked.
    "gssencmode": "PGGSSENCMODE",
    "min_protocol_version": "PGMINPROTOCOLVERSION",
    "replication": "",
    "requirepeer": "PGREQUIREPEER",
    "service": "PGSERVICE",
    "scram_client_key": "",
    "scram_server_key": "",
}
#: A node has its own limit for silence, speaks UTF-8 and protocol 3.0, and uses neither Kerberos nor OAuth.
#: Providers put `supa` and `pgbouncer` into their URLs, for their own statistics and for Prisma.
_WITHOUT_EFFECT: Final = re.compile(
    r"keepalives(_idle|_interval|_count)?|tcp_user_timeout|client_encoding|max_protocol_version|supa|pgbouncer"
    r"|ssl(compression|sni|keylogfile)|krbsrvname|gss(lib|delegation)|oauth_(issuer|client_id|client_secret|scope)"
)
_TLS_VERSIONS: Final = ("TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3")
#: The values that a node can obey.
_CHOICES: Final[Mapping[str, tuple[str, ...]]] = {
    "channel_binding": ("disable", "prefer", "require"),
    "load_balance_hosts": ("disable", "random"),
    "sslmode": ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"),
    "sslnegotiation": ("postgres", "direct"),
    "sslcertmode": ("disable", "allow"),
    "ssl_min_protocol_version": _TLS_VERSIONS,
    "ssl_max_protocol_version": _TLS_VERSIONS,
    "target_session_attrs": ("any", "read-write", "primary", "prefer-standby"),
    "gssencmode": ("disable", "prefer"),
    "min_protocol_version": ("3.0",),
    "replication": ("false", "off", "no", "0"),
    **dict.fromkeys(("requirepeer", "service", "scram_client_key", "scram_server_key"), ()),
}
#: For each `target_session_attrs`, the kinds of server that an export tries in turn. True is a server that accepts
#: writes, and False a standby, which may lag.
_FOR_READING: Final = {
    "any": (True, False),
    "prefer-standby": (False, True),
    **dict.fromkeys(("read-write", "primary"), (True,)),
    **dict.fromkeys(("read-only", "standby"), (False,)),
}
_METHODS: Final = ("none", "password", "md5", "scram-sha-256", "gss", "sspi", "oauth")
_LONGEST_TIMEOUT: Final = 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """The parameters of a PostgreSQL connection that a node obeys, under libpq's names. Empty and 0 mean not set.

    Attributes:
        hosts: The (host, port) pairs. A host that begins with "/" is the folder of a Unix socket.
        hostaddr: For each host, the address to dial instead of its name.
        require_auth: The authentication methods that the server may ask for.
        writable: The kinds of server to try, the best first. True is a server that accepts writes, and False a standby.
    """

    hosts: tuple[tuple[str, int], ...]
    hostaddr: tuple[str, ...] = ()
    user: str = "postgres"
    dbname: str = ""
    password: str = field(default="", repr=False)
    password_file: str = ""
    passfile: str = "~/.pgpass"
    channel_binding: str = "prefer"
    require_auth: tuple[str, ...] = _METHODS
    connect_timeout: int = 0
    load_balance_hosts: str = "disable"
    application_name: str = "orbit-lite"
    options: str = ""
    sslmode: str = "prefer"
    sslnegotiation: str = "postgres"
    sslrootcert: str = ""
    sslcrl: str = ""
    sslcrldir: str = ""
    sslcert: str = ""
    sslcertmode: str = "allow"
    sslkey: str = ""
    sslpassword: str = field(default="", repr=False)
    ssl_min_protocol_version: str = ""
    ssl_max_protocol_version: str = ""
    schema: str = ""
    writable: tuple[bool, ...] = (True,)

    @classmethod
    def parse(cls, url: str, environ: Mapping[str, str], *, only_reads: bool = False) -> Address:
        """Parse a connection URL. Parameters that it lacks come from the `PG…` variables in `environ`.

        Args:
            only_reads: Whether the connection only reads. It may then use a standby, and libpq's `host=db` form.

        Raises:
            ValueError: The URL is invalid. The message states the expected form, and quotes no value.
        """
        said = {  # the variables may come from a file with CRLF
            name: value for name, variable in _VARIABLES.items() if (value := environ.get(variable, "").rstrip("\r\n"))
        }
        default_ports = said.pop("port", "")
        said |= _parameters(_url_of(url) if only_reads else url)
        for name, choices in {**_CHOICES, **({"target_session_attrs": _FOR_READING} if only_reads else {})}.items():
            if name in said and said[name] not in choices:
                wanted = f"whose {name} is one of {', '.join(choices)}"
                unwanted = " or ".join(filter(None, (name, _VARIABLES[name])))
                raise ValueError(f"a URL {wanted if choices else f'without {unwanted}, which nodes do not support'}")
        if not re.fullmatch(r"[A-Za-z0-9_-]{0,63}", said.get("schema", "")):
            raise ValueError("a URL whose schema has at most 63 letters, digits, _ and -")
        usual_mode = "require" if said.get("requiressl") == "1" else "prefer"
        said.setdefault("sslmode", "verify-full" if "sslrootcert" in said else usual_mode)
        if "fallback_application_name" in said:
            said.setdefault("application_name", said["fallback_application_name"])
        hostaddr = tuple(said.pop("hostaddr").split(",")) if "hostaddr" in said else ()
        return cls(
            hosts=_hosts(said.pop("host", ""), hostaddr, said.pop("port", ""), default_ports),
            hostaddr=hostaddr,
            writable=_FOR_READING[said.get("target_session_attrs", "any") if only_reads else "primary"],
            require_auth=_methods(said.pop("require_auth", "")),
            connect_timeout=_seconds(said.pop("connect_timeout", "0")),
            **{name: value for name, value in said.items() if name in cls.__dataclass_fields__},
        )

    def __str__(self) -> str:
        return f"{','.join(f'{host}:{port}' for host, port in self.hosts)}/{self.dbname or self.user}"


def _url_of(conninfo: str) -> str:
    """Convert libpq's keyword form, such as `host=db user='a b'`, to a URL. Return any other text unchanged."""
    pairs, at = [], 0
    while found := _SETTING.match(conninfo, at):
        value, at = re.sub(r"\\(.)", r"\1", found[2] or found[3] or ""), found.end()
        pairs.append(f"{found[1]}={quote(value, safe='')}")
    return f"postgresql://?{'&'.join(pairs)}" if pairs and at == len(conninfo) else conninfo


def _parameters(url: str) -> dict[str, str]:
    """Return all parameters of a connection URL by libpq's names, including its user, password, host and database."""
    if driver := re.match(r"postgres(?:ql)?(\+\w{1,40})://", url):
        raise ValueError(f"a URL without the driver {driver[1]}, which only SQLAlchemy takes")
    if not url.startswith(("postgresql://", "postgres://")):
        raise ValueError("a URL that begins with postgresql://, such as postgresql://USER@HOST:PORT/DATABASE")
    if (match := _URL.fullmatch(url)) is None or "\0" in unquote(url):
        raise ValueError("postgresql://USER@HOST:PORT/DATABASE, with any @, / or ? in a part percent-encoded")
    parts = match.groupdict("")
    hosts, ports = zip(*map(_split, parts.pop("hosts").split(",")), strict=True)
    parts.update(host=",".join(hosts), port=",".join(ports) if any(ports) else "")
    for pair in filter(None, parts.pop("query").split("&")):
        name, equals, value = pair.partition("=")
        if not equals or not re.fullmatch(r"[\w.-]{1,64}", name := unquote(name)):  # perhaps a piece of a password
            raise ValueError("a URL whose parameters are NAME=VALUE, with any & in a value percent-encoded")
        if (name, value) == ("ssl", "true"):  # as for JDBC
            name, value = "sslmode", "require"
        if name in _VARIABLES:
            parts[name] = value
        elif not _WITHOUT_EFFECT.fullmatch(name):
            raise ValueError(f"a URL without the unknown parameter {name}{suggestion(name, _VARIABLES)}")
    return {name: unquote(value, errors="surrogateescape") for name, value in parts.items() if value}


def _split(text: str) -> tuple[str, str]:
    """Split the text HOST:PORT into (host, port). A missing part is returned as an empty string."""
    if (match := _HOST.fullmatch(text)) is None:
        raise ValueError("a URL whose hosts are HOST or HOST:PORT, with commas between them")
    return match[1] or match[2], match[3] or ""


def _hosts(names: str, addresses: tuple[str, ...], ports: str, default_ports: str) -> tuple[tuple[str, int], ...]:
    """Combine libpq's comma-separated lists of hosts and of ports into (host, port) pairs.

    If only one port is given, it applies to all hosts.
    """
    listed = names.split(",") if names or not addresses else addresses
    if addresses and len(addresses) != len(listed):
        raise ValueError("a URL with one hostaddr for each host")
    numbers = (ports or default_ports).split(",")
    if len(numbers) not in (1, len(listed)):
        raise ValueError("a URL with one port, or one for each host")
    usual = default_ports if default_ports and "," not in default_ports else "5432"
    hosts = []
    for position, text in enumerate(listed):
        is_bare = text.startswith("/") or (text.count(":") > 1 and not text.startswith("["))  # a folder, or IPv6
        host, port = (text, "") if is_bare else _split(text.strip())
        port = port or numbers[position % len(numbers)].strip() or usual
        if not re.fullmatch(r"[0-9]{1,5}", port) or not 0 < int(port) < 1 << 16:
            raise ValueError("a URL whose ports are numbers from 1 to 65535")
        hosts.append((host or "localhost", int(port)))
    return tuple(hosts)


def _methods(text: str) -> tuple[str, ...]:
    """Parse libpq's parameter `require_auth`, and return the authentication methods that it allows.

    The text lists either the allowed methods, or the forbidden methods with a "!" before each name.
    """
    listed = text.split(",") if text else []
    if set(listed) <= {f"!{method}" for method in _METHODS}:
        return tuple(method for method in _METHODS if f"!{method}" not in listed)
    if set(listed) <= set(_METHODS):
        return tuple(listed)
    raise ValueError(f"a URL whose require_auth lists some of {', '.join(_METHODS)}, all or none of them after a !")


def _seconds(text: str) -> int:
    if not re.fullmatch(r"\s*[+-]?[0-9]{1,10}\s*", text):
        raise ValueError("a URL whose connect_timeout is a whole number of seconds")
    return min(max(int(text), 0), _LONGEST_TIMEOUT)
