"""Reads and writes the kinds of settings that only a node has: its id, paths, seeds, actor placement, addresses."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from orbit_lite._base.text import ip_of
from orbit_lite.config import AUTO, WHOLE, Kind, SecretUrl, optional, words
from orbit_lite.errors import ConfigurationError, OrbitError, ParseError, quote
from orbit_lite.model import Json, NodeId
from orbit_lite.model.shards import MAX_SHARDS
from orbit_lite.rpc.endpoint import Endpoint, _refuse_user, _shown
from orbit_lite.rpc.server.binding import is_wildcard
from orbit_lite.security import JoinToken


def _read_node_id(value: object) -> NodeId:
    if isinstance(value, NodeId):
        return value
    if not isinstance(value, str):
        raise ValueError("KEY or NAMESPACE:KEY")
    try:
        return NodeId.parse(value)
    except ParseError as error:
        raise ValueError(f"KEY or NAMESPACE:KEY ({error})") from error


def derived_seed_id(url: str) -> NodeId:
    """Return a provisional id for the seed node at this URL, to be used until that node reports its real id.

    The id is made from the host and port, as in Orbit-RS: `node-10.0.0.1-50051`. The ids that nodes generate for
    themselves never have this form.
    """
    return NodeId("node-" + url.partition("://")[2].replace(":", "-"))


def parse_seed(text: str) -> tuple[NodeId, str]:
    """Parse a seed node, written as `ID@URL` or `URL`, and return its id and its URL. Raises ParseError.

    If the text has no id, `derived_seed_id` makes a provisional id from the URL.
    """
    id_text, at, url_text = text.rpartition("@")
    if "://" in id_text:  # a URL with a user name, and no id
        _refuse_user(text)
    endpoint = Endpoint.parse(url_text)
    if endpoint.path is not None:
        raise ParseError(f"seed {quote(text)!r}: other nodes cannot reach a Unix socket")
    return NodeId.parse(id_text) if at else derived_seed_id(endpoint.url), endpoint.url


def _read_seeds(value: object) -> dict[NodeId, str]:
    said: list[tuple[NodeId | None, str]]
    if isinstance(value, Mapping):
        said = [(_read_node_id(node_id), str(url)) for node_id, url in value.items()]
    else:
        texts = words(value, 'a list of seeds, each "ID@http://HOST:PORT" or "http://HOST:PORT"')
        said = [(None, text) for text in texts]
    seeds: dict[NodeId, str] = {}
    for known, text in said:
        try:
            found, url = parse_seed(text)
            node_id = found if known is None else known
        except OrbitError as error:
            raise ValueError(f'seeds such as "ID@http://HOST:PORT" ({error})') from error
        if seeds.setdefault(node_id, url) != url:
            raise ValueError(f"one endpoint per node; {node_id} has {seeds[node_id]} and {url}")
    return seeds


class Contact(str):  # noqa: SLOT000  # a token is optional
    """The URL of a node to join, optionally with a join token.

    The string omits the token, so that no message, log or list of settings shows the token's secret.

    Attributes:
        token: required if the cluster has certificates.
    """

    token: JoinToken | None = None

    @classmethod
    def parse(cls, text: str) -> Contact:
        """Read `HOST:PORT`, a URL, or `TOKEN@HOST:PORT`. Raises ParseError."""
        if isinstance(text, cls):
            return text
        written, at, address = text.rpartition("@")
        token = JoinToken.parse(written) if at else None
        endpoint = Endpoint.parse(address)
        if endpoint.path is not None:
            raise ParseError("other nodes cannot reach a Unix socket")
        return cls(endpoint.url) if token is None else cls.invited(endpoint.url, token)

    @classmethod
    def invited(cls, url: str, token: JoinToken) -> Contact:
        """Return a contact that has a join token, and whose URL therefore uses TLS."""
        contact = cls(replace(Endpoint.parse(url), tls=True).url)
        contact.token = token
        return contact


def _read_contacts(value: object) -> tuple[Contact, ...]:
    """Parse the value of a setting that lists the addresses of nodes to join. Raises ValueError.

    Each address may include a join token.
    """
    expected = 'a list of addresses such as "HOST:PORT", or the line that `orbit-lite invite` prints'
    try:
        return tuple(dict.fromkeys(map(Contact.parse, words(value, expected))))
    except ParseError as error:
        raise ValueError(f"{expected} ({error})") from error


def _show_seeds(value: Mapping[NodeId, str]) -> list[Json]:
    return [url if node_id == derived_seed_id(url) else f"{_bare(node_id)}@{url}" for node_id, url in value.items()]


def _read_placement(value: object) -> dict[str, NodeId]:
    if not isinstance(value, dict):
        raise ValueError('a table of "Type:key" or "Type" = "NAMESPACE:KEY"')
    return {str(name): _read_node_id(node) for name, node in value.items()}


#: How the URL of a PostgreSQL database begins.
DATABASE_SCHEMES = ("postgresql://", "postgres://")


def _read_directory(value: object) -> SecretUrl:
    if isinstance(value, str) and value.startswith("postgres"):
        return _read_database(value)
    if not isinstance(value, str) or not value.startswith(("etcd://", "etcds://")):
        raise ValueError("a URL such as postgresql://USER@HOST/DATABASE, or etcd://a:2379,b:2379")

    from orbit_lite.etcd import EtcdConfig  # noqa: PLC0415  (only for nodes that use it)

    try:
        EtcdConfig.parse(value)
    except ConfigurationError as error:
        raise ValueError(f"a URL of etcd, but {error.message}") from None
    return SecretUrl(value)


def _read_host(value: object) -> str:
    """Parse the host name or IP address on which to listen, and normalize it, so that later checks can compare it.

    A host name is converted to lower case, and an IPv6 address loses its brackets: `[::1]` becomes `::1`.
    """
    if isinstance(value, str):
        host = value[1:-1] if value.startswith("[") and value.endswith("]") else value
        if host == "*" or isinstance(ip_of(host), ipaddress.IPv6Address):
            return host
        with suppress(ParseError, UnicodeError):
            host.encode("idna")  # as the system's resolver does
            if name := Endpoint.parse(f"http://{host}:1").host:
                return "localhost" if name == "localhost." else name
    raise ValueError("a host name or address, without a port")


def _whole_or_auto(noun: str, low: int, high: int) -> Kind:
    def read(value: object) -> int | str:
        if isinstance(value, str) and value.lower() == AUTO:
            return AUTO
        with suppress(ValueError):
            found: int = WHOLE.read(value)
            if low <= found <= high:
                return found
        raise ValueError(f'a {noun} from {low} to {high}, or "{AUTO}"')

    return Kind(f'number, "{AUTO}"', read, lambda value: value)


def _read_database(value: object) -> SecretUrl:
    from orbit_lite.actors.store.postgres.address import Address  # noqa: PLC0415  (only for nodes that have one)

    url = SecretUrl(value)
    Address.parse(url, {})
    return url


def _bare(node_id: NodeId) -> str:
    return f"{node_id.namespace}:{node_id.key}"


HOST = Kind("text", _read_host, str)
HTTP_PORT = optional(_whole_or_auto("port", 0, 65535))
SHARDS = _whole_or_auto("number", 1, MAX_SHARDS)
DATABASE = Kind("URL", _read_database, lambda url: url.shown, is_secret=True)
NODE_ID = Kind("node id", _read_node_id, _bare)
CONTACTS = Kind("list", _read_contacts, lambda value: [str(url) for url in value], is_secret=True)
DIRECTORY = Kind("URL", _read_directory, lambda url: url.shown, is_secret=True)
SEEDS = Kind("list", _read_seeds, _show_seeds)
PLACEMENT = Kind("table", _read_placement, lambda value: {name: _bare(node) for name, node in value.items()})


# ---------------------------------------------------------------- addresses


def advertised_url(advertise: str | None, *, bind: str, port: int, hostname: str) -> str:
    """Return the URL at which others reach a node.

    Args:
        advertise: `HOST`, `HOST:PORT` or a URL. None means `bind`, or `hostname` if `bind` means all interfaces.
        bind: the address on which the node listens.
        port: the port that is bound.
        hostname: the machine's own name.

    Raises:
        ConfigurationError: the address is malformed, or means all interfaces.
    """
    written = advertise if advertise is not None else hostname if is_wildcard(bind) else bind
    host = written.removeprefix("[").removesuffix("]")
    if isinstance(ip_of(host), ipaddress.IPv6Address):
        text = f"[{host}]:{port}"
    elif ":" not in written:
        text = f"{written}:{port}"
    else:
        text = written
    try:
        endpoint = Endpoint.parse(text)
    except ParseError as error:
        raise ConfigurationError(f"advertise={_shown(written)!r}: {error}") from error
    if endpoint.host is None or is_wildcard(endpoint.host):
        raise ConfigurationError(
            f"advertise={quote(written)!r}: others cannot call this address; write the name or address that they use"
        )
    return endpoint.url
