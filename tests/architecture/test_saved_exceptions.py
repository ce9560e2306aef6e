"""Each exception class of the library has a pinned name, under which a stored run finds it again."""

import json
import subprocess
import sys

import pytest

from orbit_lite.actors.saved_names import SAVED_NAMES

#: Prints the path of each exception class, its saved name, and the path of the class that this name reads back as.
PROGRAM = """
import importlib, json, pkgutil, re
import django.conf
django.conf.settings.configure(INSTALLED_APPS=["orbit_lite.django"])
django.setup()
import orbit_lite
from orbit_lite.actors.raised import read_exception, subclasses_of
from orbit_lite.actors.saved_names import saved_name

for module in pkgutil.walk_packages(orbit_lite.__path__, "orbit_lite."):
    if not re.search(r"__main__|migrations|_path\\.|hook-", module.name):
        importlib.import_module(module.name)

def path(cls):
    return f"{cls.__module__}.{cls.__qualname__}".removeprefix("orbit_lite.")

def read_back(cls):
    return type(read_exception(json.dumps(["BaseException", [], {"__classes__": [saved_name(cls)]}]), [BaseException]))

ours = [cls for cls in subclasses_of(BaseException) if cls.__module__.startswith("orbit_lite.")]
print(json.dumps({path(cls): [".".join(saved_name(cls)), path(read_back(cls))] for cls in ours}))
"""


@pytest.fixture(scope="module")
def classes():
    pytest.importorskip("django")
    return json.loads(subprocess.run([sys.executable, "-c", PROGRAM], stdout=subprocess.PIPE, check=True).stdout)


def test_the_table_has_exactly_the_librarys_exceptions(classes):
    assert classes.keys() == SAVED_NAMES.keys(), "follow the comment in orbit_lite/actors/saved_names.py"


def test_each_exception_is_saved_under_its_pinned_name_and_reads_back_as_its_class(classes):
    pinned = {path: [f"orbit_lite.{saved}", path] for path, saved in SAVED_NAMES.items() if path in classes}
    assert {path: classes[path] for path in pinned} == pinned, (
        "stored runs have these names: follow the comment in orbit_lite/actors/saved_names.py, and keep each name"
    )
