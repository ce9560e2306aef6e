"""The program as a whole: what it does with wrong use, failures and interruptions."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Callable
from typing import Any

import click
import pytest

import orbit_lite
from orbit_lite.cli.main import cli, main
from tests import needs
from tests.helpers.programs import run_python

pytestmark = pytest.mark.quick

VERBS = sorted(cli.commands)


def test_the_version_is_printed_at_once(orbit: Callable[..., Any]) -> None:
    assert orbit("version").out.startswith(f"orbit-lite {orbit_lite.__version__} (")
    assert orbit("version", "--json").document["version"] == orbit_lite.__version__


def test_a_verb_loads_what_it_needs_and_no_more() -> None:
    program = "import sys; from orbit_lite.cli.main import main; main(['version']); print(*sys.modules)"
    loaded = run_python("-c", program).stdout.split()
    assert not {"rich", "grpclib", "betterproto", "orbit_lite.rpc", "orbit_lite.node"} & set(loaded)


def test_a_question_that_orchestrators_ask_all_the_time_loads_even_less(node: dict[str, Any]) -> None:
    health = f"from orbit_lite.cli.main import main; main(['health', '-e', {node['url']!r}])"
    program = f"import sys; at_start = set(sys.modules); {health}; print(*set(sys.modules) - at_start)"
    told = run_python("-c", program)
    serving, loaded = told.stdout.splitlines()
    assert serving == "SERVING"
    assert not {"asyncio", "ssl", "orbit_lite.rpc", "orbit_lite.model"} & set(loaded.split())


def test_the_list_of_verbs_says_of_each_what_the_verb_says_of_itself(orbit: Callable[..., Any]) -> None:
    listed = dict(re.findall(r"^  (\w+) +(.+)$", orbit("--help").out.partition("gRPC services:")[2], re.MULTILINE)[:-1])
    assert listed == {verb: cli.commands[verb].get_short_help_str(200) for verb in VERBS}, (
        "give the verb in _GROUPS of orbit_lite/cli/main.py the first sentence of its docstring"
    )
    assert list(listed)[:3] == ["generate", "run", "call"]


@pytest.mark.parametrize("verb", VERBS)
def test_every_verb_explains_itself_and_has_json(orbit: Callable[..., Any], verb: str) -> None:
    told = orbit(verb, "--help")
    assert told.status == 0
    assert told.out.startswith(f"Usage: orbit-lite {verb}")
    command = cli.commands[verb]
    assert len(command.get_short_help_str(200)) < 60
    parts = list(command.commands.values()) if isinstance(command, click.Group) else [command]
    for part in parts:
        names = {name for parameter in part.params for name in parameter.opts}
        assert "--json" in names or verb == "completion"
        asks_a_node = {"--endpoint"} & names
        assert "--timeout" in names or not asks_a_node


def test_a_group_without_a_verb_lists_its_own(orbit: Callable[..., Any]) -> None:
    told = orbit("raft")
    assert (told.status, told.out) == (2, "")
    assert "\n  snapshot " in told.err


def test_without_a_verb_the_verbs_are_listed(orbit: Callable[..., Any]) -> None:
    told = orbit()
    assert told.status == 2
    assert all((f"  {verb} " in told.err) is not cli.commands[verb].hidden for verb in VERBS)
    assert told.out == ""


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["stauts"], "No such command 'stauts'"),
        (["status", "--nope"], "No such option"),
        (["status", "--timeout", "soon"], "'soon' is no duration: write 250ms, 30s or 5m"),
        (["actors", "--limit", "0"], "0 is not in the range"),
        (["actors", "--limit", "few"], "'few' is not a valid whole number"),
        (["invoke", "Echo"], "Missing argument 'KEY'"),
        (["demo", "--nodes", "0"], "0 is not in the range"),
        (["demo", "--opening", "1.234"], "at most two decimals"),
        (["serve", "--config", "x.toml", "--no-config"], "contradict each other"),
    ],
)
def test_wrong_use_is_one_line_a_hint_and_status_2(
    orbit: Callable[..., Any], arguments: list[str], message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYPY_GC_INCREMENT_STEP", "1MB")  # else on PyPy, `serve` replaces the process of the tests
    told = orbit(*arguments)
    assert told.status == 2
    error, hint = told.err.splitlines()
    assert error.startswith("error: ")
    assert message in error
    assert hint.startswith("hint: `orbit-lite")
    assert told.out == ""


def test_a_failure_is_one_line_with_its_code_a_hint_and_status_1(orbit: Callable[..., Any]) -> None:
    told = orbit("status", "--endpoint", "http://127.0.0.1:1", "--timeout", "2s")
    assert told.status == 1
    error, hint = told.err.splitlines()
    assert error.startswith("error: cannot connect")
    assert error.endswith("(ORB-1101)")
    assert "orbit-lite serve" in hint


@pytest.mark.parametrize(
    ("arguments", "status"), [(["status", "-e", "http://127.0.0.1:1"], 1), (["status", "--nope"], 2)]
)
def test_with_json_a_failure_is_json_too(orbit: Callable[..., Any], arguments: list[str], status: int) -> None:
    told = orbit(*arguments, "--json")
    assert told.status == status
    assert told.out == ""
    assert json.loads(told.err)["error"]["message"]


def test_the_endpoint_may_come_from_the_environment(orbit: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ORBIT_ENDPOINT", "http://127.0.0.1:2")
    assert "127.0.0.1:2" in orbit("status").err


@pytest.mark.slow
def test_a_terminal_that_cannot_show_a_character_gets_an_escape(node: dict[str, Any]) -> None:
    for options, expected in (["--json"], '["\\ud83e\\udd8a"]\n'), ([], '[\n  "\\ud83e\\udd8a"\n]\n'):
        words = ["-m", "orbit_lite", "invoke", "-e", node["url"], *options, "Echo", "x", "echo", "🦊"]
        told = run_python(*words, env=os.environ | {"PYTHONIOENCODING": "ascii"})
        assert (told.stdout, told.stderr) == (expected, "")


@needs.signals
def test_ctrl_c_ends_with_130_and_no_traceback(start: Callable[..., Any], node: dict[str, Any]) -> None:
    process = start("health", "--watch", "-e", node["url"])
    assert process.stdout.readline() == "SERVING\n"
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=20)
    assert process.returncode == 130
    assert err.split() == ["interrupted"]


def test_completion_scripts_call_the_program(orbit: Callable[..., Any]) -> None:
    for shell in ("zsh", "fish"):
        assert "_ORBIT_LITE_COMPLETE" in orbit("completion", shell).out


def test_the_shell_gets_completions() -> None:
    asked = {"_ORBIT_LITE_COMPLETE": "zsh_complete", "COMP_WORDS": "orbit-lite sta", "COMP_CWORD": "1"}
    told = run_python("-m", "orbit_lite", env=os.environ | asked)
    assert "status" in told.stdout.split("\n")


def test_the_option_version_prints_what_the_verb_does(capsys) -> None:
    assert [main(["--version"]), main(["version"])] == [0, 0]
    by_option, by_verb = capsys.readouterr().out.splitlines()
    assert by_option == by_verb
    assert by_option.startswith("orbit-lite ")
