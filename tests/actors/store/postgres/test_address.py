"""URLs mean what they mean to libpq, which is asked itself where it is installed."""

from __future__ import annotations

import ctypes
import ctypes.util
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.errors import ConfigurationError
from orbit_lite.node import NodeConfig, OrbitNode

pytestmark = pytest.mark.quick


def test_a_url_counts_more_than_the_variables() -> None:
    found = Address.parse("postgres://a%40b@[::1],h:7/shop?sslmode=require", {"PGUSER": "x", "PGPASSWORD": "p"})
    assert found == Address(hosts=(("::1", 5432), ("h", 7)), user="a@b", dbname="shop", password="p", sslmode="require")


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:hunter2@h/d",
        "postgresql://u:a?hunter2@h/d",
        "postgresql://h/d?password=hunter2&user=u",
        "postgresql://h/d?password=a@hunter2",
        "postgresql://h/d?sslpassword=hunter2",
    ],
)
def test_no_text_has_the_password(url: str) -> None:
    address = Address.parse(url, {})
    assert "hunter2" not in f"{NodeConfig(state=url)!r} {address} {address!r}"


@pytest.mark.parametrize(
    "url",
    [
        "mysql://u:hunter2@h/d",
        "postgresql://u:1/hunter2@h/d",
        "postgresql://u:a@hunter2@h/d",
        "postgresql://u:hunter2@h:99999",
        "postgresql://u:hunter2@h?sslmode=maybe",
        "postgresql://h?password=a&hunter2",
        "postgresql://h?schema=a'b",
        "postgresql://u:hunter2%00@h",
        "host=h password=hunter2",
    ],
)
def test_a_wrong_url_is_refused_without_its_password(url: str) -> None:
    with pytest.raises(ConfigurationError, match="must be") as caught:
        NodeConfig(state=url)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("setting", ["state", "directory"])
@pytest.mark.parametrize("driver", ["+psycopg", "+asyncpg"])
def test_a_url_for_sqlalchemy_is_refused_by_its_driver(setting: str, driver: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        NodeConfig(**{setting: f"postgresql{driver}://shop:hun@ter2@db/shop"})
    assert f"'postgresql{driver}://shop:***@db/shop': must be a URL without the driver {driver}" in str(caught.value)


def test_settings_from_a_file_with_crlf_mean_the_same() -> None:
    url, environ = "postgresql://h/shop", {"PGPASSWORD": " p ", "PGSSLMODE": "require", "PGUSER": ""}
    with_cr = {name: f"{value}\r" for name, value in environ.items()}
    assert Address.parse(NodeConfig(state=f"{url}\r").state, with_cr) == Address.parse(url, environ)


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("postgresql://", [("localhost", 6000)]),
        ("postgresql://:7/d", [("localhost", 7)]),
        ("postgresql://a,b:7", [("a", 6000), ("b", 7)]),
        ("postgresql:///d?host=a,b&port=7,8", [("a", 7), ("b", 8)]),
        ("postgresql:///d?host=a,b&port=7", [("a", 7), ("b", 7)]),
        ("postgresql://a:7?port=8", [("a", 8)]),
        ("postgresql://a:7?host=b", [("b", 7)]),
        ("postgresql://?host=::1,[::2]:7,a:8", [("::1", 6000), ("::2", 7), ("a", 8)]),
        ("postgresql://[fe80::1%25eth0]:7", [("fe80::1%eth0", 7)]),
        ("postgresql://%2Frun%2Fa%3Ab:7/d", [("/run/a:b", 7)]),
        ("postgresql://?hostaddr=10.0.0.1,10.0.0.2", [("10.0.0.1", 6000), ("10.0.0.2", 6000)]),
    ],
)
def test_hosts_and_ports_are_paired(url: str, hosts: list[tuple[str, int]]) -> None:
    assert list(Address.parse(url, {"PGPORT": "6000"}).hosts) == hosts


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("sslmod=require", r"unknown parameter sslmod \(did you mean sslmode"),
        ("connection_limit=1", "unknown parameter connection_limit"),
        ("host=a,b&port=1,2,3", "one for each host"),
        ("host=a,b&hostaddr=10.0.0.1", "one hostaddr for each"),
        ("connect_timeout=soon", "connect_timeout"),
        ("require_auth=md5,!none", "require_auth"),
        ("target_session_attrs=standby", "target_session_attrs"),
        ("gssencmode=require", "gssencmode"),
        ("service=shop", "without service"),
    ],
)
def test_a_parameter_that_cannot_be_obeyed_is_named(query: str, problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        NodeConfig(state=f"postgresql:///shop?{query}")


@pytest.mark.parametrize("setting", ["state", "directory"])
def test_a_node_refuses_a_service_that_its_environment_names(monkeypatch: pytest.MonkeyPatch, setting: str) -> None:
    """psql would take the host and the demand for TLS from the service's file."""
    monkeypatch.setenv("PGSERVICE", "shop")
    with pytest.raises(ConfigurationError, match="without service or PGSERVICE"):
        OrbitNode(port=0, **{setting: "postgresql:///shop"})


@pytest.mark.parametrize(
    ("query", "environ"), [("ssl=true", {}), ("requiressl=1", {}), ("", {"PGREQUIRESSL": "1"})], ids=str
)
def test_other_ways_to_demand_tls_count(query: str, environ: dict[str, str]) -> None:
    assert Address.parse(f"postgresql://h?{query}", environ).sslmode == "require"


class Option(ctypes.Structure):
    _fields_ = (
        *((name, ctypes.c_char_p) for name in ("keyword", "variable", "compiled", "value", "label", "shown")),
        ("size", ctypes.c_int),
    )


@pytest.fixture(scope="module")
def libpq() -> Any:
    """Return a function that parses a URL by libpq, into all its parameters."""
    library = ctypes.CDLL(ctypes.util.find_library("pq") or pytest.skip("libpq is not installed"))
    library.PQconninfoParse.restype = ctypes.POINTER(Option)

    def parse(url: str) -> dict[str, str]:
        options, found = library.PQconninfoParse(url.encode(), None), {}
        while (option := options[len(found)]).keyword:
            found[option.keyword.decode()] = (option.value or b"").decode()
        library.PQconninfoFree(options)
        return found

    return parse


def test_no_parameter_of_libpq_is_unknown(libpq: Any) -> None:
    def problem(name: str) -> str:
        try:
            Address.parse(f"postgresql://h?{name}=", {})
        except ValueError as error:
            return str(error)
        return ""

    assert {problem(name) for name in libpq("postgresql://")} == {""}


def parts(safe: str) -> st.SearchStrategy[str]:
    """Return texts, with these characters left as they are."""
    return st.text("ab1 %@:/?&=#+,ä", min_size=1).map(lambda text: quote(text, safe=safe))


@given(parts("#+&="), parts(":?#+&="), parts(":/#+&="), parts("@:/?#+"))
def test_the_parts_of_a_url_are_those_that_libpq_finds(
    libpq: Any, user: str, password: str, dbname: str, name: str
) -> None:
    url = f"postgres://{user}:{password}@[::1]:7,%2Frun:8/{dbname}?application_name={name}"
    ours, theirs = Address.parse(url, {}), libpq(url)
    assert ours.hosts == tuple(zip(theirs["host"].split(","), map(int, theirs["port"].split(",")), strict=True))
    for part in ("user", "password", "dbname", "application_name"):
        assert getattr(ours, part) == theirs[part]
