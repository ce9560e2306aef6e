"""Code that a crash has cut off runs again on the other release, and books nothing twice."""

import pytest

from orbit_lite import OrbitClient
from releases import RELEASES
from tests.laws.reruns.stage import end_of, running, until_waiting

pytestmark = pytest.mark.upgrade


@pytest.fixture
def last(code_of):
    return code_of(RELEASES[-1])


async def play(folder, port, names, *codes):
    """Begin scheduled calls on one release, kill it, and return their statements and problems on the other."""
    options = {"port": port, "data_dir": str(folder / "data")}
    async with OrbitClient(f"http://127.0.0.1:{port}") as client:
        async with running(folder, codes[0], **options):
            for name in names:
                await client.actor("Cashier", name).invoke("plan", "settle", name)
            await until_waiting(folder, names)
        async with running(folder, codes[1], **options):
            problems = [await end_of(client, name, lambda _, problem: problem) for name in names]
            return [await client.actor("Account", name).invoke("lines") for name in names], problems


async def test_the_results_of_0_15_0_have_no_digest_and_fit_any_arguments(code_of, tmp_path, reserve_port):
    outcome = await play(tmp_path, reserve_port(), ["settle equal", "settle timed"], code_of("4d2c1fbf"), None)
    assert outcome == ([[1, 2, 3], [1, 2, 3]], ["", ""])


async def test_the_last_releases_results_fit_only_their_arguments(last, tmp_path, reserve_port):
    lines, problems = await play(tmp_path, reserve_port(), ["settle equal", "settle timed"], last, None)
    assert lines == [[1, 2, 3], [1, 2]]
    assert problems[0] == ""
    assert "other arguments" in problems[1]


async def test_the_last_release_reads_our_results_and_repeats_no_transaction(last, tmp_path, reserve_port):
    lines, problems = await play(tmp_path, reserve_port(), ["settle equal", "settle transacted"], None, last)
    assert lines == [[1, 2, 3], [1, 2]]
    assert problems[0] == ""
    assert "not retried" in problems[1]
