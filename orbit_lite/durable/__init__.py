"""Everything about saving an actor: its turns, its state and rows, and the stores that commit them."""

__all__: list[str] = []
