"""What mkdocs does to the pages, which are written to be read in a repository, too."""

from __future__ import annotations

import importlib
import inspect
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from orbit_lite._compat.table import NAMES

ROOT = Path(__file__).parents[2]

#: Packages with names for users, and the titles of their pages.
PACKAGES = {
    "orbit_lite": "Nodes, clients, errors",
    "orbit_lite.actors": "Actors",
    "orbit_lite.testing": "Tests",
    "orbit_lite.rpc": "gRPC",
    "orbit_lite.etcd": "etcd",
    "orbit_lite.codec": "Protobuf",
    "orbit_lite.model": "Values",
    "orbit_lite.telemetry.bridges": "Metrics for other libraries",
}

_FENCE = re.compile(r"^```(\w+) ([^\n]+)$", re.MULTILINE)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the changelog, and a page for each Python package."""
    changes = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    files.append(File.generated(config, "CHANGELOG.md", content=changes.replace("](docs/", "](")))
    for package, title in PACKAGES.items():
        content = f"# {title}\n\n`import {package}`\n\n{members(package)}"
        files.append(File.generated(config, f"reference/python/{package}.md", content=content))
    return files


def members(package: str) -> str:
    """Return what lets mkdocstrings describe the classes and functions that a package lists in `__all__`."""
    module = importlib.import_module(package)
    deprecated = NAMES.get(package.rpartition(".")[2], {})
    names = (name for name in module.__all__ if not name.endswith("Converter") and name not in deprecated)
    found = ((name, getattr(module, name)) for name in names)
    return "".join(
        f"::: {item.__module__}.{item.__qualname__}\n    options:\n      heading: {name}\n      toc_label: {name}\n"
        f"      inherited_members: {_has_private_base(item)}\n\n"
        for name, item in found
        if inspect.isclass(item) or inspect.isfunction(item)
    )


def _has_private_base(item: object) -> bool:
    """Return whether a class inherits from one that has no page, such as ActorSystem from its Dispatcher."""
    return any(re.match(r"orbit_lite\.\w+\._", base.__module__) for base in getattr(item, "__bases__", ()))


def on_page_markdown(markdown: str, **_: object) -> str:
    """Show the names of files above their blocks, and let links out of docs/ lead to the pages made here."""
    markdown = _FENCE.sub(lambda match: f"```{match[1]}" + f' title="{match[2]}"' * ("." in match[2]), markdown)
    return markdown.replace("](../../CHANGELOG.md", "](../CHANGELOG.md")
