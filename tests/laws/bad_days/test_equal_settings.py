"""Equal settings act alike: a program that writes down the defaults behaves as one that leaves them out."""

import dataclasses
import json
from functools import partial

import pytest

from orbit_lite import rpc
from orbit_lite.config import Config
from orbit_lite.node import NodeConfig
from tests.laws.bad_days import stage
from tests.laws.bad_days.stage import CLIENTS, READ, Stock, errors_of


def written_down(config):
    """Return a copy of `config` whose every value is passed as its row in the reference shows it."""
    values = {}
    for field in dataclasses.fields(config):
        value = values[field.name] = getattr(config, field.name)
        if isinstance(value, Config):
            values[field.name] = written_down(value)
        elif value is not None:
            values[field.name] = json.loads(json.dumps(field.metadata["kind"].show(value)))
    return type(config)(**values)


def typed_values(config, prefix=""):
    for field in dataclasses.fields(config):
        value = getattr(config, field.name)
        if isinstance(value, Config):
            yield from typed_values(value, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, type(value), value


def test_no_code_can_tell_a_default_from_the_same_value_written_down():
    """A node's settings include those of every client and of every way of serving."""
    assert list(typed_values(written_down(NodeConfig()))) == list(typed_values(NodeConfig()))


@pytest.mark.parametrize("client", [name for name, (_, servers) in CLIENTS.items() if servers == 1])
@pytest.mark.parametrize(
    ("written", "is_on"), [({}, False), ({"budget_ratio": 0.1}, False), ({"budget_tokens": 10}, True)]
)
async def test_only_budget_tokens_turns_the_budget_on(client, written, is_on, reserve_port, monkeypatch):
    connect, _ = CLIENTS[client]
    monkeypatch.setattr(stage, "RETRY", dataclasses.replace(stage.RETRY, **written))
    async with Stock([reserve_port()]) as stock:
        await stock.start(config=written_down(rpc.ServerConfig()))
        stock.config, stock.refusals, stock.seconds = written_down(rpc.TransportConfig()), 1, 0.5
        errors = await errors_of(partial(await connect(stock), READ), 30)
    assert bool(errors) == is_on
