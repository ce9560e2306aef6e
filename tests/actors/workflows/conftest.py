import pytest

from tests.actors.workflows.scripted import Node, ScriptedCluster


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def cluster():
    return ScriptedCluster()
