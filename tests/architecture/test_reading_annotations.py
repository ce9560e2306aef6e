"""One module reads annotations, since Python's own functions raise for a name that only type checkers know."""

import re
from pathlib import Path

import orbit_lite

PACKAGE = Path(orbit_lite.__file__).parent
READING = re.compile(r"inspect\.(signature|get_annotations)\(|import .*\bget_type_hints\b|(from|import) annotationlib")


def test_only_one_module_reads_the_annotations_of_users():
    files = [file for file in PACKAGE.rglob("*.py") if READING.search(file.read_text(encoding="utf-8"))]
    assert {file.relative_to(PACKAGE).as_posix() for file in files} == {
        "_base/annotations.py",
        "actors/model/entries.py",  # of the library's own classes
        "converters/derived.py",  # the same
        "codec/message.py",  # of messages, which need every annotation
    }, (
        "read users' annotations through orbit_lite/_base/annotations.py; list a file here only if it reads those of "
        "the library's own classes"
    )
