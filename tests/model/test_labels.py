"""An operator can tell any two actors apart by their labels."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import InvocationFailed, OrbitNode, actor
from orbit_lite.errors import ParseError
from orbit_lite.model import AddressableReference, Int32Key, NoKey
from orbit_lite.model.labels import actor_from_label, actor_label, text_from_label, text_label


@pytest.mark.parametrize(
    ("key", "label"),
    [
        (-77, "-77"),
        ("-77", '"-77"'),
        ('"-77"', r'"\"-77\""'),
        (Int32Key(77), "77 (int32)"),
        ("77 (int32)", '"77 (int32)"'),
        (NoKey(), "no-key"),
        ("no-key", '"no-key"'),
        ("", '""'),
        ("Søren 東京", "Søren 東京"),
        ("a  b", '"a  b"'),
        ("a ", '"a "'),
        ("a\xa0b", r'"a\u00a0b"'),
        ("a\nb", r'"a\nb"'),
        (r"a\nb", r"a\nb"),
        ("e\u0301", '"e\u0301"'),
    ],
)
def test_a_key_has_quotes_only_where_it_could_pass_for_another(key, label):
    assert actor_label(AddressableReference.of("Order", key)) == f"Order:{label}"
    assert actor_from_label(f"Order:{label}") == AddressableReference.of("Order", key)


@given(st.text() | st.text('" \\a\u200b'))
def test_a_label_is_visible_and_reads_back_as_its_text(text):
    label = text_label(text)
    assert label.isprintable()
    assert (json.loads(label) if label.startswith('"') else label) == text
    assert text_from_label(label) == text


@pytest.mark.parametrize(
    "text", ["Order", 'Order:"a', 'Order:"a" b', r'Order:"\ud800"', f"Order:{2**63}", f"Order:{2**31} (int32)"]
)
def test_what_is_no_label_is_refused(text):
    with pytest.raises(ParseError):
        actor_from_label(text)


@actor("Fragile")
class Fragile:
    async def touch(self) -> None:
        raise ValueError


@pytest.mark.parametrize(("key", "label"), [(77, "Fragile:77"), ("77", 'Fragile:"77"')])
async def test_the_log_of_a_failed_method_has_the_label(caplog, key, label):
    async with OrbitNode(port=0, actors=[Fragile]) as node:
        with pytest.raises(InvocationFailed):
            await node.actor(Fragile, key).touch()
    assert f"touch of {label} raised ValueError" in caplog.text
