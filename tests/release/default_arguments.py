"""Begin or finish runs whose arguments are defaults. It runs on 0.9.0 and on later code.

`default_arguments.py VERB SETTINGS` runs in a folder with the generated package `made`. SETTINGS are the node's
arguments, as JSON. The variable UPGRADES is 1, or 2 once amounts are in cents.
"""

import asyncio
import json
import logging
import os
import sys
from dataclasses import dataclass

from orbit_lite import ActorContext, OrbitNode, actor, workflow
from orbit_lite.codec.json import from_json

sys.path.insert(0, os.getcwd())
from made import shop


@dataclass
class Plan:
    amount: int = 0
    currency: str = ""


def name_the_currency(fields):
    fields["currency"] = fields["currency"] or "EUR"


def count_in_cents(fields):
    fields["amount"] *= 100


FIVE = {"amount": 5, "currency": "EUR"}
#: By the name of an actor type, the default of its workflow. The class of "Steady" has no upgrades.
DEFAULTS = {
    "Flat": from_json(shop.Flat, FIVE),
    "Rich": from_json(shop.Rich, FIVE | {"labels": {"gift": True}}),
    "Unset": from_json(shop.Unset, FIVE),
    "Plan": Plan(**FIVE),
    "Steady": from_json(shop.Steady, FIVE),
}


touched = asyncio.Semaphore(0)


async def note_touch() -> None:
    touched.release()


def declare(name, default):
    kind = type(default)
    upgrades = [name_the_currency, count_in_cents][: int(os.environ["UPGRADES"])]

    @actor(name, upgrades=[] if name == "Steady" else upgrades)
    class Customer:
        state: kind
        context: ActorContext

        async def signal(self, name: str) -> None:
            self.context.signal(name, True)

        @workflow
        async def charge(self, fee: kind = default) -> int:
            await self.context.wait("touch")
            await self.context.step("note", note_touch)
            await self.context.wait("release")
            assert not hasattr(fee, "labels") or fee.labels.to_dict() == ({"gift": True} if name == "Rich" else {})
            return fee.amount

    Customer.__name__ = Customer.__qualname__ = f"{name}Customer"
    globals()[Customer.__name__] = Customer  # `actors check` looks for classes in the module
    return Customer


CLASSES = {name: declare(name, default) for name, default in DEFAULTS.items()}
logged = []


class Collect(logging.Handler):
    def emit(self, record):
        if record.getMessage().startswith("a saved value"):
            logged.append(record.getMessage())


async def reach(run, *states):
    while (status := await run.status()) not in states:  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    return status


async def begin(node, customer):
    await reach(await node.launch(customer.charge, id="run"), "waiting")


async def touch(node, customer):
    """Let the run take a signal, so that this code writes its row again."""
    await customer.signal("touch")
    await touched.acquire()
    await reach(node.get_run(customer.charge, "run"), "waiting")


async def finish(node, customer):
    await customer.signal("touch")
    await customer.signal("release")
    run = node.get_run(customer.charge, "run")
    status = await reach(run, "completed", "failed", "paused")
    return await run.result() if status == "completed" else f"{status}: {status.problem}"


async def findings_of(node):
    command = ["actors", "check", "--actors=default_arguments", "--json", f"--endpoint={node.url}"]
    check = await asyncio.create_subprocess_exec(sys.executable, "-m", "orbit_lite", *command, stdout=-1)
    return json.loads((await check.communicate())[0])["findings"]


async def main(verb, settings):
    members = settings.pop("members", 1)
    actors = [] if verb == "stand by" else CLASSES.values()
    async with OrbitNode(actors=actors, **settings) as node, asyncio.timeout(200):
        if verb == "stand by":
            await asyncio.to_thread(sys.stdin.read)
            return
        await node.wait_for_members(members, 100)
        findings = await findings_of(node) if verb == "check and finish" else []
        act = {"begin": begin, "touch": touch}.get(verb, finish)
        amounts = {name: await act(node, node.actor(cls, "ann")) for name, cls in CLASSES.items()}
    print(json.dumps({"amounts": amounts, "findings": findings, "logged": logged}))


if __name__ == "__main__":
    logging.getLogger().addHandler(Collect())
    asyncio.run(main(sys.argv[1], json.loads(sys.argv[2])))
