"""An archive gives exactly the entries up to a moment, or refuses."""

from __future__ import annotations

import json
import stat
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import LiteCommand, LogEntry
from orbit_lite.node.backup.archive import Archive, ArchiveWriter, Batch, NotKept
from orbit_lite.raft import StoreCorrupt
from orbit_lite.storage.rows import _dump_entries
from tests import needs

pytestmark = [pytest.mark.pypy, pytest.mark.quick]


def begun(folder):
    """Return an archive with a base through entry 10, at time 1000."""
    ArchiveWriter.create(folder, "bank/1")
    writer = ArchiveWriter(folder)
    writer.append(Batch(10, 0, 1, 0, 1000, 1000), b"")
    add_base(writer, 10, 1000)
    return writer


def add_base(writer, through, taken_ms):
    writer.draft.touch()
    return writer.add_base(through, taken_ms)


def poll(writer, now_ms, *times, after=None, **options):
    after = writer.tip.last if after is None else after
    entries = [LogEntry(1, index, LiteCommand("data", "", 0, b"x"), at) for index, at in enumerate(times, after + 1)]
    writer.append(Batch(after + len(times), len(times), 1, 0, now_ms, now_ms), _dump_entries(entries), **options)


def filled(folder):
    """Return an archive in which entry N has the time 100 N, up to entry 70, in three segments."""
    writer = begun(folder)
    for second in range(2, 8):
        poll(writer, second * 1000, *range(second * 1000 - 900, second * 1000 + 1, 100), begins_segment=second % 2 == 0)
    return writer


def indices(folder, until_ms, base=0):
    archive = Archive(folder)
    return [entry.index for entry in archive.entries(archive.bases()[base], until_ms, lambda _: None)]


def ranges(folder):
    archive = Archive(folder)
    return archive.ranges(archive.bases(), with_entries=True)


def test_a_moment_has_the_entries_up_to_it(tmp_path):
    filled(tmp_path)
    for until_ms in (1000, 1099, 1100, 2000, 4321, 7000):
        assert indices(tmp_path, until_ms) == list(range(11, until_ms // 100 + 1))
    assert indices(tmp_path, None) == list(range(11, 71))
    assert ranges(tmp_path) == [(1000, 7000)]
    with pytest.raises(NotKept):
        indices(tmp_path, 7001)


@needs.posix_files
def test_only_the_owner_can_read_the_archive(tmp_path):
    filled(tmp_path)
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.glob("[ac]*")} == {0o600}


@pytest.mark.parametrize("wrong", [0, 10**12])
def test_a_leader_with_a_wrong_clock_moves_an_entry_by_one_poll_at_most(tmp_path, wrong):
    writer = begun(tmp_path)
    poll(writer, 2000, 1500)
    poll(writer, 3000, wrong)
    poll(writer, 4000, 3500)
    assert [indices(tmp_path, at) for at in (2000, 3000, 3500)] == [[11], [11, 12], [11, 12, 13]]


def test_a_gap_is_never_crossed_and_the_next_base_ends_it(tmp_path):
    writer = filled(tmp_path)
    poll(writer, 20_000, after=200)
    poll(writer, 21_000, 20_500, 20_900)
    for until_ms in (7001, 21_000, None):
        with pytest.raises(NotKept):
            indices(tmp_path, until_ms)
    assert ranges(tmp_path) == [(1000, 7000)]
    add_base(writer, 201, 20_600)
    assert ranges(tmp_path) == [(1000, 7000), (20_600, 21_000)]
    assert indices(tmp_path, None, base=1) == [202]


@settings(max_examples=40, deadline=None)
@given(st.integers(0, 2), st.sampled_from(["flip", "cut", "delete", "hole"]), st.floats(0, 1, exclude_max=True))
def test_damage_never_gives_a_wrong_moment(number, kind, where):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        _, path = filled(folder).segments()[number]
        data = bytearray(path.read_bytes())
        at = int(where * len(data))
        if kind == "flip":
            data[at] ^= 1
        else:
            del data[at : at + 7 if kind == "hole" else None]
        path.write_bytes(data)
        if kind == "delete":
            path.unlink()
        kept = ranges(folder)
        for until_ms in range(1000, 7001, 250):
            try:
                found = indices(folder, until_ms)
            except NotKept:
                assert not any(since <= until_ms <= until for since, until in kept)
            else:
                assert found == list(range(11, until_ms // 100 + 1))
        with pytest.raises(NotKept, match=f"{path.name}|entries .* are missing"):
            indices(folder, None)


def damage(folder):
    (archive := Archive(folder)).check_sizes()
    archive.ranges(archive.bases(), with_entries=True)
    return [*archive.damage], [*archive.doubts]


def test_a_copy_that_lacks_a_file_or_whole_batches_is_damaged(tmp_path):
    writer = filled(tmp_path)
    first, middle, last = (path for _, path in writer.segments())
    size = last.stat().st_size
    poll(writer, 8000, 7500)
    assert damage(tmp_path) == ([], [])
    last.write_bytes(last.read_bytes()[:size])
    middle.unlink()
    first.write_bytes(b"")
    assert damage(tmp_path) == ([f"{first} is cut short", f"{middle} is missing", f"{last} is cut short"], [])


def test_a_killed_write_is_no_damage_and_a_doubt_where_no_sizes_were_saved(tmp_path):
    _, last = filled(tmp_path).segments()[-1]
    last.write_bytes(last.read_bytes() + last.read_bytes()[:20])
    assert damage(tmp_path) == ([], [])
    manifest = json.loads((tmp_path / "archive.json").read_text(encoding="utf-8"))
    del manifest["sizes"]
    (tmp_path / "archive.json").write_text(json.dumps(manifest), encoding="utf-8")
    assert "its backup was killed, or it is cut short" in damage(tmp_path)[1][0]
    assert indices(tmp_path, None) == list(range(11, 71))


@pytest.mark.parametrize("end", [b"", b"\0" * 300])
@pytest.mark.parametrize("lost", [1, 400, 450, 900])
def test_a_writer_drops_a_torn_end_and_goes_on(tmp_path, lost, end):
    _, path = filled(tmp_path).segments()[-1]
    path.write_bytes(path.read_bytes()[:-lost] + end)
    (tmp_path / "base.new.0a1b2c3d.new").touch()
    writer = ArchiveWriter(tmp_path)
    assert writer.tip.last in (50, 60)
    poll(writer, 8000, *range(writer.tip.last * 100 + 100, 8001, 100))
    assert indices(tmp_path, None) == list(range(11, 81))
    assert not list(tmp_path.glob("*.new"))


def test_pruning_keeps_what_the_moments_since_need(tmp_path):
    writer = filled(tmp_path)
    middle = add_base(writer, 35, 3600)
    add_base(writer, 55, 5600)
    writer.prune(3599, lambda _: True)
    assert ranges(tmp_path) == [(1000, 7000)]
    writer.prune(6000, lambda base: base == middle)  # a damaged base replaces no older one
    assert ranges(tmp_path) == [(3600, 7000)]
    assert len(writer.segments()) == 2
    assert damage(tmp_path) == ([], [])
    assert indices(tmp_path, 4000) == [36, 37, 38, 39, 40]


def test_the_segments_of_another_cluster_count_as_damage(tmp_path):
    filled(tmp_path)
    ArchiveWriter.create(tmp_path, "bank/2")
    with pytest.raises(NotKept, match="is damaged"):
        indices(tmp_path, 1500)


def test_a_newer_format_is_no_damage(tmp_path):
    filled(tmp_path)
    (tmp_path / "archive.json").write_text(json.dumps({"format": 2}), encoding="utf-8")
    with pytest.raises(ConfigurationError, match="too old"):
        ArchiveWriter(tmp_path)
    (tmp_path / "archive.json").write_text("{")
    with pytest.raises(StoreCorrupt):
        ArchiveWriter(tmp_path)


def test_a_damaged_manifest_costs_no_segment(tmp_path):
    segments = filled(tmp_path).segments()
    manifest = tmp_path / "archive.json"
    manifest.write_text(manifest.read_text(encoding="utf-8").replace("bank", "bonk"), encoding="utf-8")
    with pytest.raises(StoreCorrupt):
        ArchiveWriter(tmp_path)
    assert all(path.exists() for _, path in segments)


@pytest.mark.parametrize("harm", [Path.unlink, lambda path: path.write_bytes(b"")])
def test_a_backup_that_goes_on_remembers_damage_until_it_expires(tmp_path, harm):
    def damage():
        (archive := Archive(tmp_path)).check_sizes()
        return len(archive.damage)

    writer = filled(tmp_path)
    harm(writer.segments()[1][1])
    poll(writer, 8000, 7500)
    writer = ArchiveWriter(tmp_path)
    assert damage() == 1
    add_base(writer, 71, 8000)
    writer.prune(9000, lambda _: True)
    assert damage() == 0


def test_nothing_is_appended_to_a_segment_that_was_cut(tmp_path):
    writer = filled(tmp_path)
    writer.segments()[-1][1].write_bytes(b"")
    with pytest.raises(OSError, match="was cut short"):
        poll(writer, 8000, 7500)
