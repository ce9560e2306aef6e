"""Write a wheel that installers take for grpcio, and whose module `grpc` gives this package.

Its version has a local label, which PyPI refuses, so it cannot be published there. It does not require orbit-lite:
a resolver would ask its index for that name, though the program may have it from a folder or a zip file.

Source: the Python Packaging User Guide, "Binary distribution format" and "Version specifiers".
"""

from __future__ import annotations

import base64
import hashlib
import re
import zipfile
from importlib import resources
from pathlib import Path

from orbit_lite.grpcio._install import STAND_IN_LABEL

_METADATA = """\
Metadata-Version: 2.1
Name: grpcio
Version: {version}
Summary: Not the real grpcio: a local stand-in, written by orbit-lite, that makes `import grpc` give orbit_lite.grpcio
Classifier: Private :: Do Not Upload
Provides-Extra: protobuf
Requires-Dist: grpcio-tools; extra == "protobuf"
"""
_WHEEL = """\
Wheel-Version: 1.0
Generator: orbit-lite
Root-Is-Purelib: true
Tag: py3-none-any
"""
#: A release as the name of a wheel has it: numbers without leading zeros.
_RELEASE = re.compile(r"(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*))*")
#: The type and permissions of each file, where a zip file from Unix keeps them.
_FILE_ATTRIBUTES = 0o100644 << 16
#: The zip format's number for Unix.
_UNIX = 3


def write_stand_in(folder: Path, release: str) -> Path:
    """Write a wheel that installers accept as grpcio, but whose module `grpc` is this package. Return its path.

    The wheel has the same bytes on every system, so its hash in a lock file stays valid.

    Args:
        folder: Where to write the wheel. The folder is created if it is missing.
        release: The release of grpcio that installers see, such as "1.86.1".

    Raises:
        ValueError: `release` is not the number of a release.
        OSError: The file cannot be written.
    """
    if not _RELEASE.fullmatch(release):
        raise ValueError(f"{release!r} is not the number of a release, such as 1.70.0")
    version = f"{release}+{STAND_IN_LABEL}"
    info_folder = f"grpcio-{version}.dist-info"
    module = resources.files("orbit_lite.grpcio") / "_path" / "grpc.py"
    files = {
        "grpc.py": module.read_text(encoding="utf-8"),
        f"{info_folder}/METADATA": _METADATA.format(version=version),
        f"{info_folder}/WHEEL": _WHEEL,
    }
    record = "".join(_record_line(name, text.encode()) for name, text in files.items())
    files[f"{info_folder}/RECORD"] = f"{record}{info_folder}/RECORD,,\n"
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"grpcio-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for name, text in files.items():
            entry = zipfile.ZipInfo(name)  # its date is fixed
            entry.create_system = _UNIX
            entry.external_attr = _FILE_ATTRIBUTES
            wheel.writestr(entry, text)
    return path


def _record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
    return f"{name},sha256={digest.decode()},{len(content)}\n"
