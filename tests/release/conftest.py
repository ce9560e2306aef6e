import tarfile

import pytest

from releases import EARLIER, NoHistory, unpack


@pytest.fixture(scope="session")
def code_of(tmp_path_factory):
    """Return a function that gives the folder with a released commit's packages, from git's history."""
    parent = tmp_path_factory.mktemp("released")

    def code_of(commit):
        try:
            return parent / commit if (parent / commit).exists() else unpack(commit, parent / commit)
        except NoHistory as error:
            pytest.skip(str(error))

    return code_of


@pytest.fixture
def files_of(tmp_path):
    """Return a function that gives a folder with a copy of the files that a released commit wrote."""

    def files_of(commit, name="files"):
        with tarfile.open(EARLIER / commit / f"{name}.tar.xz") as archive:
            archive.extractall(tmp_path / commit, filter="data")
        return tmp_path / commit

    return files_of
