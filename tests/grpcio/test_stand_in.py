"""The wheel that stands in for grpcio. pip is the oracle, and needs no index here."""

import base64
import csv
import hashlib
import os
import subprocess
import sys
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from orbit_lite.grpcio import __version__
from orbit_lite.grpcio.__main__ import main


@pytest.fixture
def command(monkeypatch, tmp_path, capsys):
    """Run the command in an empty folder, and return the path that it prints."""

    def command(*arguments):
        monkeypatch.setattr(sys, "argv", ["orbit_lite.grpcio", *arguments])
        main()
        return Path(capsys.readouterr().out.removesuffix("\n"))

    monkeypatch.chdir(tmp_path)
    return command


def python(*arguments, **options):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=50, **options)


def library(requirement):
    """Write the wheel of a library that has only a requirement."""
    path = "library-1-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        metadata = f"Metadata-Version: 2.1\nName: library\nVersion: 1\nRequires-Dist: {requirement}\n"
        wheel.writestr("library-1.dist-info/METADATA", metadata)
        wheel.writestr("library-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("library-1.dist-info/RECORD", "")
    return path


def test_the_wheel_records_its_files_and_has_the_same_bytes_each_time(command, tmp_path):
    path = command("--stand-in")
    assert path.samefile(tmp_path / f"grpcio-{__version__}+orbit.lite-py3-none-any.whl")
    assert command("--stand-in", "new/folder").read_bytes() == path.read_bytes()
    with zipfile.ZipFile(path) as wheel:
        assert {entry.date_time for entry in wheel.infolist()} == {(1980, 1, 1, 0, 0, 0)}
        record = wheel.read(f"grpcio-{__version__}+orbit.lite.dist-info/RECORD").decode()
        rows = list(csv.reader(record.splitlines()))
        assert [row[0] for row in rows] == wheel.namelist()
        for name, digest, size in rows[:-1]:
            content = wheel.read(name)
            assert base64.urlsafe_b64decode(digest.removeprefix("sha256=") + "=") == hashlib.sha256(content).digest()
            assert int(size) == len(content)


@pytest.mark.parametrize("release", ["", "latest", "1.070", "1.70+mine", "../1.70", "1.70\n"])
def test_a_version_that_is_no_release_is_refused(command, tmp_path, capsys, release):
    with pytest.raises(SystemExit, match="2"):
        command("--stand-in", "wheels", "--as-version", release)
    assert "is not the number of a release" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_a_folder_that_cannot_be_made_is_named(command, tmp_path):
    (tmp_path / "taken").touch()
    with pytest.raises(SystemExit, match="cannot write the stand-in into taken"):
        command("--stand-in", "taken")


@pytest.mark.slow
@pytest.mark.skipif(find_spec("pip") is None, reason="needs pip")
def test_pip_takes_the_stand_in_for_grpcio_and_a_program_imports_it(command, tmp_path):
    wheel = command("--stand-in", "--as-version", "1.70.0")
    site = tmp_path / "site"
    pip = ["-m", "pip", "--isolated", "install", "--no-index", "--target", site]
    installed = python(*pip, wheel, library("grpcio>=1.60,<=1.70.0"))
    assert installed.returncode == 0, installed.stderr
    program = """if True:
        import importlib.metadata
        from grpc.aio import insecure_channel
        import grpc
        metadata = importlib.metadata.metadata("grpcio")
        print(grpc.__name__, metadata["Version"], "stand-in" in metadata["Summary"])
    """
    ended = python("-c", program, env=os.environ | {"PYTHONPATH": os.pathsep.join([str(site), *sys.path])})
    assert (ended.stdout, ended.stderr) == ("orbit_lite.grpcio 1.70.0+orbit.lite True\n", "")
