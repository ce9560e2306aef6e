"""No module needs another one that needs it back, not even for its types, except for the pairs listed here.

In `actors` the pairs have limits, too: its folders are floors, and its circles of files are small. So are
the circles of `rpc`.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

#: The package's front door names all that is public, for type checkers; whoever is inside may ask it for the version.
FRONT = "orbit_lite"

#: The package whose folders are floors.
ACTORS = "orbit_lite.actors"

#: How many files may import each other, if one of them is in `ACTORS`.
MAX_CIRCLE = 4

#: What each module or folder imports.
Graph = dict[str, set[str]]

#: Classes that refer to each other: the first module names a class of the second, under `if TYPE_CHECKING:` only.
BACK_REFERENCES = {
    ("actors.calls.lifecycle", "actors.calls.cell"),
    ("actors.transactions.attempts", "actors.transactions.driver"),
    ("actors.transactions.attempts", "actors.transactions.enlistment"),
    ("actors.turns.writers", "actors.turns.enlistment"),
    ("node.admin.page.application", "node.admin.visibility"),
    ("actors.values.classes", "actors.values.build"),
    ("actors.values.models", "actors.values.build"),
    ("rpc._stubs", "rpc.client.blocking"),
    ("rpc.client.balance.member", "rpc.client.balance.group"),
    ("rpc.client.pool", "rpc.client.balance.group"),
    ("rpc.link.exchange", "rpc.link.connection"),
    ("rpc.link.stream", "rpc.link.connection"),
    ("testing.simulation.adversary", "testing.simulation.run"),
    ("testing.simulation.client", "testing.simulation.node"),
    ("testing.simulation.faults", "testing.simulation.run"),
    ("testing.simulation.invariants", "testing.simulation.node"),
    ("testing.simulation.network", "testing.simulation.node"),
}


def imports(nodes: Iterable[ast.AST], modules: set[str]) -> set[str]:
    """The modules of ours that a file names, under `if TYPE_CHECKING:` and in functions as well."""
    found = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            members = {f"{node.module}.{alias.name}" for alias in node.names}
            found |= members & modules or {node.module}
    return found & modules


def at_run_time(tree: ast.Module) -> Iterable[ast.AST]:
    """The nodes of the module, without what only type checkers see."""
    body = []
    for node in tree.body:
        body += node.orelse if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING" else [node]
    return ast.walk(ast.Module(body, []))


def files_in(root: Path) -> dict[str, Path]:
    """Return the file of each module of the library, except for its front door."""
    files = {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path
        for path in (root / "orbit_lite").rglob("*.py")
    }
    del files[FRONT]
    return files


def graph_of(files: dict[str, Path], nodes_of: Callable[[Path], list[ast.AST]]) -> Graph:
    modules = set(files)
    return {name: imports(nodes_of(path), modules) - {name} for name, path in files.items()}


def reachable(graph: Graph, start: str) -> set[str]:
    """Return all that `start` imports, directly or not."""
    reached: set[str] = set()
    waiting = [start]
    while waiting:
        new = graph.get(waiting.pop(), set()) - reached
        reached |= new
        waiting += new
    return reached


def circles_in(graph: Graph) -> list[list[str]]:
    """Return the largest groups in which each member imports all others, directly or not."""
    reach = {name: reachable(graph, name) for name in graph}
    groups = {frozenset(other for other in reach[name] if name in reach.get(other, ())) for name in graph}
    return sorted(sorted(group) for group in groups if group)


def large_circles(graph: Graph, package: str = ACTORS, most: int = MAX_CIRCLE) -> list[list[str]]:
    """Return the circles of more than `most` files that have a file of the package."""
    circles = (circle for circle in circles_in(graph) if len(circle) > most)
    return [circle for circle in circles if any(name.startswith(f"{package}.") for name in circle)]


def folders_around(module: str, files: dict[str, Path]) -> list[str]:
    """Return the folders below `ACTORS` that contain a module, the outermost first."""
    folder = module if files[module].name == "__init__.py" else module.rpartition(".")[0]
    folders = []
    while folder.startswith(f"{ACTORS}."):
        folders.insert(0, folder)
        folder = folder.rpartition(".")[0]
    return folders


def imports_in_folder_circles(graph: Graph, files: dict[str, Path]) -> list[str]:
    """Return the imports by which folders below `ACTORS` form a circle.

    An import counts for the two folders at which the paths of its files part, so all depths are checked.
    A file that stands beside folders belongs to none of them.
    """
    folder_graph: Graph = defaultdict(set)
    crossings = []
    for module, imported_modules in graph.items():
        for imported in imported_modules:
            for source, target in zip(folders_around(module, files), folders_around(imported, files), strict=False):
                if source != target:
                    folder_graph[source].add(target)
                    crossings.append((source, target, f"{module} imports {imported}"))
                    break
    return sorted(text for source, target, text in crossings if source in reachable(folder_graph, target))


def test_no_module_is_imported_by_what_it_imports(nodes_of) -> None:
    files = files_in(ROOT)
    graph = graph_of(files, nodes_of)
    for pair in BACK_REFERENCES:
        part, owner = (f"{FRONT}.{name}" for name in pair)
        assert owner in graph[part] - imports(at_run_time(ast.parse(files[part].read_bytes())), set(files)), pair
        graph[part].remove(owner)
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        raise AssertionError(f"these import each other: {' → '.join(error.args[1])}") from None


def test_no_folders_of_actors_import_each_other(nodes_of) -> None:
    files = files_in(ROOT)
    culprits = imports_in_folder_circles(graph_of(files, nodes_of), files)
    assert not culprits, "\n".join(["Folders form a circle. Remove those of these imports that lead up:", *culprits])


def test_circles_of_files_in_actors_are_small(nodes_of) -> None:
    circles = [" ".join(circle) for circle in large_circles(graph_of(files_in(ROOT), nodes_of))]
    assert not circles, "\n".join([f"More than {MAX_CIRCLE} files import each other:", *circles])


@pytest.mark.parametrize("package", ["orbit_lite.rpc", "orbit_lite.grpcio"])
def test_no_circle_of_the_network_layer_has_more_than_three_files(nodes_of, package) -> None:
    assert large_circles(graph_of(files_in(ROOT), nodes_of), package, most=3) == []


def test_grpcio_uses_no_private_member_of_the_objects_of_rpc(nodes_of) -> None:
    def private_attributes(package):
        nodes = (node for path in (ROOT / FRONT / package).rglob("*.py") for node in nodes_of(path))
        return [node for node in nodes if isinstance(node, ast.Attribute) and re.match("_[a-z]", node.attr)]

    of_rpc = {node.attr for node in private_attributes("rpc")}
    used = {ast.unparse(node) for node in private_attributes("grpcio") if node.attr in of_rpc}
    owners = r"(call|_sending|_engine|stream|connection|exchange|member|course|target|_pool)\._\w+$"
    assert {use for use in used if re.search(owners, use)} <= {"call._task"}  # that call is grpcio's own


def plant(root: Path, sources: dict[str, str]) -> dict[str, Path]:
    """Write a library whose `actors` has these files, and return its modules."""
    for name, source in {"../__init__.py": "", **sources}.items():
        path = (root / "orbit_lite" / "actors" / name).resolve()
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(source, encoding="utf-8")
    return files_in(root.resolve())


@pytest.mark.parametrize("parent", ["", "workflows/"])
@pytest.mark.parametrize("way_back", ["import {}", "if TYPE_CHECKING:\n from {} import X", "def f():\n import {}"])
def test_a_planted_circle_of_folders_is_found(tmp_path, nodes_of, parent, way_back) -> None:
    package = f"{ACTORS}.{parent.replace('/', '.')}"
    sources = {
        f"{parent}top/a.py": f"import {package}middle.inner.b, {package}top.other, {package}cellar.d",
        f"{parent}top/other.py": "",
        f"{parent}middle/inner/b.py": f"from {package}bottom import c",
        f"{parent}bottom/c.py": "",
        f"{parent}cellar/d.py": "",
    }
    floors = plant(tmp_path / "floors", sources)
    assert imports_in_folder_circles(graph_of(floors, nodes_of), floors) == []
    sources[f"{parent}bottom/__init__.py"] = way_back.format(f"{package}top.other")
    circle = plant(tmp_path / "circle", sources)
    assert imports_in_folder_circles(graph_of(circle, nodes_of), circle) == [
        f"{package}bottom imports {package}top.other",
        f"{package}middle.inner.b imports {package}bottom.c",
        f"{package}top.a imports {package}middle.inner.b",
    ]


@pytest.mark.parametrize(("size", "reported_sizes"), [(4, []), (5, [5])])
def test_a_planted_circle_of_files_is_found_if_it_is_large(tmp_path, nodes_of, size, reported_sizes) -> None:
    sources = {f"m{number}.py": f"import {ACTORS}.m{number - 1}" for number in range(1, size)}
    sources["m0.py"] = f"if TYPE_CHECKING:\n import {ACTORS}.m{size - 1}"
    sources["outsider.py"] = f"import {ACTORS}.m0"
    circles = large_circles(graph_of(plant(tmp_path, sources), nodes_of))
    assert [len(circle) for circle in circles] == reported_sizes
