"""Pack the installed network layer and generated classes for Pyodide: `python pack.py ARCHIVE [FOLDER...]`."""

import sys
from importlib.metadata import files
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile

import orbit_lite
import orbit_proto

DEPENDENCIES = ["betterproto", "grpclib", "hpack", "python-dateutil", "six", "typing-extensions"]


def pack(target: Path, folders: list[str]) -> None:
    sources = {Path(file): file.locate() for name in DEPENDENCIES for file in files(name)}
    for folder in map(Path, [*orbit_lite.__path__, *orbit_proto.__path__, *folders]):
        sources |= {file.relative_to(folder.parent): file for file in folder.rglob("*")}

    target.parent.mkdir(exist_ok=True)
    with ZipFile(target, "w", ZIP_DEFLATED, strict_timestamps=False) as archive:
        for name, source in sources.items():
            if "__pycache__" not in name.parts and ".." not in name.parts:  # commands lie in ../bin
                archive.write(source, name)


if __name__ == "__main__":
    pack(Path(sys.argv[1]), sys.argv[2:])
