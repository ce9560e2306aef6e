"""The wheel of the network layer, as a file. The checks `wheel` and `network` install it."""

import ast
import shutil
from itertools import chain
from zipfile import ZipFile

import pytest
from packaging.metadata import Metadata
from packaging.requirements import Requirement

import orbit_lite
from network_wheel import PROJECT, ROOT, build
from tests.helpers.programs import run_python

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return build(tmp_path_factory.mktemp("dist"))


@pytest.fixture
def copy(tmp_path):
    """A copy of the source whose files have other times and modes."""
    for name in ("orbit_lite", "gen", "scripts"):
        without_caches = shutil.ignore_patterns("__pycache__")
        shutil.copytree(ROOT / name, tmp_path / name, ignore=without_caches, copy_function=shutil.copyfile)
    for name in ("pyproject.toml", ".importlinter", "LICENSE"):
        shutil.copyfile(ROOT / name, tmp_path / name)
    return tmp_path


def test_the_same_source_gives_the_same_bytes_with_only_the_standard_library(wheel, copy):
    (copy / "orbit_lite/rpc/.DS_Store").write_text("left by a file manager")
    printed = run_python("-I", "-S", "scripts/network_wheel.py", "new/dist", cwd=copy).stdout.strip()
    assert (copy / printed).read_bytes() == wheel.read_bytes()
    assert wheel.name == f"orbit_lite-{orbit_lite.__version__}+network-py3-none-any.whl"


def imported_packages(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield node.module.partition(".")[0]


def test_it_requires_what_it_imports_except_for_the_port_that_only_the_full_library_opens(wheel):
    with ZipFile(wheel) as archive:
        about = Metadata.from_email(archive.read(f"orbit_lite-{orbit_lite.__version__}+network.dist-info/METADATA"))
        names = [name for name in archive.namelist() if name.endswith(".py") and "rpc/server/http1/" not in name]
        imported = {package for name in names for package in imported_packages(archive.read(name))}
    offered = chain(PROJECT["dependencies"], *PROJECT["optional-dependencies"].values())
    assert {found.name for found in about.requires_dist} == imported & {Requirement(text).name for text in offered}
    required = {requirement.name for requirement in about.requires_dist if requirement.marker is None}
    assert required == {"betterproto", "grpclib", "h11", "hpack", "multidict"}


def test_the_contract_names_an_import_that_leaves_the_layer(copy):
    pytest.importorskip("importlinter", reason="import-linter's graph is a compiled extension, not to be had on PyPy")
    (copy / "orbit_lite/services/health.py").write_text("import orbit_lite.node.services.actors.peers\n")
    program = "from importlinter.cli import lint_imports_command; lint_imports_command()"
    done = run_python("-c", program, "--contract=network", status=None, cwd=copy)
    assert done.returncode == 1
    assert "orbit_lite.services.health -> orbit_lite.node.services.actors.peers" in done.stdout
