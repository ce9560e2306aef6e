import pytest

from tests.actors.workflows.scripted import Cluster, Node


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def cluster():
    return Cluster()
