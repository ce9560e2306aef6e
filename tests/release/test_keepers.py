"""A fresh process opens the values that a release has saved in each place, with messages in each of their forms."""

import json

import pytest

from releases import RELEASES
from releases.keepers import RECORDED_AT, run
from tests.release.gating import last_in_gate

pytest.importorskip("pydantic")

pytestmark = pytest.mark.slow

#: Each data folder, and the values in it. Release 0.9.0 could not save all values with the same imports.
RECORDED = [
    ("578f5569", "without-client", {"KEEPERS_LACK": "DefaultLetter"}),
    ("578f5569", "with-client", {"KEEPERS_LACK": "items"}),
    ("578f5569", "changed-without-client", {"KEEPERS_LACK": "items"}),
    *((commit, "all-forms", {"KEEPERS_ALL_FORMS": "1"}) for commit in RELEASES[10:]),
]


@pytest.mark.parametrize(("commit", "data_dir", "values"), last_in_gate(RECORDED))
def test_each_value_opens_whole_and_gets_protobufs_form_at_its_next_change(commit, data_dir, values, files_of):
    folder = files_of(commit, "keepers")
    variables = values | {"KEEPERS_NOW": str(RECORDED_AT + 7200)}
    run(folder, "releases.keepers", data_dir, "a", "read", "finish", "deliver", **variables)
    export = run(folder, "orbit_lite", "actors", "export", f"--data-dir={data_dir}", "--type=KeeperNoneLetter")
    assert json.loads(export.splitlines()[1])["state"]["field"] == {
        "postBox": 0,
        "body": {"floors": [1, "a", None], "gift": True},
        "replyForm": {"fields": {}},
        "mark": {"colour": "red"},
    }
