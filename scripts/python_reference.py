"""The pages of the site's Python reference, which mkdocstrings fills from the docstrings.

The navigation in site/mkdocs.yml says which modules have a page. A page has the module's `__all__`.
"""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
from pathlib import Path

SITE = Path(__file__).parent / "site" / "mkdocs.yml"
#: The title of each module's page.
TITLES = {
    module: title
    for title, module in re.findall(r"- (.+): reference/python/(.+)\.md", SITE.read_text(encoding="utf-8"))
}
#: Classes that users get from methods, and never import.
RETURNED = {
    "orbit_lite": (
        "orbit_lite.actors.queries.query.Query",
        "orbit_lite.actors.queries.query.Results",
        "orbit_lite.actors.queries.query.IndexStatus",
        "orbit_lite.actors.subscriptions.subscription.Subscription",
        "orbit_lite.actors.workflows.handle.RunStatus",
        "orbit_lite.actors.collections.pending.Scan",
    )
}


def described(module: str) -> list[str]:
    """Return the paths of the public names on a module's page."""
    paths = (f"{module}.{name}" for name in importlib.import_module(module).__all__)
    if module == "orbit_lite":  # it also offers all converters, which have a page of their own
        paths = (path for path in paths if not path.endswith("Converter"))
    return list(paths)


def page(module: str) -> str:
    """Return a module's page."""
    text = f"# {TITLES[module]}\n\n`import {module}`\n\n" + "".join(entry(path) for path in described(module))
    if returned := RETURNED.get(module):
        text += "## What methods return\n\nYou get these from the methods above, and do not import them.\n\n"
        text += "".join(entry(path, is_returned=True) for path in returned)
    return text


def entry(path: str, *, is_returned: bool = False) -> str:
    """Return the directive that lets mkdocstrings describe a name. A returned class shows no constructor."""
    name, item = path.rpartition(".")[2], pkgutil.resolve_name(path)
    if (inspect.isclass(item) or inspect.isfunction(item)) and item.__module__.startswith("orbit_lite."):
        path = f"{item.__module__}.{item.__qualname__}"  # mkdocstrings cannot follow a lazy import
    has_private_base = any(re.match(r"orbit_lite.*\._", base.__module__) for base in getattr(item, "__bases__", ()))
    options = {
        "heading": name,
        "toc_label": name,
        "heading_level": 3 if is_returned else 2,
        "inherited_members": has_private_base,
        "merge_init_into_class": not is_returned,
    }
    return f"::: {path}\n    options:\n" + "".join(f"      {key}: {value}\n" for key, value in options.items()) + "\n"
