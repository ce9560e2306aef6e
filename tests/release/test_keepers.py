"""A fresh process opens the values that a release has saved in each place, with messages in each of their forms."""

import json

import pytest

from releases import RELEASES
from releases.keepers import RECORDED_AT, run

pytest.importorskip("pydantic")

pytestmark = [pytest.mark.slow, pytest.mark.gate]

#: What each data folder lacks, since release 0.9.0 could not save it with those imports.
LACKING = {"without-client": "DefaultLetter", "with-client": "items", "changed-without-client": "items"}


@pytest.mark.parametrize("data_dir", LACKING)
@pytest.mark.parametrize("commit", RELEASES[9:])
def test_each_value_opens_whole_and_gets_protobufs_form_at_its_next_change(commit, data_dir, files_of):
    folder = files_of(commit, "keepers")
    variables = {"KEEPERS_LACK": LACKING[data_dir], "KEEPERS_NOW": str(RECORDED_AT + 7200)}
    run(folder, "releases.keepers", data_dir, "a", "read", "finish", "deliver", **variables)
    export = run(folder, "orbit_lite", "actors", "export", f"--data-dir={data_dir}", "--type=KeeperNoneLetter")
    assert json.loads(export.splitlines()[1])["state"]["field"] == {
        "postBox": 0,
        "body": {"floors": [1, "a", None], "gift": True},
        "replyForm": {"fields": {}},
        "mark": {"colour": "red"},
    }
