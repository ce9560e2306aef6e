"""`OutboxBackend` on real databases, with real kills."""

import pytest

from tests import needs
from tests.django.commands import in_project, outcomes, python, run_checks, text_of
from tests.helpers.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs.any_django_tasks]

DATABASES = [
    pytest.param("sqlite3", marks=pytest.mark.pypy),
    pytest.param("postgresql", marks=pytest.mark.server),
    pytest.param("mysql", marks=pytest.mark.server),
]


@pytest.mark.repeated(by="oldest")
@pytest.mark.parametrize("outbox", DATABASES, indirect=True)
def test_the_checks_inside_the_project_pass(outbox, port):
    run_checks("outbox_checks.py")


@pytest.mark.parametrize("outbox", ["postgresql"], indirect=True)
def test_each_row_gets_one_run_while_the_nodes_of_a_cluster_are_killed(outbox, serve, port, reserve_port, database_url):
    python("-m", "django", "migrate", "--database", "outbox")
    options = ("--insecure", "--state", database_url, "--directory", database_url)
    nodes = {number: serve(*options, port=number) for number in (port, reserve_port())}
    code = """
from django.db import transaction
from store.tasks import note
with transaction.atomic("outbox"):
    print(*(note.enqueue(int(number)).id for number in sys.argv[1:]))
"""
    for (node_port, node), numbers in zip(nodes.items(), (range(300), range(300, 600)), strict=True):
        before = text_of("notes")
        ids = in_project(code, *map(str, numbers)).split()
        block_until(lambda before=before: text_of("notes") != before, within=None)
        node.kill()
        node.wait()
        serve(*options, port=node_port)
        # The tasks end before the next kill: a node without a disk cannot clear a call that two kills have interrupted.
        block_until(lambda count=numbers.stop: len(set(text_of("notes").split())) == count, within=None)
        assert outcomes(*ids) == [f"note [{number}] None" for number in numbers]
    assert len(text_of("notes").split()) <= 600 + 2 * 8  # a kill repeats the tasks that hold the queue's slots
    assert "outside this node's cluster" not in text_of("node.log")
