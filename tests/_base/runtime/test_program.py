"""Two starts of one program have one digest, and a deploy has another."""

import shutil
import zipapp

import pytest

from tests.helpers.programs import run_python

pytestmark = pytest.mark.quick

MAIN = """\
import os, sys
sys.path.append(os.path.join(sys.path[0], "site-packages"))
import library, settings, shop
from orbit_lite._base.runtime.program import program_digest
first = program_digest(shop.Order)
import later
assert program_digest(shop.Order) == first
print(first)
"""
FILES = {
    "__main__.py": MAIN,
    "settings.py": "SIZE = 1\n",
    "later.py": "",
    "unused.py": "",
    "site-packages/shop.py": "class Order: ...\n",
    "site-packages/library.py": "",
}


@pytest.fixture
def program(tmp_path):
    (tmp_path / "app" / "site-packages").mkdir(parents=True)
    for name, text in FILES.items():
        (tmp_path / "app" / name).write_text(text, encoding="utf-8")
    return tmp_path / "app"


def digest_of(program):
    return run_python("-B", program).stdout


def test_folders_line_ends_and_archives_do_not_count(program, tmp_path):
    moved = shutil.copytree(program, tmp_path / "elsewhere", copy_function=shutil.copy)
    (moved / "settings.py").write_bytes(b"SIZE = 1\r\n")
    zipapp.create_archive(program, tmp_path / "app.pyz")
    assert digest_of(program) == digest_of(moved) == digest_of(tmp_path / "app.pyz")


@pytest.mark.parametrize("name", FILES)
def test_only_the_loaded_files_of_the_application_count(program, name):
    before = digest_of(program)
    (program / name).write_text(FILES[name] + "CHANGED = True\n", encoding="utf-8")
    is_deploy = name in ("__main__.py", "settings.py", "site-packages/shop.py")
    assert (digest_of(program) != before) == is_deploy
