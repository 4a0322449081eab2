"""Backoff and delay timers that decide when the next operation on a task's container may start.

Times may come from any monotonic clock.
"""

from runtime.backoff import Backoff

RETRY_FIRST_S = 0.1
"""The pause after the first failed operation. It doubles with each further failure, up to `RETRY_LAST_S`."""
RETRY_LAST_S = 60.0


class TaskDelays:
    """The retry, restart and drain timers of one task. `until_s` is when the next operation may start."""

    def __init__(self) -> None:
        self.until_s = 0.0
        self._backoff = Backoff(first_s=RETRY_FIRST_S, last_s=RETRY_LAST_S)
        self._restart_at_s = 0.0
        self._drains_until_s: float | None = None

    def has_delay_elapsed(self, now_s: float) -> bool:
        return now_s >= self.until_s

    def delay_retry(self, now_s: float) -> float:
        """Back off after a failed operation, and return the time at which the backoff ends."""
        self.until_s = now_s + self._backoff.next_delay_s()
        return self.until_s

    def delay_restart(self, until_s: float) -> float:
        """Delay operations until the next restart at `until_s`, and return that time."""
        self.until_s = self._restart_at_s = until_s
        return until_s

    def cancel_retry_backoff(self) -> None:
        """End the retry backoff, because the failure's cause is gone. A delay before a restart stays in effect."""
        self.until_s = min(self.until_s, self._restart_at_s)
        self._backoff.reset()

    def get_or_start_drain_end_s(self, now_s: float, drain_s: float) -> float:
        """Return the time at which the drain ends. The first call starts the drain."""
        if self._drains_until_s is None:
            self._drains_until_s = now_s + drain_s
        return self._drains_until_s
