"""Fill a folder as `pip install --target` does for the network wheel without compiled code, but download nothing."""

import shutil
import subprocess
import sys
import tempfile
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

SCRIPT = Path(__file__).parents[2] / "scripts/network_wheel.py"


def copy_requirements(distribution, target):
    for requirement in map(Requirement, distribution.requires or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            installed = metadata.distribution(requirement.name)
            for file in installed.files:
                if file.suffix not in (".so", ".pyd", ".pyc") and ".." not in file.parts:
                    (target / file).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copyfile(file.locate(), target / file)
            copy_requirements(installed, target)


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    with tempfile.TemporaryDirectory() as dist:
        wheel = subprocess.check_output([sys.executable, SCRIPT, dist], encoding="utf-8").strip()
        shutil.unpack_archive(wheel, folder, "zip")
    copy_requirements(metadata.Distribution.at(next(folder.glob("orbit_lite-*.dist-info"))), folder)
