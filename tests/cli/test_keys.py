"""No command guesses whether 7 is a number or a text."""

import asyncio
import shlex

import pytest

from orbit_lite import OrbitNode, actor
from orbit_lite.actors.admin.standstill import _retry_command
from orbit_lite.model import AddressableReference, KeyKind
from tests import needs
from tests.helpers.counter import Count


@actor("Counter")
class Counter:
    state: Count

    async def add(self) -> list[object]:
        self.state.value += 1
        return [self.context.key.kind.name, self.state.value]


@actor("Numbered", key=KeyKind.INT64)
class Numbered(Counter):
    pass


@actor("Named", key=KeyKind.STRING)
class Named(Counter):
    pass


@pytest.mark.parametrize(
    "command",
    [
        "invoke Echo 7 key",
        "invoke Echo -7 key",
        "actors show Echo 7",
        "actors set Echo 7 {}",
        "actors delete Echo 7 --yes",
        "actors retry Echo 7 name",
        "actors cancel Echo 7 name",
        "actors export --actor Echo:7",
        "actors export --actor Echo:7 --data-dir .",
        "restore backup --actor Echo:7 --yes",
        "workflows start Echo 7 run",
        "workflows list --type Echo --key 7",
        "workflows show Echo 7 id",
        "workflows cancel Echo 7 id",
        "workflows resume Echo 7 id",
        "workflows retry Echo 7 id",
        "workflows terminate Echo 7 id",
    ],
)
def test_each_command_refuses_a_key_that_could_be_of_two_kinds(orbit, node, command):
    told = orbit(*command.split(), "-e", node["url"])
    assert told.status == 2
    assert "--key-kind int64 or --key-kind string" in told.err


def test_a_dash_could_be_no_key(orbit, node):
    assert "--key-kind none or --key-kind string" in orbit("invoke", "Echo", "-", "key", "-e", node["url"]).err


@pytest.mark.parametrize("key", ["007", "7a", "7.0", "+7", "\u0667", str(2**63)])
def test_a_key_that_no_integer_prints_as_is_a_text(orbit, node, key):
    assert orbit("invoke", "Echo", key, "key", "-e", node["url"]).document == ["STRING", key]


def test_one_doubtful_key_in_a_file_starts_no_run(orbit, node, tmp_path):
    (tmp_path / "keys").write_text("ann\n7\n", encoding="utf-8")
    told = orbit("workflows", "start", "Echo", "run", "--keys", tmp_path / "keys", "-e", node["url"])
    assert (told.status, told.out) == (2, "")


@needs.signing
async def test_a_type_that_declares_its_kind_needs_no_option_even_from_a_client(orbit, tmp_path):
    async def ask(*words):
        return await asyncio.to_thread(orbit, *words, "-e", node.url)

    settings = {"data_dir": tmp_path / "data", "new_cluster": True, "secure": True}
    async with OrbitNode(port=0, actors=[Numbered, Named], **settings) as node:
        await node.actor(Numbered, 7).add()
        operator, client = ("--cluster-file", node.certificates.file), ("--cluster-file", tmp_path / "shop.pem")
        assert (await ask("cert", "export", client[1], *operator)).status == 0
        assert (await ask("invoke", "Numbered", 7, "add", *client)).document == ["INT64", 2]
        assert (await ask("invoke", "Named", 7, "add", *client)).document == ["STRING", 1]
        assert (await ask("actors", "show", "Numbered", 7, "--json", *operator)).document["version"] == 2


@pytest.mark.parametrize("key", ["7", "-7", "-", "ann", 7, None])
def test_a_command_that_a_node_advises_is_not_refused_for_its_key(orbit, node, key):
    words = shlex.split(_retry_command(AddressableReference.of("Echo", key), "tick"))
    assert orbit(*words[1:3], "-e", node["url"], *words[3:]).status == 1  # there is no such call
