"""Under `orbit-lite serve`, and on shards, the application's logging is its own."""

import json
import re
import subprocess
import sys

import pytest

from orbit_lite import BlockingClient, InvocationFailed

pytestmark = pytest.mark.slow

ORDERS = 24

MODULE = """
import logging, logging.config, sys
from orbit_lite import actor

log = logging.getLogger("shop.audit")
{configuration}

@actor("Till")
class Till:
    async def refund(self, order: int) -> int:
        log.info("refund of order %s.", order)
        return self.context.shard

    async def fail(self) -> None:
        raise ValueError("no till")

def setup(registry):
    registry.register(Till)
    yield
    log.info("the pool is closed")
"""

DICT_CONFIG = """
logging.config.dictConfig({
    "version": 1,
    "formatters": {"own": {"format": "OWN %(message)s"}},
    "handlers": {
        "console": {"class": "logging.StreamHandler", "formatter": "own"},
        "file": {"class": "logging.FileHandler", "filename": "shop.log"},
    },
    "root": {"handlers": ["console", "file"], "level": "INFO"},
    "loggers": {"shop": {}},
})
"""

OWN_HANDLERS = """
console = logging.StreamHandler()
console.setFormatter(logging.Formatter("OWN %(message)s"))
log.addHandler(console)
log.addHandler(logging.FileHandler("shop.log"))
"""

CONFIGURATIONS = {
    "none": "",
    "basicConfig": 'logging.basicConfig(level="INFO", format="OWN %(message)s")',
    "dictConfig": DICT_CONFIG,
    "own handlers": OWN_HANDLERS,
}


def orders_in(lines):
    return sorted(int(order) for line in lines for order in re.findall(r"refund of order (\d+)\.", line))


@pytest.mark.parametrize("configuration", CONFIGURATIONS)
def test_each_line_of_each_shard_is_written_once_as_the_application_says(tmp_path, configuration):
    (tmp_path / "till.py").write_text(MODULE.format(configuration=CONFIGURATIONS[configuration]))
    options = ["--actors", "till:setup", "-p", "0", "-H", "off", "--shards", "2", "--json", "--no-config"]
    command = [sys.executable, "-m", "orbit_lite", "serve", *options]
    references = []
    with (
        (tmp_path / "stderr").open("w") as stderr,
        subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=stderr, text=True) as node,
    ):
        try:
            with BlockingClient([json.loads(node.stdout.readline())["url"]]) as orbit:
                tills = [orbit.actor("Till", str(order)) for order in range(ORDERS)]
                assert {till.invoke("refund", order) for order, till in enumerate(tills)} == {0, 1}
                for till in tills:
                    with pytest.raises(InvocationFailed) as failed:
                        till.invoke("fail")
                    references += re.findall(r"reference (\w+)", str(failed.value))
        finally:
            node.terminate()

    lines = (tmp_path / "stderr").read_text(encoding="utf-8").splitlines()
    events = [json.loads(line) for line in lines if line.startswith("{")]
    assert orders_in(lines) == list(range(ORDERS))
    assert orders_in(line for line in lines if line.startswith("OWN ")) == (
        [] if configuration == "none" else list(range(ORDERS))
    )
    assert sum("the pool is closed" in line for line in lines) == 2
    assert sorted(event["reference"] for event in events if "reference" in event) == sorted(references)
    assert sum("(reference " in line for line in lines) == ORDERS
    if configuration in ("dictConfig", "own handlers"):
        in_file = (tmp_path / "shop.log").read_text(encoding="utf-8")
        assert orders_in([in_file]) == list(range(ORDERS))
        assert in_file.count("(reference ") == (ORDERS if configuration == "dictConfig" else 0)
