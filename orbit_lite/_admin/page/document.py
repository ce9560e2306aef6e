"""The page as one HTML document: styles and scripts are inlined, so that it needs no external resources."""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from importlib import resources
from typing import Self

__all__ = ["Document"]

_SCRIPTS = ("charts.js", "view.js", "actions.js", "runs.js", "actors.js", "live.js")


@dataclass(frozen=True, slots=True)
class Document:
    """policy: the Content-Security-Policy that lets only the page's own styles and scripts work."""

    html: bytes
    policy: str

    @classmethod
    def load(cls) -> Self:
        """Read the files of the page, and put them together."""
        folder = resources.files(__package__) / "static"
        style = (folder / "style.css").read_text(encoding="utf-8")
        script = "\n".join((folder / name).read_text(encoding="utf-8") for name in _SCRIPTS)
        html = (folder / "index.html").read_text(encoding="utf-8")
        html = html.replace("/* style.css */", style).replace("/* scripts */", script)
        rules = (
            "default-src 'none'",
            f"style-src '{_digest(style)}'",
            f"script-src '{_digest(script)}'",
            "connect-src 'self'",
            "img-src data:",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        )
        return cls(html.encode(), "; ".join(rules))


def _digest(text: str) -> str:
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
