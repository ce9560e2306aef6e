"""mypy and pyright accept `in_thread` on a generated base, and find a handler with wrong messages."""

import re
import shutil
import subprocess
import sys

import pytest

SCHEMA = """syntax = "proto3"; package till;
message Line {}
message Total {}
service Till {
  rpc One(Line) returns (Total);
  rpc Down(Line) returns (stream Total);
  rpc Up(stream Line) returns (Total);
  rpc Both(stream Line) returns (stream Total);
}"""
PROGRAM = """
from collections.abc import Generator, Iterable, Iterator
from orbit_lite.rpc import in_thread
from till_proto.till import Line, TillBase, Total

class Till(TillBase):
    @in_thread
    def one(self, line: Line) -> Total: return Total()
    @in_thread
    def down(self, line: Line) -> Iterator[Total]: yield Total()
    @in_thread
    def up(self, line_iterator: Iterator[Line]) -> Total: return Total()
    @in_thread
    def both(self, line_iterator: Iterator[Line]) -> Iterator[Total]: yield Total()

class OtherHints(TillBase):
    @in_thread
    def down(self, line: Line) -> Iterable[Total]: yield Total()
    @in_thread
    def both(self, lines: Iterable[Line]) -> Generator[Total, None, None]: yield Total()

class Wrong(TillBase):
    @in_thread
    def one(self, line: Line) -> Line: return line  # wrong
    @in_thread
    def down(self, line: Total) -> Iterator[Total]: yield line  # wrong
    @in_thread
    def up(self, line_iterator: Iterator[Line]) -> Line: return Line()  # wrong
    @in_thread
    def both(self, line_iterator: Iterator[Line]) -> Iterator[Line]: yield Line()  # wrong
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "checker", [["mypy", "--strict"], ["pyright", "--pythonpath", sys.executable]], ids=["mypy", "pyright"]
)
def test_a_type_checker_finds_the_wrong_handlers_and_no_others(checker, tmp_path):
    pytest.importorskip(checker[0])
    pytest.importorskip("grpc_tools")
    if checker[0] == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    (tmp_path / "till.proto").write_text(SCHEMA, encoding="utf-8")
    (tmp_path / "shop.py").write_text(PROGRAM, encoding="utf-8")
    python = [sys.executable, "-m"]
    subprocess.run(
        [*python, "orbit_lite", "generate", "--unset=none", "-o", "till_proto", "till.proto"], cwd=tmp_path, check=True
    )
    output = subprocess.run([*python, *checker, "shop.py"], cwd=tmp_path, capture_output=True, text=True).stdout
    found = set(map(int, re.findall(r"shop\.py:(\d+):.* error:", output)))
    assert found == {number for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}, output
