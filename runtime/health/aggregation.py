"""Combine a container's startup, health and readiness checks into a single health verdict. Does no I/O.

Sources: Kubernetes, "Configure Liveness, Readiness and Startup Probes", and "Container Lifecycle Hooks".
"""

import re
from collections import deque
from collections.abc import Iterable
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.container_findings import FindingKind, Findings, TaskFinding
from consensus.model.task import Health, TaskStatus
from runtime.container_access import HealthProbeRecord, HealthReport
from runtime.health.probe_plan import ContainerChecks, ProbePlan
from runtime.health.tracker import FIRST_PROBE_S, HealthTracker

HISTORY_LENGTH = 50
CheckName = Literal["startup_check", "health_check", "readiness_check"]
POST_START = "post_start"


class HealthVerdict(Struct, frozen=True):
    """A container's health, combined from the results of all its checks.

    `unhealthy` calls for a restart, whereas `unready` only withholds requests. `message` comes from the deciding check,
    and begins with that check's name unless the container has only a health check. `findings` names the check that has
    not passed yet. After a daemon restart, this lets the checks that had already passed be skipped.
    """

    health: Health
    message: str = ""
    findings: Findings = ()

    @property
    def unpassed_check_name(self) -> str:
        """The name of the check that has not passed; "" if none is known."""
        return next((each.check for each in self.findings if each.kind is FindingKind.PENDING_CHECK), "")

    @property
    def awaits_post_start(self) -> bool:
        """Whether the `post_start` action is still running or has failed."""
        return self.unpassed_check_name == POST_START

    @property
    def awaits_startup(self) -> bool:
        """Whether the startup check may not have passed yet."""
        return (
            self.unpassed_check_name in ("startup_check", POST_START)
            if self.unpassed_check_name
            else self.health is Health.STARTING
        )


def make_check_verdict(health: Health, check: str, message: str) -> HealthVerdict:
    """Return a verdict that names `check` as the cause of `health`."""
    return HealthVerdict(health, message, (TaskFinding(FindingKind.PENDING_CHECK, check=check),))


def make_initial_verdict(checks: ContainerChecks | None) -> HealthVerdict:
    """Return the initial verdict for a container that has just started. Without checks, it is healthy at once."""
    if checks is None or checks.post_start is None:
        return HealthVerdict(Health.HEALTHY if checks is None else Health.STARTING)
    return make_check_verdict(Health.STARTING, POST_START, f"{POST_START} is running")


def make_verdict_after_pause(checks: ContainerChecks | None) -> HealthVerdict:
    """Return the verdict for a container that was unpaused. Its checks must pass again, but `post_start` runs once."""
    has_check = checks is not None and any((checks.startup, checks.health, checks.readiness))
    return HealthVerdict(Health.STARTING if has_check else Health.HEALTHY)


def restore_verdict_from_status(status: TaskStatus) -> HealthVerdict:
    """Recover the checks' verdict from a running task's stored status.

    The status message is kept only if it is about a check, since it can also be about something else.
    """
    finding = status.find(FindingKind.PENDING_CHECK)
    return HealthVerdict(status.health) if finding is None else HealthVerdict(status.health, status.message, (finding,))


def _keep_last_output_line(message: str) -> str:
    """Keep only the last line of a check command's output, because verdicts are shown in tables and progress lines.

    curl, for example, prints a progress meter before its error. The history has the whole output.
    """
    return _EARLIER_LINES.sub(r"\1", message)


class HealthAggregator:
    """The state of all health checks during one run of a container.

    The caller runs the checks listed in `due`, and records their results here.

    Args:
        since: the container's last known health. Checks that had already passed by then are not repeated.
        now_s: the current time, on the same clock as all later calls.
        history: the health records of earlier runs.
    """

    def __init__(
        self, checks: ContainerChecks, *, since: HealthVerdict, now_s: float, history: Iterable[HealthProbeRecord] = ()
    ) -> None:
        self.verdict = since
        self.history: deque[HealthProbeRecord] = deque(history, maxlen=HISTORY_LENGTH)
        self._checks = checks
        self._is_named = any((checks.post_start, checks.startup, checks.readiness))
        self.awaits_post_start = checks.post_start is not None and since.awaits_post_start
        self._awaits_startup = checks.startup is not None and since.awaits_startup
        self._trackers: dict[CheckName, HealthTracker] = {}
        # Each check's consecutive failures, including those that do not count because the container is still starting.
        self._failures: dict[CheckName, int] = {}
        self._messages: dict[CheckName, str] = {}
        self._report_credit, self._credited_at_s = _MAX_REPORT_CREDIT, now_s
        self._has_waited = False
        self._started_at_s = now_s
        self._startup_failed = self._awaits_startup and since.health is Health.UNHEALTHY
        own = (
            Health.HEALTHY
            if since.health is Health.UNREADY and since.unpassed_check_name != "health_check"
            else since.health
        )
        # Nothing is known about the readiness of an unhealthy container.
        ready = {Health.UNREADY: Health.UNHEALTHY, Health.UNHEALTHY: Health.STARTING}.get(since.health, since.health)
        self._add_tracker("startup_check", _with_min_start_period(checks.startup, float("inf")), Health.STARTING, now_s)
        self._add_tracker("health_check", checks.health, own, now_s)
        self._add_tracker("readiness_check", _with_min_start_period(checks.readiness, READY_WITHIN_S), ready, now_s)
        self._culprit = self._combine_health()[1]

    def _add_tracker(self, name: CheckName, plan: ProbePlan | None, health: Health, now_s: float) -> None:
        if plan is not None:
            self._trackers[name] = HealthTracker(plan.rules, started_at_s=now_s, health=health)

    @property
    def due(self) -> tuple[CheckName, ...]:
        """The checks that should be running now. They change when the startup check passes."""
        if self.awaits_post_start:
            return ()
        if self._awaits_startup:
            return ("startup_check",)
        return tuple(name for name in self._trackers if name != "startup_check")

    def get_probe_plan(self, name: CheckName) -> ProbePlan:
        checks = self._checks
        plan = {"startup_check": checks.startup, "health_check": checks.health}.get(name, checks.readiness)
        assert plan is not None
        return plan

    def pause_s(self, name: CheckName, now_s: float) -> float:
        """Return the delay before the next probe of the check `name`.

        Once the preceding check has passed, the first probe follows at once. The delays of startup and readiness checks
        then start short and double, so that containers get traffic soon after they are ready.
        """
        failures = self._failures.get(name)
        if failures is None and self._has_waited:
            return 0.0
        pause_s = self._trackers[name].pause_s(now_s)
        if failures and name != "health_check" and self._trackers[name].health is Health.STARTING:
            return min(pause_s, FIRST_PROBE_S * 2.0 ** min(failures - 1, 10))
        return pause_s

    def record_post_start(self, problem: str, now_s: float) -> HealthVerdict:
        """Apply the result of `post_start`; `problem` is "" if it has succeeded."""
        if problem:
            return self._record_verdict(
                make_check_verdict(Health.UNHEALTHY, POST_START, f"{POST_START}: {problem}"), now_s
            )
        self.awaits_post_start, self._has_waited = False, True
        return self._record_verdict(HealthVerdict(Health.STARTING if self.due else Health.HEALTHY), now_s)

    def record_probe_result(self, name: CheckName, problem: str, now_s: float) -> HealthVerdict:
        """Apply the result of a probe, and return the new verdict. `problem` is "" if the probe has passed."""
        passed = not problem
        self._trackers[name].record_probe_result(passed=passed, now_s=now_s)
        self._failures[name] = 0 if passed else self._failures.get(name, 0) + 1
        if name == "startup_check" and passed:
            self._awaits_startup, self._has_waited = False, True
        self._startup_failed = self._awaits_startup and self._has_startup_timed_out(now_s)
        message = f"{name}: {problem}" if problem and self._is_named else problem
        previous, self._messages[name] = self._messages.get(name), _keep_last_output_line(message)
        health, culprit = self._combine_health()
        reason = "" if culprit is None else self._messages.get(culprit, "")
        if reason and health in (Health.STARTING, Health.UNREADY) and not self._is_named:
            # A bare "exit code 1" would read as a crash of the container.
            reason = f"its health check has not passed yet: {reason}"
        verdict = self.verdict
        is_new_failure = culprit == name and not passed and reason != verdict.message
        if (
            health is not verdict.health
            or culprit != self._culprit
            or (is_new_failure and self._spend_report_credit(now_s, is_repeated=previous == self._messages[name]))
        ):
            self._culprit = culprit
            verdict = make_check_verdict(health, culprit, reason) if culprit and reason else HealthVerdict(health)
        return self._record_verdict(verdict, now_s, message)

    def _combine_health(self) -> tuple[Health, CheckName | None]:
        """Return the container's overall health, and the name of the check whose failures caused it, if any."""
        if self._startup_failed:
            return Health.UNHEALTHY, "startup_check"
        if self._awaits_startup:
            return self._evaluate_check("startup_check")
        own, ready = self._trackers.get("health_check"), self._trackers.get("readiness_check")
        if ready is None or (own is not None and own.health is Health.UNHEALTHY):
            return (Health.HEALTHY, None) if own is None else self._evaluate_check("health_check")
        if ready.health is Health.HEALTHY and own is not None and own.health is Health.DEGRADED:
            return self._evaluate_check("health_check")
        return self._evaluate_check("readiness_check")

    def _has_startup_timed_out(self, now_s: float) -> bool:
        """Return whether the startup check has used up both its allowed failures and its allowed time.

        The check may run more often than its interval, so that a container gets traffic soon after starting. The extra
        probes must not shorten the time that the container has to start.
        """
        rules = self.get_probe_plan("startup_check").rules
        late_s = rules.start_period_s + rules.interval_s * (rules.unhealthy_threshold - 1)
        return self._failures["startup_check"] >= rules.unhealthy_threshold and now_s - self._started_at_s >= late_s

    def _evaluate_check(self, name: CheckName) -> tuple[Health, CheckName | None]:
        health = self._trackers[name].health
        if health is Health.STARTING:
            is_long = self._is_named or self.get_probe_plan(name).rules.awaits_first_pass
            return health, name if is_long and self._failures.get(name, 0) >= _MIN_REPORTED_FAILURES else None
        if health is Health.UNHEALTHY and name == "readiness_check":
            health = Health.UNREADY
        return health, None if health is Health.HEALTHY else name

    def _spend_report_credit(self, now_s: float, *, is_repeated: bool) -> bool:
        """Return whether a failure with a changed reason may be reported now, and if so, count the report.

        Each report is an entry in the cluster's Raft log, so a token bucket limits them. Half of the bucket is reserved
        for reasons that two consecutive probes gave, so that output with a timestamp cannot delay a lasting reason. The
        local history has all failures.
        """
        earned = max(0.0, now_s - self._credited_at_s) / REPORT_INTERVAL_S
        self._report_credit, self._credited_at_s = min(_MAX_REPORT_CREDIT, self._report_credit + earned), now_s
        if self._report_credit < 1 + (0 if is_repeated else _MAX_REPORT_CREDIT / 2):
            return False
        self._report_credit -= 1
        return True

    def _record_verdict(self, verdict: HealthVerdict, now_s: float, message: str | None = None) -> HealthVerdict:
        self.verdict = verdict
        self.history.appendleft(
            HealthProbeRecord(now_s, verdict.health, verdict.message if message is None else message)
        )
        return verdict

    def record_without_probe(self, record: HealthProbeRecord) -> None:
        """Record a health state that did not come from a probe."""
        self.verdict = HealthVerdict(record.health, record.message)
        self.history.appendleft(record)

    def report(self) -> HealthReport:
        # A readiness check withholds requests from its first failure on.
        trackers = self._trackers.values()
        failures = self._failures.values() if self._is_named else [each.consecutive_failures for each in trackers]
        return HealthReport(
            health=self.verdict.health,
            last_check_s=self.history[0].timestamp_s if self.history else None,
            consecutive_failures=max(failures, default=0),
            history=list(self.history),
        )


READY_WITHIN_S = 600.0
"""A container that is not ready after this long becomes unready, which raises an alert.

Kubernetes gives new replicas the same time (`progressDeadlineSeconds`).
"""
REPORT_INTERVAL_S = 300.0
"""The average time between reports of a check whose reason keeps changing, once its initial credit is spent."""
_MAX_REPORT_CREDIT = 8.0
_EARLIER_LINES = re.compile(r"(exit code -?\d+: ).*[\r\n]\s*", re.DOTALL)
_MIN_REPORTED_FAILURES = 2
"""The first failure count that is reported. Many servers refuse the first probe, because they are not listening yet."""


def defer_restart_until_first_pass(plan: ProbePlan) -> ProbePlan:
    """Adjust a stateful container's health check so that it causes no restart before its first pass.

    The start may be a crash recovery of any length, which a restart would begin again. So until the check passes, the
    container is reported as starting and later as unready.
    """
    start_period_s = max(READY_WITHIN_S, plan.rules.start_period_s)
    return replace(plan, rules=replace(plan.rules, start_period_s=start_period_s, awaits_first_pass=True))


def _with_min_start_period(plan: ProbePlan | None, least_s: float) -> ProbePlan | None:
    """Return the plan with a start period of at least `least_s`.

    During the start period, probes are more frequent and failures do not count.
    """
    if plan is None:
        return None
    return replace(plan, rules=replace(plan.rules, start_period_s=max(least_s, plan.rules.start_period_s)))
