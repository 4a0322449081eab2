"""Derive a container's health from the results of one check, as Docker and load balancers do. Does no I/O.

As in the Dockerfile reference (HEALTHCHECK), one pass makes a container healthy, and `unhealthy_threshold` consecutive
failures make it unhealthy. Failures within `start_period_s` of the start do not count, unless a probe has already
passed. As in AWS's "Health checks for target groups", a new container needs one pass, and an unhealthy container needs
`healthy_threshold` passes.
"""

from consensus.model.task import Health
from runtime.health.probe_plan import ProbeRules

FIRST_PROBE_S = 1.0
"""The time from the start to the first probe, or the interval if that is shorter. Docker waits a whole interval, which
delays containers that are ready sooner."""
START_INTERVAL_S = 5.0
"""The interval of probes during the start period until the first pass, as Docker's default `start-interval`."""


class HealthTracker:
    """The health of one run of a container according to one check."""

    def __init__(self, rules: ProbeRules, *, started_at_s: float, health: Health = Health.STARTING) -> None:
        self._rules = rules
        self._started_at_s = started_at_s
        # With `awaits_first_pass`, a container can only be unhealthy if it has passed before.
        self._passed = health.serves or (rules.awaits_first_pass and health is Health.UNHEALTHY)
        self._passes = 0
        self.health = health
        self.consecutive_failures = 0
        self._probed = False

    def record_probe_result(self, *, passed: bool, now_s: float) -> Health:
        """Apply a probe's result and return the new health. `now_s` must be on the same clock as `started_at_s`."""
        self._probed = True
        if passed:
            self.consecutive_failures, self._passed = 0, True
            self._passes += 1
            if self.health is not Health.UNHEALTHY or self._passes >= self._rules.healthy_threshold:
                self.health = Health.HEALTHY
        elif self._passed or not self._is_in_start_period(now_s):
            self.consecutive_failures += 1
            self._passes = 0
            if self.consecutive_failures >= self._rules.unhealthy_threshold:
                is_awaited = self._rules.awaits_first_pass and not self._passed
                self.health = Health.UNREADY if is_awaited else Health.UNHEALTHY
            elif self.health is Health.HEALTHY:
                self.health = Health.DEGRADED
        return self.health

    def pause_s(self, now_s: float) -> float:
        """Return the delay in seconds before the next probe."""
        interval_s = self._rules.interval_s
        if not self._probed:
            return min(interval_s, FIRST_PROBE_S)
        if not self._passed and self._is_in_start_period(now_s):
            return min(interval_s, START_INTERVAL_S)
        return interval_s

    def _is_in_start_period(self, now_s: float) -> bool:
        return now_s - self._started_at_s < self._rules.start_period_s
