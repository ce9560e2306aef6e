"""Decides whether a node may open its data folder. The check writes nothing, so a refused folder stays as it is.

**A lone node serves all that it has acknowledged, or does not start.** Its log checks itself. This module compares the
log with the records and with the node's name, and reads all records, because no other member has a copy of them.

    the log is                  the records are                         a lone node
    gone or empty               there, or the node was a member         refuses
    intact                      of a later moment, or of another log    refuses
    intact, and has all         gone, older or damaged                  makes them again from the log
    intact, but was compacted   gone, damaged, or older than the log    refuses

A member of a larger cluster gets what it lacks from the others. No check can detect that a whole folder is an old copy.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from orbit_lite._base.system.shell import shell_word
from orbit_lite.actors.store.data_dir import CLUSTER_FILE, kept_name, raft_directory
from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.actors.store.sqlite.checking import check_records
from orbit_lite.actors.store.sqlite.opening import FILE
from orbit_lite.raft import StoreCorrupt
from orbit_lite.raft.machines import large_machines_in
from orbit_lite.storage.database import MARK, STATES, exists
from orbit_lite.storage.files import as_store_failure
from orbit_lite.storage.inspection import reading
from orbit_lite.storage.mark import Mark
from orbit_lite.storage.refounding import latest_configuration


def had_log(data_dir: Path) -> bool:
    """Return whether the files in a data folder show that its node once had a Raft log.

    Raises ConfigurationError if the file with the node's identity is damaged or has a newer format, and IoError if that
    file cannot be read.
    """
    return _was_member(data_dir) or (data_dir / CLUSTER_FILE).exists() or any((data_dir / ACTORS).glob(f"{FILE}*"))


def check_data_dir(data_dir: Path, *, is_joining: bool) -> str:
    """Check that a node's data folder still has all the data whose saving the node has acknowledged.

    Args:
        is_joining: Whether the node will join a running cluster. A missing or empty log is then no error, because the
            node can get the state from that cluster.

    Returns:
        Normally an empty string. If the file of the actors' records is damaged, but can be rebuilt from the log, a
            description of the damage.

    Raises:
        StoreCorrupt: Acknowledged data is missing.
        StoreLocked: Another process uses the folder.
        StoreFailed: The folder cannot be read.
        ConfigurationError: The folder has a newer format.
    """
    log = raft_directory(data_dir)
    with as_store_failure(data_dir):
        if not exists(log):
            if not is_joining and had_log(data_dir):
                remedy = "put the log back if you have it, or --join a running member of its cluster"
                raise _refusal(data_dir, f"its log {log} is gone", remedy)
            return ""
    with reading(log) as (stored, snapshot):
        configuration = latest_configuration(stored.snapshot, stored.entries)
        if configuration is None:
            if not is_joining and (_was_member(data_dir) or check_records(data_dir / ACTORS).index):
                raise _refusal(data_dir, f"its log {log} is empty", "put the right log back if you have it")
            return ""
        if len(configuration.members) > 1 or (log / STATES).exists():
            return ""
        last = 0
        needed = 0
        if stored.snapshot is not None:
            last = stored.snapshot.index
            needed = large_machines_in(snapshot, stored.snapshot.size).get(ACTORS, 0)
        if stored.entries:
            last = stored.entries[-1].index
        records = check_records(data_dir / ACTORS)
        with closing(Mark(log / MARK, is_writable=False)) as mark:
            store_id = (mark.store_id or b"").hex()

    file = data_dir / ACTORS / FILE
    if records.index and records.owner != store_id:
        raise _refusal(data_dir, f"{file} belongs to another log than {log}", "move away the one that is wrong")
    if records.index > last:
        problem = f"{file} holds entry {records.index}, and the log ends at {last}"
        raise _refusal(data_dir, problem, "put the newer log back if you have it")
    if needed and records.problem:
        raise _refusal(data_dir, f"{file} is damaged: {records.problem}", "restore a backup if you have one")
    if records.index < needed:
        state = f"ends with entry {records.index}" if file.exists() else "is gone"
        problem = f"{file} {state}, so the node has lost entries up to {needed}"
        raise _refusal(data_dir, problem, "put the right file back if you have it, or restore a backup")
    return records.problem


def _was_member(data_dir: Path) -> bool:
    kept = kept_name(data_dir)
    return kept is not None and kept.is_member


def _refusal(data_dir: Path, problem: str, remedy: str) -> StoreCorrupt:
    return StoreCorrupt(
        f"{data_dir} is not whole: {problem}. Nothing was changed; {remedy}. Otherwise "
        f"`orbit-lite actors export FILE --data-dir {shell_word(data_dir)}` saves what is intact, "
        "to import it into a new folder"
    )
