#!/usr/bin/env python3
"""Build the wheel that has only the network layer, and print its path.

This needs only the standard library. The same source gives the same bytes, if zlib is the same, too.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

ROOT = Path(__file__).resolve().parent.parent
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PROJECT = PYPROJECT["project"]
#: What the wheel lacks. The contract `network` in .importlinter says that the rest imports none of it.
LEFT_OUT = tuple(
    f"orbit_lite.{name}" for name in ("__main__", "actors", "cli", "directory", "django", "node", "transactions")
)
#: Those of the project's requirements and extras that the wheel has, too. Only `rpc/server/http1` imports uvicorn, and
#: only the command and nodes open that port.
REQUIREMENTS = ("betterproto", "grpclib", "h11", "hpack", "multidict")
EXTRAS = ("testing", "security")
#: What the packages have beside their modules.
DATA = ("orbit_lite/py.typed", "gen/orbit_proto/py.typed", "gen/orbit_proto/descriptors.binpb")
TAG = "py3-none-any"


def package_files() -> dict[str, bytes]:
    """Return the content of each file of the two packages, by its path in the wheel."""
    paths = [*ROOT.glob("gen/orbit_proto/**/*.py"), *(ROOT / name for name in DATA)]
    sources = (path.relative_to(ROOT) for path in ROOT.glob("orbit_lite/**/*.py"))
    paths += (ROOT / path for path in sources if ".".join(path.with_suffix("").parts[:2]) not in LEFT_OUT)
    files = {path.relative_to(ROOT).as_posix().removeprefix("gen/"): path.read_bytes() for path in paths}
    before, after = files["orbit_lite/_base/left_out.py"].split(b" = ()")
    files["orbit_lite/_base/left_out.py"] = before + f" = {LEFT_OUT}".encode() + after
    return files


def requirement_fields() -> Iterator[str]:
    """Yield the lines of the metadata for the wheel's requirements and extras, with the project's bounds."""
    for text in PROJECT["dependencies"]:
        if re.split(r"[^\w-]", text)[0] in REQUIREMENTS:
            yield f"Requires-Dist: {text}"
    for extra in EXTRAS:
        yield f"Provides-Extra: {extra}"
        for text in PROJECT["optional-dependencies"][extra]:
            requirement, _, marker = text.partition("; ")
            yield f"Requires-Dist: {requirement}; extra == '{extra}'" + (f" and ({marker})" if marker else "")


def metadata_files(version: str) -> dict[str, list[str]]:
    """Return the lines of each file in the folder `.dist-info`, except RECORD."""
    plugins = []
    for group, entries in PROJECT["entry-points"].items():
        plugins += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    return {
        "METADATA": [
            "Metadata-Version: 2.4",
            f"Name: {PROJECT['name']}",
            f"Version: {version}",
            "Summary: The network layer of orbit-lite: gRPC and Raft in pure Python",
            f"License-Expression: {PROJECT['license']}",
            "License-File: LICENSE",
            f"Requires-Python: {PROJECT['requires-python']}",
            *requirement_fields(),
        ],
        "WHEEL": ["Wheel-Version: 1.0", "Generator: orbit-lite", "Root-Is-Purelib: true", f"Tag: {TAG}"],
        "entry_points.txt": plugins,
        "licenses/LICENSE": (ROOT / "LICENSE").read_text(encoding="utf-8").splitlines(),
    }


def record_line(path: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(content)}"


def as_file(lines: list[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode()


def build(folder: Path) -> Path:
    """Write the wheel into a folder, which need not exist, and return the wheel's path. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    files = dict(sorted(package_files().items()))
    (full_version,) = re.findall(r'__version__ = "(.+)"', files["orbit_lite/__init__.py"].decode())
    version = f"{full_version}+network"
    about = f"orbit_lite-{version}.dist-info"
    files |= {f"{about}/{name}": as_file(lines) for name, lines in metadata_files(version).items()}
    files[f"{about}/RECORD"] = as_file([*(record_line(*file) for file in files.items()), f"{about}/RECORD,,"])

    wheel = folder / f"orbit_lite-{version}-{TAG}.whl"
    with ZipFile(wheel, "w") as archive:
        for path, content in files.items():
            entry = ZipInfo(path, date_time=(2020, 2, 2, 0, 0, 0))
            entry.create_system = 3  # Unix, also if Windows builds it
            entry.external_attr = 0o100644 << 16  # a regular file that everybody may read
            archive.writestr(entry, content, ZIP_DEFLATED, compresslevel=9)
    return wheel


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="where to put the wheel")
    try:
        print(build(parser.parse_args().folder))
    except OSError as error:
        sys.exit(f"cannot build the wheel: {error}")
