"""What mkdocs does to the pages, which are written to be read in a repository, too."""

from __future__ import annotations

import re
import sys
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT / "scripts"))

import python_reference  # noqa: E402

_FENCE = re.compile(r"^```(\w+) ([^\n]+)$", re.MULTILINE)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the changelog, and the Python reference."""
    changes = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    files.append(File.generated(config, "CHANGELOG.md", content=changes.replace("](docs/", "](")))
    for module in python_reference.TITLES:
        files.append(File.generated(config, f"reference/python/{module}.md", content=python_reference.page(module)))
    return files


def on_page_markdown(markdown: str, **_: object) -> str:
    """Show the names of files above their blocks, and let links out of docs/ lead to the pages made here."""
    markdown = _FENCE.sub(lambda match: f"```{match[1]}" + f' title="{match[2]}"' * _is_title(match[2]), markdown)
    return markdown.replace("](../../CHANGELOG.md", "](../CHANGELOG.md")


def _is_title(name: str) -> bool:
    return "." in name or name == "output"
