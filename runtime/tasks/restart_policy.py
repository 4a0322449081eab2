"""Applies the restart policy: decides whether and when an exited container is restarted."""

from collections import deque

from consensus.model.restart_policy import RestartPolicy
from runtime.backoff import Backoff

STEADY_AFTER_S = 10.0
"""A run of at least this length resets the restart backoff, as in Docker."""


class RestartTracker:
    """The restart counter and backoff of one task. Times may come from any monotonic clock."""

    def __init__(self, policy: RestartPolicy) -> None:
        self._policy = policy
        self._backoff = Backoff(first_s=policy.backoff_s, last_s=policy.max_backoff_s)
        self._recent_s: deque[float] = deque()

    def policy_allows_restarts(self) -> bool:
        """Whether the policy allows any restart."""
        return self._policy.policy != "no"

    def explain_no_restart(self, *, failed: bool, restart_count: int, now_s: float) -> str | None:
        """Return None if the container should be restarted after this exit, and otherwise a message for the user.

        The message is "" if the policy itself rules out a restart.
        """
        policy = self._policy
        if policy.policy == "no" or (policy.policy == "on-failure" and not failed):
            return ""
        if policy.max_attempts is None:
            return None
        window_s = policy.window_s
        if window_s is None:
            used = restart_count
        else:
            while self._recent_s and self._recent_s[0] <= now_s - window_s:
                self._recent_s.popleft()
            used = len(self._recent_s)
        if used < policy.max_attempts:
            return None
        within = "" if window_s is None else f" within {window_s:g} s"
        return f"given up after {used} restarts{within}"

    def pause_s(self, *, ran_s: float, now_s: float) -> float:
        """Count a restart, and return the delay before it in seconds.

        `ran_s` is how long the container ran, or 0 if it was stopped for being unhealthy.
        """
        if ran_s >= STEADY_AFTER_S:
            self._backoff.reset()
        if self._policy.window_s is not None:
            self._recent_s.append(now_s)
        return self._backoff.next_delay_s()
