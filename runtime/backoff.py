"""Exponential backoff for retries."""


class Backoff:
    """A sequence of retry delays that doubles from `first_s` up to a maximum of `last_s`."""

    def __init__(self, *, first_s: float, last_s: float) -> None:
        self._first_s = first_s
        self._last_s = last_s
        self._next_s = first_s

    def next_delay_s(self) -> float:
        """Return the next delay, and double the one after it."""
        pause_s = self._next_s
        self._next_s = min(self._last_s, 2 * pause_s)
        return pause_s

    def reset(self) -> None:
        self._next_s = self._first_s
