"""A node gives its actor system one record, and then only calls it. The exceptions here may only shrink.

The source has no types at hand, so these tests know an object of `actors` by its name.
"""

import ast
import re
from collections import Counter
from configparser import ConfigParser
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "orbit_lite"
CONTRACTS = ConfigParser()
CONTRACTS.read(ROOT / ".importlinter", encoding="utf-8")
SEAM = CONTRACTS["importlinter:contract:seam"]
USERS = [name.removeprefix("orbit_lite.") for name in SEAM["source_modules"].split()]

#: How other packages name an actor system and the objects of `actors` that they hold, with or without an underscore.
OBJECTS = {"actors", "system", "shared", "engine", "batcher", "runners", "recoveries", "ownership", "queries", "locks"}
OBJECTS |= {"deploys", "probation", "threads", "editor", "records", "journal", "database"}
#: How they name a registry, whose `_workflows` are only declarations. The last two are those of a simulated deploy.
REGISTRIES = {"registry", "before", "after"}
#: The attributes of an actor system behind which its machinery lies.
INNER = {"_cells", "_home", "_in_flight", "_locator", "_ownership", "_population", "_probation", "_queries"}
INNER |= {"_shared", "_subscribers", "_workflows"}

ASSIGNMENTS = {
    ("node/cluster/consensus.py", "on_homes"): 1,
    ("node/cluster/consensus.py", "on_transacted"): 1,
    ("node/cluster/database.py", "identity"): 1,
}
REACHES = {
    ("node/admin/data/runs.py", "_workflows"): 4,
    ("node/hosting.py", "_subscribers"): 1,
    ("node/hosting.py", "_workflows"): 1,
    ("node/testing/scenarios/run.py", "_in_flight"): 1,
    ("node/testing/simulation/member.py", "_subscribers"): 1,
    ("node/testing/simulation/member.py", "_workflows"): 1,
}


def files_of(*packages):
    return [path for package in packages for path in sorted((PACKAGE / package).rglob("*.py"))]


def is_own(attribute):
    return isinstance(attribute.value, ast.Name) and attribute.value.id in ("self", "cls")


def foreign_attributes(nodes):
    """Yield each use of an attribute of another object than `self`, with the names that lead to that object."""
    for node in nodes:
        if isinstance(node, ast.Attribute) and not is_own(node):
            yield node, [name.lstrip("_") for name in ast.unparse(node.value).split(".")]


def assignments_in(nodes):
    """Return the attributes that are assigned on an object of `actors`, or within one."""
    changed = [node for node in nodes if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)]
    return [node.attr for node, path in foreign_attributes(changed) if OBJECTS & {*path}]


def reaches_in(nodes):
    """Return the inner objects of an actor system that are used."""
    inner = [node for node in nodes if isinstance(node, ast.Attribute) and node.attr in INNER]
    return [node.attr for node, path in foreign_attributes(inner) if path[-1] not in REGISTRIES]


def count(find, nodes_of):
    files = files_of(*USERS)
    return Counter((path.relative_to(PACKAGE).as_posix(), name) for path in files for name in find(nodes_of(path)))


def test_nobody_finishes_an_object_of_actors_from_outside(nodes_of):
    found = count(assignments_in, nodes_of)
    assert found == ASSIGNMENTS, "add a field to a record of orbit_lite/actors/support.py, or call a method"


def test_few_places_reach_into_an_actor_system(nodes_of):
    assert count(reaches_in, nodes_of) == REACHES, "take the object from `Hosting`, or move the code into `actors`"


def test_the_imports_of_the_machinery_do_not_grow():
    imports = [line.split(" -> ") for line in SEAM["ignore_imports"].strip().splitlines()]
    assert not any("*" in name for pair in imports for name in pair)
    assert len(imports) <= 34, "use a door that orbit_lite/actors/__init__.py names"
    assert len({imported for _, imported in imports}) <= 16


def test_the_contract_covers_every_package_that_may_import_actors():
    durable = CONTRACTS["importlinter:contract:network"]["forbidden_modules"].split()
    assert {*SEAM["source_modules"].split(), "orbit_lite.actors"} == {*durable}


@pytest.mark.parametrize(
    ("statement", "assigned", "reached"),
    [
        ("node.actors.transactions.anything = 1", ["anything"], []),
        ("engine.launchers = 1", ["launchers"], []),
        ("self._system._shared.database = 1", ["database"], ["_shared"]),
        ("engine = hosted._workflows.engine", [], ["_workflows"]),
        ("self.launchers = self._shared = node.registry._workflows", [], []),
        ("node.actors = made", [], []),
    ],
)
def test_a_planted_assignment_or_reach_is_found(statement, assigned, reached):
    nodes = list(ast.walk(ast.parse(statement)))
    assert assignments_in(nodes) == assigned
    assert reaches_in(nodes) == reached


def test_the_architecture_names_each_context_variable_of_actors():
    page = (ROOT / "docs/contributing/durable.md").read_text(encoding="utf-8")
    sources = "".join(path.read_text(encoding="utf-8") for path in files_of("actors"))
    variables = re.findall(r"^(\w+)\b.* = (?:contextvars\.)?ContextVar\(", sources, re.MULTILINE)
    assert "current_call" in variables
    assert [name for name in variables if f"`{name}`" not in page] == []
