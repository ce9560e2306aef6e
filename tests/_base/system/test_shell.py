"""The system's own shell passes each printed word on as it was."""

import json
import os
import subprocess
import sys

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from orbit_lite._base.system import shell
from orbit_lite._base.system.shell import cmd_word, expand_wildcards, shell_line

HARD = ["", "a b", "data\\restored", "C:\\my data\\", 'say "a&b"', '\\"', "%PATH%", "100%", ";%;"]
HARD += ["^", "it's", "$HOME", "é"]


@pytest.mark.slow
@settings(max_examples=4, deadline=None)
@given(st.lists(st.text(" \\\"'%^&|<>()!$`;,=*?~#@aé", max_size=8), min_size=30, max_size=30))
@example(HARD)
def test_the_shell_passes_on_each_word(words):
    program = "import json, sys; print(json.dumps(sys.argv[1:]))"
    line = shell_line([sys.executable, "-S", "-c", program, *words])
    done = subprocess.run(line, shell=True, capture_output=True)  # noqa: S602
    assert json.loads(done.stdout) == words


@pytest.mark.slow
def test_a_command_whose_reader_has_left_ends_without_a_traceback():
    reader, writer = os.pipe()
    os.close(reader)
    environment = os.environ | {"PYTHONUNBUFFERED": ""}
    command = [sys.executable, "-m", "orbit_lite", "version"]
    done = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, env=environment)
    os.close(writer)
    assert (done.returncode, done.stderr) == (1, b"")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("word", "quoted"),
    [
        ("token@127.0.0.1:50051", "token@127.0.0.1:50051"),
        ("", '""'),
        ("data\\restored", '"data\\restored"'),
        ("C:\\my data\\", '"C:\\my data\\\\"'),
        ('a"&b', '"a""&b"'),
        ("%PATH%", '%"PATH"%'),
    ],
)
def test_words_for_cmd(word, quoted):
    assert cmd_word(word) == quoted


@pytest.mark.parametrize(("is_windows", "names"), [(True, ["[1]a.proto", "[1]b.proto"]), (False, ["[1]*.proto"])])
def test_wildcards_are_expanded_where_the_shell_does_not(is_windows, names, tmp_path, monkeypatch):
    monkeypatch.setattr(shell, "IS_WINDOWS", is_windows)
    monkeypatch.chdir(tmp_path)
    for name in ("[1]b.proto", "[1]a.proto", "other.txt"):
        (tmp_path / name).touch()
    assert expand_wildcards(["[1]*.proto", "none?", "missing"]) == [*names, "none?", "missing"]
