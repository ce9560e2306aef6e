"""What a salvage could not read."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Losses:
    """What a salvage could not read, and why.

    Attributes:
        general: Descriptions of the losses for which the folder cannot name the actors.
        actors: For each actor that may be wrong or incomplete, the reason.
        states: The actors whose saved state is damaged. A later state in the log heals that.
        spaces: The ids of the spaces that lack rows. That matters only if an actor still has the space in the end.
        lacks_records: Actors may be missing or outdated without being named.
        lacks_outcomes: Some results of transactions are missing. The rules need them to refuse some commits.
        lacks_index_keys: Some index keys are missing. The rules need them to refuse a duplicate unique key.
        lacks_rows: Some rows are missing, which may be parts of a large commit.
    """

    general: list[str] = field(default_factory=list)
    actors: dict[str, str] = field(default_factory=dict)
    states: set[str] = field(default_factory=set)
    spaces: set[bytes] = field(default_factory=set)
    lacks_records: bool = False
    lacks_outcomes: bool = False
    lacks_index_keys: bool = False
    lacks_rows: bool = False
