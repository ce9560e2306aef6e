"""Which methods provably do nothing but run a transaction."""

from functools import partial

import pytest

from orbit_lite.actors.values.repeatable import only_transacts

pytestmark = pytest.mark.pypy

ONLY = [
    "await self.context.transact(self.move)",
    "return await self.context.transact(self.move, cents + 1, [cents], {'a': cents}, id=f'order {cents}', timeout=5)",
    "async def move() -> list[int]:\n  charge(self, cents)\nawait self.context.transact(move)",
    "await self.context.transact(lambda: charge(cents))",
    "await self.context.transact(self.context.actor(Account, self.context.key).credit, cents)",
    "if cents < 0 or not self.state.is_open:\n  raise Refused('no')\nawait self.context.transact(self.move)",
    "self.state.calls += 1\nself.state.last = await self.context.transact(self.move)",
    "one, other = await self.context.transact(self.move)\nreturn one",
]
BESIDES = [
    "charge()",
    "await self.charge()",
    "self.gateway.context.actor(Account)",
    "charge(self.context.transact)",
    "charge(self.context.actor)",
    "charge(*cents)",
    "self.calls += 1",
    "self.calls = self.state",
    "first = second = self.state\nself.calls = 1",
    "self.gateway.state.calls += 1",
    "self.gateway.state.calls = 1",
    "self = self.gateway\nself.state.calls = 1",
    "log = self.log\nlog += [cents]",
    "self.log[cents] = 1",
    "del self.log",
    "global charges\ncharges = 1",
    "nonlocal outer\nouter = 1",
    "import charges",
    "for _ in self.charges:\n  pass",
    "[charge() for _ in cents]",
    "with self.lock:\n  pass",
    "async with self.lock:\n  pass",
    "try:\n  await self.context.transact(self.move)\nexcept Refused:\n  pass",
    "if cents:\n  raise Refused(charge())",
]


def method_of(body):
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    names = {}
    exec(f"def make():\n  outer = 0\n  async def pay(self, cents):\n{lines}  return pay", names)  # noqa: S102
    return names["make"]()


@pytest.mark.parametrize("body", ONLY)
def test_a_method_that_only_transacts_is_recognized(body):
    method = method_of(body)
    assert only_transacts(method)
    assert only_transacts(partial(method.__get__(object()), 5))


@pytest.mark.parametrize("besides", BESIDES)
@pytest.mark.parametrize("body", [ONLY[0], ONLY[2]], ids=["plain", "closure"])
def test_anything_else_counts_as_an_effect(besides, body):
    assert not only_transacts(method_of(f"{besides}\n{body}"))


def test_what_is_no_plain_method_counts_as_an_effect():
    assert not any(map(only_transacts, [print, None, lambda: None, lambda *args: args]))


def test_nothing_is_proved_on_an_unknown_python(monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.values.repeatable.IS_KNOWN_PYTHON", False)
    assert not only_transacts(method_of(ONLY[0]))
