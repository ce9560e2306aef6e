"""`OutboxBackend` on real databases, with real kills."""

import pytest

from tests import needs
from tests.django.commands import in_project, outcomes, python, run_checks, text_of, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs.any_django_tasks]

DATABASES = [
    pytest.param("sqlite3", marks=pytest.mark.pypy),
    pytest.param("postgresql", marks=pytest.mark.server),
    pytest.param("mysql", marks=pytest.mark.server),
]


@pytest.mark.django6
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
    print(*(note.enqueue(number).id for number in range(300)))
"""
    ids = in_project(code).split()
    for number, node in nodes.items():
        wait_until(lambda: text_of("notes"))
        node.kill()
        node.wait()
        serve(*options, port=number)
    wait_until(lambda: len(set(text_of("notes").split())) == 300)
    assert outcomes(*ids) == [f"note [{number}] None" for number in range(300)]
    assert len(text_of("notes").split()) <= 300 + 2 * 8  # a kill repeats the tasks that hold the queue's slots
    assert "outside this node's cluster" not in text_of("node.log")
