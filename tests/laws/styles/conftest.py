import importlib
import sys

import pytest

from tests.laws.styles.styles import restyled


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that saves modules in a style, and imports the first."""
    names = []

    def load(style, **sources):
        names.extend(sources)
        for name, source in sources.items():
            (tmp_path / f"{name}.py").write_text(restyled(source, style), encoding="utf-8")
        importlib.invalidate_caches()
        return importlib.import_module(next(iter(sources)))

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield load
    for name in names:
        sys.modules.pop(name, None)
