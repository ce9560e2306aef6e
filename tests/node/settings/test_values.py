from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.config import Kind
from orbit_lite.errors import ConfigurationError, OrbitError, ParseError
from orbit_lite.model import NodeId
from orbit_lite.node.settings import values
from orbit_lite.node.settings.values import advertised_url, derived_seed_id, parse_seed

EVERYWHERE = "0.0.0.0"  # noqa: S104  (nothing is bound)


@pytest.mark.parametrize(
    ("kind", "written", "value"),
    [
        (values.NODE_ID, "ns:key", NodeId("key", "ns")),
        (values.NODE_ID, "key", NodeId("key")),
        (values.SEEDS, "a@http://h:1", {NodeId("a"): "http://h:1"}),
        (values.SEEDS, ["x:a@h:1", "http://h:2"], {NodeId("a", "x"): "http://h:1", NodeId("node-h-2"): "http://h:2"}),
        (values.PLACEMENT, {"T:k": "ns:n"}, {"T:k": NodeId("n", "ns")}),
    ],
)
def test_values_are_read_from_text_and_from_toml(kind: Kind, written: object, value: object) -> None:
    assert kind.read(written) == value


@pytest.mark.parametrize(
    ("kind", "written", "expected"),
    [
        (values.NODE_ID, "ns:", "KEY or NAMESPACE:KEY"),
        (values.NODE_ID, 5, "KEY or NAMESPACE:KEY"),
        (values.SEEDS, ["a@ftp://h"], "unknown scheme"),
        (values.SEEDS, ["a@unix:/tmp/x"], "cannot reach a Unix socket"),
        (values.SEEDS, ["a@http://h:1", "a@http://h:2"], "one endpoint per node"),
        (values.SEEDS, 5, "a list of seeds"),
        (values.PLACEMENT, "T:k=n", "a table of"),
        (values.PLACEMENT, {"T:k": 5}, "KEY or NAMESPACE:KEY"),
    ],
    ids=lambda value: str(value)[:20] if isinstance(value, str) else None,
)
def test_an_unreadable_value_gets_an_error_that_says_what_is_expected(
    kind: Kind, written: object, expected: str
) -> None:
    with pytest.raises(ValueError, match=expected):
        kind.read(written)


seeds = st.dictionaries(
    st.builds(NodeId, st.text("abc@:", min_size=1), st.text("xyz", min_size=1)),
    st.sampled_from(["http://h:1", "https://[::1]:5", "http://10.0.0.1:80"]),
    max_size=3,
)


@given(
    st.one_of(
        st.tuples(st.just(values.SEEDS), seeds),
        st.tuples(st.just(values.PLACEMENT), st.dictionaries(st.text(min_size=1), st.just(NodeId("k", "n")))),
    )
)
def test_a_shown_value_reads_back_as_it_was(case: tuple[Kind, object]) -> None:
    kind, value = case
    assert kind.read(kind.show(value)) == value
    assert kind.read(value) == value


def test_a_seed_without_an_id_goes_by_its_address_as_in_orbit_rs() -> None:
    assert parse_seed("http://10.0.0.1:50051") == (NodeId("node-10.0.0.1-50051"), "http://10.0.0.1:50051")
    assert derived_seed_id("http://10.0.0.1:50051") == NodeId("node-10.0.0.1-50051")


def test_a_seeds_id_may_be_in_any_form_and_hold_an_at_sign() -> None:
    assert parse_seed("(ns:a@b)@http://h:1") == (NodeId("a@b", "ns"), "http://h:1")


@pytest.mark.parametrize("text", ["", "@", "a@", "@http://h:1", "http://h:99999", "ns:@http://h:1"])
def test_a_malformed_seed_is_a_parse_error(text: str) -> None:
    with pytest.raises(ParseError):
        parse_seed(text)


# ---------------------------------------------------------------- addresses


@pytest.mark.parametrize(
    ("advertise", "bind", "url"),
    [
        (None, "127.0.0.1", "http://127.0.0.1:50051"),
        (None, "localhost", "http://localhost:50051"),
        (None, "::1", "http://[::1]:50051"),
        (None, EVERYWHERE, "http://machine:50051"),
        (None, "::", "http://machine:50051"),
        (None, "0:0::0", "http://machine:50051"),
        ("node-1", EVERYWHERE, "http://node-1:50051"),
        ("node-1:8080", EVERYWHERE, "http://node-1:8080"),
        ("http://node-1", EVERYWHERE, "http://node-1:80"),
        ("https://node-1:443", "127.0.0.1", "https://node-1:443"),
        ("fe80::1", "::", "http://[fe80::1]:50051"),
        ("[fe80::1]", "::", "http://[fe80::1]:50051"),
        ("[fe80::1]:7", "::", "http://[fe80::1]:7"),
    ],
)
def test_the_address_that_others_are_told(advertise: str | None, bind: str, url: str) -> None:
    assert advertised_url(advertise, bind=bind, port=50051, hostname="machine") == url


@pytest.mark.parametrize("advertise", [EVERYWHERE, "::", "[::]:50051", "0.0.0.0:50051", "http://0.0.0.0:1", "0::0"])
def test_an_address_that_means_all_interfaces_cannot_be_advertised(advertise: str) -> None:
    with pytest.raises(ConfigurationError, match="others cannot call this address"):
        advertised_url(advertise, bind=EVERYWHERE, port=50051, hostname="machine")


@pytest.mark.parametrize("advertise", ["", "a b", "http://", "ftp://x", "unix:/tmp/x", "host:port", "a/b"])
def test_a_malformed_address_is_refused(advertise: str) -> None:
    with pytest.raises(OrbitError, match=r"^advertise="):
        advertised_url(advertise, bind="127.0.0.1", port=50051, hostname="machine")
