"""How long to wait for a request whose progress cannot be seen, as behind a proxy that takes its bytes at once."""

from __future__ import annotations

from dataclasses import dataclass

#: Bytes a second of the slowest link on which a request arrives within the first wait: 1 Mbit/s.
SLOW_LINK = 125_000


@dataclass(slots=True)
class Patience:
    """A wait that grows with a request's size, and doubles each time that it was in vain.

    The doubling ends once as many bytes have got through as were given up. If any success ended it, small requests
    between the attempts would keep a large request from ever getting enough time.

    Attributes:
        factor: by how much the wait is multiplied now.
        missing_bytes: the bytes that must get through before `factor` is 1 again.
    """

    factor: int = 1
    missing_bytes: int = 0

    def seconds(self, base: float, size: int) -> float:
        """Return the wait for a request of `size` bytes, given the wait `base` for an empty request."""
        return (base + size / SLOW_LINK) * self.factor

    def note_failure(self, size: int) -> None:
        """Double the wait, because a request of `size` bytes was given up."""
        self.factor *= 2
        self.missing_bytes = max(self.missing_bytes, size)

    def note_success(self, size: int) -> None:
        """Count `size` bytes that have got through."""
        if size < self.missing_bytes:
            self.missing_bytes -= size
        else:
            self.missing_bytes = 0
            self.factor = 1
