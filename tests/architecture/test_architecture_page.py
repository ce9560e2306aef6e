"""docs/contributing/architecture.md tells the truth about the packages and their layers."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitNode

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "contributing" / "architecture.md").read_text(encoding="utf-8")
RECIPES = (ROOT / "docs" / "contributing" / "README.md").read_text(encoding="utf-8")
CONTRACTS = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["importlinter"]["contracts"]


def exists(name: str) -> bool:
    path = ROOT / "orbit_lite" / name
    return path.is_dir() or path.with_suffix(".py").is_file()


def drawn():
    """Return the packages and modules of the page's tree in their order, each with the folders drawn inside it."""
    tree = {}
    picture = PAGE.partition("```text\norbit_lite/\n")[2].partition("```")[0]
    for indent, words in re.findall(r"^( +)(.+?)  ", picture, re.MULTILINE):
        names = [Path(word).stem for word in words.split()]
        if indent == "  ":
            tree |= {name: set() for name in names}
        else:
            tree[next(reversed(tree))].update(names)
    return tree


def test_its_tree_has_the_order_of_the_import_contract() -> None:
    (contract,) = (contract for contract in CONTRACTS if contract["id"] == "layers")
    depths = {name: depth for depth, layer in enumerate(contract["layers"]) for name in re.findall(r"\w+", layer)}
    assert set(drawn()) == set(filter(exists, depths))
    assert list(drawn()) == sorted(drawn(), key=depths.get)


def test_its_tree_and_the_readme_of_the_package_have_the_same_parts_and_the_network_layer_of_the_contract() -> None:
    (contract,) = (contract for contract in CONTRACTS if contract["id"] == "network")
    picture = PAGE.partition("```text\norbit_lite/\n")[2].partition("```")[0]
    groups = [re.findall(r"^  (\S.*?)  ", group, re.MULTILINE) for group in picture.split("\n\n")]
    parts = [[Path(word).stem for word in " ".join(group).split()] for group in groups]
    readme = (ROOT / "orbit_lite" / "README.md").read_text(encoding="utf-8")
    rows = re.findall(r"\| ((?:`\w+` )+)\|$", readme, re.MULTILINE)
    assert [re.findall(r"\w+", row) for row in rows] == parts
    _, _, network, base = parts
    lines = re.findall(r"^- in `(.+?)`: (.+)", readme, re.MULTILINE)
    above = [f"{package}.{name}" for package, names in lines for name in re.findall(r"`(.+?)`", names)]
    assert [*network, *base, *above] == contract["modules"]
    assert re.findall(r"without `(.+?)`", readme) == contract["without"]
    assert [link for link in re.findall(r"\]\((.*?)\)", readme) if not (ROOT / "orbit_lite" / link).exists()] == []


def test_its_tree_shows_the_folders_of_every_private_package() -> None:
    private = {name: inside for name, inside in drawn().items() if name.startswith("_")}
    assert private == {
        name: {file.parent.name for file in ROOT.glob(f"orbit_lite/{name}/*/__init__.py")} for name in private
    }


def test_its_picture_names_packages_that_exist() -> None:
    picture = PAGE.partition("## The path of a call")[2].partition("```text\n")[2].partition("```")[0]
    named = re.findall(r"(?:^ *(?:│ )?|   )([a-z_][a-z0-9_/]+)  ", picture, re.MULTILINE)
    assert len(named) > 10
    assert [name for name in named if not exists(name)] == []


@pytest.mark.parametrize("name", sorted(set(re.findall(r"`((?:orbit_lite|tests)/[\w/.]+)`", PAGE + RECIPES))))
def test_files_that_it_and_the_recipes_name_exist(name: str) -> None:
    assert (ROOT / name).exists()


async def test_the_parts_of_a_node_stand_in_the_order_in_which_they_start(tmp_path: Path) -> None:
    more: dict[str, Any] = {"shards": 2, "actor_modules": ["orbit_lite.cli.demo.bank"], "secure": True}
    node = OrbitNode(new_cluster=True, node_id="node-1", data_dir=tmp_path, directory="etcd://127.0.0.1:1", **more)
    try:
        assert ", ".join(part.name for part in node._parts._parts) in " ".join(PAGE.split())
    finally:
        await node.stop()
