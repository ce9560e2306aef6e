"""What a salvage could not read."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Losses:
    """What could not be read from a damaged data folder, and why.

    Attributes:
        general: Descriptions of the losses for which it is unknown which actors they affect.
        actors: For each actor that may be wrong or incomplete, the reason.
        states: The actors whose saved state is damaged. An actor is removed from this set if the log has a later state.
        spaces: The ids of the row spaces (named groups of rows) that have lost rows. The loss is harmless if a later
            log entry deletes the space.
        lacks_records: Actors that are not listed here may be missing or outdated, too.
        lacks_outcomes: Some outcomes of transactions are missing. So replaying the log may accept a commit that the
            cluster has refused.
        lacks_index_keys: Some index keys are missing. So replaying the log may accept a duplicate key in a unique
            index.
        lacks_rows: Some rows are missing. They may have held parts of a large commit that spans several log entries.
    """

    general: list[str] = field(default_factory=list)
    actors: dict[str, str] = field(default_factory=dict)
    states: set[str] = field(default_factory=set)
    spaces: set[bytes] = field(default_factory=set)
    lacks_records: bool = False
    lacks_outcomes: bool = False
    lacks_index_keys: bool = False
    lacks_rows: bool = False
