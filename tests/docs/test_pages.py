"""What README.md and docs/ show works: each page is followed from top to bottom, as a reader would follow it.

The word behind a block's fence says what it is:

    python          a program; functions named test_… are called, too
    python shop.py  a module, saved under this name for what follows on the page
    console         commands behind "$ ", and what they print: numbers may differ, … stands for anything
    console Hello   the same, and the reader types "Hello" where the output has it
    sh              commands only, one a line; each must succeed
    toml            settings, which `orbit-lite config` must accept
    json            data, which must parse
    yaml            a configuration of Prometheus, or probes of Kubernetes
    rust            a program for Orbit-RS, which no test builds
    text output     what the program above prints, exactly; … stands for anything within a line
    text            nothing to run: output, a picture

With a name, as in `toml node.toml`, a block is saved. Readers do not see the name: say it in the text, too.
`orbit-lite serve`, and what ends with &, goes on until the end of the page, or until the same command is shown again
with ^C below it, or until `kill %N; wait %N`. Comments say what happens between the blocks:

    <!-- a cluster runs -->     three nodes, node-1 at 10.0.0.1 and so on, with the bank of the demo, where
                                alice has 1000
    <!-- etcd runs -->          at localhost:2379; without the program, the rest of the page is skipped
    <!-- PostgreSQL runs -->    at postgresql://orbit@db/shop
    <!-- node-3 is lost -->     its process is killed
    <!-- node-3 is back -->     it starts again, after a command has stopped it
    <!-- a lone node has lost its log -->               it is stopped, and shop.orbit has alice's account
    <!-- hello_proto is generated -->                   as on the page of the first service
    <!-- the first Raft member is written -->           the files and certificates of raft/first-member.md
    <!-- notes_proto is generated -->                   in a copy of docs/examples/notes
    <!-- the programs below are one coroutine -->       they share their names and an event loop, and may `await`

`reader.py` is the reader, and has stand-ins for a few programs, such as pip. The programs of docs/network and
docs/raft run on the network wheel.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from orbit_lite.cli.main import cli
from tests import needs
from tests.docs.pages import _BLOCK, DESCRIPTOR_SETS, PAGES, ROOT, follow

MARKS = {
    "django-tasks.md": [pytest.mark.repeated(by="oldest"), needs.django_tasks],
    "plugin.md": [pytest.mark.pypy, needs.unix_sockets],
}


def with_markers(pages: list[Path]) -> Iterator[Any]:
    """Put README into the gate. The other pages would exceed its time."""
    for page in pages:
        if page.name in MARKS:
            yield pytest.param(page, marks=MARKS[page.name])
        elif page == ROOT / "README.md":
            yield pytest.param(page, marks=pytest.mark.gate)
        else:
            yield page


@pytest.mark.slow
@pytest.mark.timeout(600)  # some start many processes
@pytest.mark.parametrize("page", list(with_markers(PAGES)), ids=lambda page: str(page.relative_to(ROOT)))
@needs.shell
def test_a_page_can_be_followed(page: Path, reader: Any, request: pytest.FixtureRequest) -> None:
    follow(page, reader, request)


def test_a_page_imports_its_own_file_although_another_test_has_used_the_name(reader, monkeypatch):
    monkeypatch.setitem(sys.modules, "auction", json)
    reader.save("auction.py", "PRICE = 10")
    reader.save("bid.py", "import auction; print('price:', auction.PRICE)")
    reader.run("the page", "python bid.py", "price: 10")


@pytest.mark.parametrize("name", DESCRIPTOR_SETS)
def test_a_descriptor_set_has_the_schema_of_its_page(name, tmp_path):
    protoc = pytest.importorskip("grpc_tools.protoc")
    blocks = _BLOCK.findall((ROOT / "docs/grpc" / name).read_text(encoding="utf-8"))
    [(file, schema)] = [(file, code) for language, file, code in blocks if language == "proto"]
    (tmp_path / file).write_text(schema, encoding="utf-8")
    compiled = tmp_path / DESCRIPTOR_SETS[name].name
    assert protoc.main(["protoc", f"-I{tmp_path}", f"-o{compiled}", file]) == 0
    assert compiled.read_bytes() == DESCRIPTOR_SETS[name].read_bytes(), f"copy {compiled} to {DESCRIPTOR_SETS[name]}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_no_block_is_hidden_from_the_reader(page: Path) -> None:
    text = _BLOCK.sub("", page.read_text(encoding="utf-8").partition("<!-- scripts/")[0])
    assert "```" not in text, "begin the fences of a block at the left margin"
    assert not re.search(r"(?<=\n\n) {4,}\S", text), "put code between ``` and ```"


def test_the_examples_for_grpc_and_raft_fit_100_columns():
    folders = [ROOT / "docs" / name for name in ("grpc", "raft", "network", "examples/notes")]
    examples = [file.read_text(encoding="utf-8") for file in folders[-1].glob("*.py")]
    for page in PAGES:
        if page.parent in folders:
            blocks = _BLOCK.findall(page.read_text(encoding="utf-8"))
            examples += [code for _, name, code in blocks if name != "output"]
    assert examples
    assert [line for code in examples for line in code.splitlines() if len(line) > 100] == []


def test_the_first_page_of_the_manual_links_to_all_others():
    first = ROOT / "docs/README.md"
    linked = {first.parent / name for name in re.findall(r"\]\(([^)#]+)", first.read_text(encoding="utf-8"))}
    assert set(PAGES[1:]) - linked == {first}, "link each page in docs/README.md"


def test_files_and_folders_that_the_pages_name_exist():
    text = "\n".join(page.read_text(encoding="utf-8") for page in PAGES)
    named = re.findall(r"`(?:\./)?((?:orbit_lite|tests|scripts|schema|docs)/[a-z0-9_./-]*)[` ]", text)
    assert named
    assert {path for path in named if not (ROOT / path).exists()} == set(), "correct these paths in the pages"


@pytest.mark.parametrize(
    ("page", "file"),
    [
        ("docs/app/transactions.md", "orbit_lite/cli/demo/bank.py"),
        ("docs/grpc/generate.md", "docs/examples/notes/notes.proto"),
        ("docs/grpc/calls.md", "docs/examples/notes/server.py"),
    ],
)
def test_a_page_shows_a_file_as_it_is(page: str, file: str) -> None:
    blocks = _BLOCK.findall((ROOT / page).read_text(encoding="utf-8"))
    assert [code for _, name, code in blocks if name == Path(file).name] == [
        (ROOT / file).read_text(encoding="utf-8")
    ], f"copy {file} into its block on {page}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_in_the_text_exist(page: Path) -> None:
    for command in re.findall(r"`orbit-lite ([^`]+)`", page.read_text(encoding="utf-8")):
        verb: click.Command = cli
        for word in command.split():
            if word == "--help":
                continue
            if word.startswith("-"):
                assert any(word in option.opts for option in verb.params), f"{command}: no option {word}"
            elif isinstance(verb, click.Group) and word.islower():
                assert word in verb.commands, f"{command}: no verb {word}"
                verb = verb.commands[word]


@pytest.mark.parametrize("page", [*PAGES, ROOT / "orbit_lite/README.md"], ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_and_headings_that_exist(page: Path) -> None:
    for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", page.read_text(encoding="utf-8")):
        name, _, anchor = link.partition("#")
        assert leads_somewhere(page.parent / name if name else page, anchor), link


def leads_somewhere(target: Path, anchor: str) -> bool:
    """Return whether the file exists, and has a heading with this anchor unless the anchor is empty."""
    if not anchor or not target.exists():
        return target.exists()
    headings = re.findall(r"^#+ (.+)$", _BLOCK.sub("", target.read_text(encoding="utf-8")), re.MULTILINE)
    return anchor in [re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings]
