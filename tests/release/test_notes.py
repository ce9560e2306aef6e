"""The notes that a release has left still keep a project's node from starting without its runs."""

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.node import NodeConfig
from orbit_lite.node.settings.known_folders import check_project
from releases import RELEASES

pytestmark = pytest.mark.pypy

URL = "postgresql://orbit@db/shop"


@pytest.fixture(params=RELEASES[7:])
def files(request, files_of, monkeypatch):
    folder = files_of(request.param, "notes")
    monkeypatch.setenv("XDG_STATE_HOME", str(folder / "state"))
    for note in (folder / "state/orbit-lite/nodes").iterdir():
        note.write_text(note.read_text(encoding="utf-8").replace("HERE", folder.as_posix()), encoding="utf-8")
    return folder


@pytest.mark.parametrize(("project", "place"), [("on-disk", "tasks.orbit"), ("in-database", URL)])
def test_a_start_is_refused_in_an_empty_folder_and_accepted_with_the_runs(files, project, place):
    with pytest.raises(ConfigurationError, match=place):
        check_project(NodeConfig(raft=True, data_dir=files / "empty"), project, None)
    as_before = NodeConfig(state=URL, directory=URL) if place == URL else NodeConfig(raft=True, data_dir=files / place)
    check_project(as_before, project, None)
