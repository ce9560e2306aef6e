"""The page "Ship your service" gives a working wheel with each back end, and a broken wheel without its lines."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests import needs
from tests.docs.pages import _BLOCK, ROOT, follow

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), needs.shell]

PAGE = ROOT / "docs/grpc/ship.md"


@pytest.fixture(autouse=True)
def tools():
    for tool in ("build", "grpc_tools", "hatchling", "setuptools"):
        if find_spec(tool) is None:  # importing setuptools fails in a process that has looked for pip
            pytest.skip(f"{tool} is not installed")


@pytest.mark.parametrize("back_end", ["hatchling", "setuptools"])
def test_the_wheel_serves_and_lacks_files_without_the_lines_for_its_back_end(reader, request, monkeypatch, back_end):
    blocks = _BLOCK.findall(PAGE.read_text(encoding="utf-8"))
    [project] = [code for _, name, code in blocks if name == "pyproject.toml" and back_end in code]
    save = reader.save
    monkeypatch.setattr(reader, "save", lambda name, code: save(name, project if name == "pyproject.toml" else code))
    Path("venv/bin").mkdir(parents=True)
    Path("venv/bin/python").symlink_to(sys.executable)  # an sdist with such a link cannot be unpacked
    follow(PAGE, reader, request)
    assert back_end in Path("myshop-1.0.dist-info/WHEEL").read_text(encoding="utf-8")
    assert Path("myshop/py.typed").exists()

    save("pyproject.toml", project.partition("[tool.")[0])
    reader.run("the slip", "rm -rf dist myshop venv src/myshop.egg-info", None)
    reader.run("the slip", "python -m build", None)
    reader.run("the slip", "pip install ./dist/*.whl", None)
    assert Path("myshop/handlers.py").exists()
    assert Path("myshop/proto/shop/v1/__init__.py").exists() == (back_end == "setuptools")
    assert not Path("myshop/proto/descriptors.binpb").exists()
    if back_end == "setuptools":
        warning = "…reflection cannot describe Orders: myshop/proto/descriptors.binpb is missing…docs/grpc/ship.md…"
        reader.run("the slip", "orbit-lite run myshop.handlers:Orders --grpc-port 50052 2>&1 &", warning)
        reader.run("the slip", "orbit-lite call localhost:50052 shop.v1.Orders/Place", "…\nhint: …docs/grpc/ship.md…")


def test_pytest_and_mypy_find_the_package_with_the_settings_of_the_page(tmp_path):
    pytest.importorskip("mypy")
    blocks = _BLOCK.findall(PAGE.read_text(encoding="utf-8"))
    files = {name: code for _, name, code in blocks if name.endswith(".ini")}
    files |= {"noxfile.py": "", "src/myshop/__init__.py": "price: int = 'free'"}
    files["tests/test_shop.py"] = "count: int = 'none'\ndef test_import() -> None: import myshop"
    for name, code in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(code, encoding="utf-8")

    def output_of(tool):
        return subprocess.run([sys.executable, "-m", tool], cwd=tmp_path, capture_output=True, check=False).stdout

    assert b"1 passed" in output_of("pytest")
    assert output_of("mypy").count(b"Incompatible types in assignment") == 2


def test_the_noxfile_of_the_page_passes(reader):
    for tool in ("mypy", "nox", "ruff"):
        pytest.importorskip(tool)
    page = PAGE.read_text(encoding="utf-8")
    for _, name, code in _BLOCK.findall(page):
        if "." in name:
            reader.save(name, code)
    reader.save("src/myshop/__init__.py", "")
    test = "from myshop.handlers import Orders\ndef test_routes() -> None: assert Orders().__mapping__()"
    reader.save("tests/test_orders.py", test)
    Path("bank.py").unlink()  # the reader has it for other pages
    reader.run("the copy", "ruff check --fix && ruff format", None)
    reader.run("the copy", "nox --no-venv --no-install", "…1 passed in …lint: success…tests: success…")
