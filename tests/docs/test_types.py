"""Type checkers accept the programs of the manual, as in a user's project."""

import re
import shlex
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from orbit_lite.cli.main import main
from tests.docs.pages import _BLOCK, _ONE_COROUTINE, PAGES, ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

#: The pages whose programs have all annotations.
ANNOTATED = [page for page in PAGES if page.parent == ROOT or page.parent.name in ("grpc", "raft", "network")]
ANNOTATED.append(ROOT / "docs/app/grpc-service.md")
MYPY = ["mypy", "--strict", "--config-file=mypy.ini"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYRIGHT_PYTHON_IGNORE_WARNINGS", "1")  # no look-up of its latest version


def allow_without_types(libraries):
    Path("mypy.ini").write_text(f"[mypy]\n[mypy-{libraries}]\nignore_missing_imports = True\n", "utf-8")


def save_programs(page):
    """Save a page's programs as modules. A program whose name is taken gets another, also in the page's imports."""
    text, _, rest = page.read_text(encoding="utf-8").partition(_ONE_COROUTINE)
    blocks = _BLOCK.findall(text)
    if body := "".join(code for language, _, code in _BLOCK.findall(rest) if language == "python"):
        blocks.append(("python", "", f"async def main() -> None:\n{textwrap.indent(body, '    ')}"))
    renamed = {}
    for number, (language, name, code) in enumerate(blocks):
        if language == "python":
            module = Path(Path(name).name)
            if not name or (page in ANNOTATED and module.exists()):
                module = Path(f"{page.parent.name}_{page.stem}_{number}.py".replace("-", "_"))
                renamed[Path(name).stem] = module.stem
            source = re.sub(r"(?m)(?<=^from )\w+(?= import)", lambda found: renamed.get(found[0], found[0]), code)
            module.write_text(source, "utf-8")


def generate_packages(page):
    text = page.read_text(encoding="utf-8")
    for language, name, code in _BLOCK.findall(text):
        if language == "proto":
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(code, "utf-8")
    for command in re.findall(r"^(?:\$ )?orbit-lite (generate .*)", text, re.MULTILINE):
        assert not main(shlex.split(command))


def assert_accepted(checker):
    pytest.importorskip(checker[0], reason="`nox -s exhaustive` has the type checkers, and runs this")
    command = [sys.executable, "-m", *checker, *sorted(Path().glob("*.py"))]
    outcome = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    assert outcome.returncode == 0, outcome.stdout


@pytest.mark.parametrize("checker", [MYPY, ["pyright", "--pythonpath", sys.executable]], ids=["mypy", "pyright"])
def test_the_programs_of_readme_and_on_the_network_layer_pass(checker):
    pytest.importorskip("grpc_tools")
    if checker[0] == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    google = Path(pytest.importorskip("google.api.annotations_pb2").__file__).parents[1]
    for name in ("api", "rpc"):
        shutil.copytree(google / name, f"googleapis/google/{name}")
    for file in (ROOT / "docs/examples/notes").glob("*.py"):
        shutil.copy(file, ".")
    for page in ANNOTATED:
        generate_packages(page)
        save_programs(page)
    Path("src/myshop").rename("myshop")  # as if it were installed
    Path("nest_asyncio.pyi").write_text("def apply() -> None: ...\n", "utf-8")  # it is not for newer Pythons
    allow_without_types("django.*,grpc,grpc_health.*")
    assert_accepted(checker)


def test_the_other_programs_pass_mypy_without_all_annotations():
    """mypy also finds the errors in a program that calls actors wrongly."""
    for page in PAGES:
        if page not in ANNOTATED:
            save_programs(page)
    shutil.copy(ROOT / "tests/actors/typed_calls.py", ".")
    allow_without_types("celery,django.tasks,grpc")
    assert_accepted([*MYPY, "--allow-untyped-defs", "--allow-incomplete-defs", "--allow-untyped-calls"])
