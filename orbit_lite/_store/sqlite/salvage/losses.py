"""What a salvage could not read."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Losses:
    """Each text says why something is missing.

    Attributes:
        general: those for which the folder cannot name the actors.
        actors: by its text, each actor that may be wrong or incomplete.
        states: the actors whose saved state is damaged. A later state in the log heals that.
        spaces: the ids of the spaces that lack rows. That matters only if an actor still has the space in the end.
        lacks_records: actors may be missing or outdated without being named.
        lacks_outcomes: the results of transactions are incomplete, by which the rules refuse some commits.
        lacks_index_keys: the same for unique keys.
        lacks_rows: some rows are missing, which may be parts of a large commit.
    """

    general: list[str] = field(default_factory=list)
    actors: dict[str, str] = field(default_factory=dict)
    states: set[str] = field(default_factory=set)
    spaces: set[bytes] = field(default_factory=set)
    lacks_records: bool = False
    lacks_outcomes: bool = False
    lacks_index_keys: bool = False
    lacks_rows: bool = False
