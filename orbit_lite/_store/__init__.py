"""Where actors are saved: the journal that joins their changes, the rules of a commit, SQLite and PostgreSQL."""

__all__: list[str] = []
