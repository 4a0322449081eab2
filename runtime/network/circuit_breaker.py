"""A circuit breaker for the load balancer: skip a backend for a while after failed connections. Does no I/O."""

from msgspec import Struct

AVOID_S = 5.0
"""How long a backend is first skipped after a failed connection: about the time to detect a lost node."""
MAX_AVOID_S = 60.0


class _BackendFailureState(Struct, frozen=True):
    count: int
    until_s: float


class CircuitBreaker:
    """Tracks the connection failures of one frontend's backends, by key.

    Every failure opens the circuit for a pause. From `threshold` consecutive failures on, each pause is twice as long
    as the one before, up to `MAX_AVOID_S`.
    """

    def __init__(self, threshold: int) -> None:
        self.threshold = threshold
        self._failures: dict[str, _BackendFailureState] = {}

    def drop_all_except(self, keys: set[str]) -> None:
        """Drop the state of all backends but `keys`."""
        self._failures = {key: failures for key, failures in self._failures.items() if key in keys}

    def record_failure(self, key: str, now_s: float) -> None:
        previous = self._failures.get(key)
        count = 1 if previous is None else previous.count + 1
        doublings = min(10, max(0, count - self.threshold))
        pause_s = min(MAX_AVOID_S, AVOID_S * 2**doublings)
        self._failures[key] = _BackendFailureState(count, now_s + pause_s)

    def record_success(self, key: str) -> None:
        self._failures.pop(key, None)

    def is_open(self, key: str, now_s: float) -> bool:
        """Return whether the backend's circuit is open, meaning that it should be skipped for now."""
        failures = self._failures.get(key)
        return failures is not None and now_s < failures.until_s

    def list_failing_backends(self, now_s: float) -> list[str]:
        """Return the currently skipped backends that have failed at least `threshold` times in a row."""
        return [k for k, f in self._failures.items() if f.count >= self.threshold and now_s < f.until_s]
