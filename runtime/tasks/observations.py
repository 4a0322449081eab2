"""Derives a running container's health from its checks and from what the node sees without any. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.findings import ABOUT_PORTS, FindingKind, TaskFinding
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.queries.awaited_ports import AwaitedPorts
from consensus.queries.expected_ports import ExpectedPorts
from runtime.engine.base import ContainerState
from runtime.health.checkup import Verdict, adopt_verdict
from runtime.health.inferred_ports import Listening, plan_wait
from runtime.health.plan import Checks
from runtime.health.port_verdict import LISTENS, PortTarget, await_first_probe
from runtime.tasks.container_spec import read_image_ports
from runtime.tasks.effects import Effect, RetryAt, StartListenerCheck, StartPortCheck, StopPortCheck
from runtime.tasks.restarts import STEADY_AFTER_S

_LOOPS_FROM = 2
"""The number of restarts from which a crash is part of a loop."""
_LONGEST_CRASH_S = 60.0
"""A container that fails after a longer run does not keep crashing."""
FENCED = Verdict(
    Health.DEGRADED,
    "fenced: its traffic is paused until the leader renews the lease on its volumes",
    (TaskFinding(FindingKind.FENCED),),
)


class Observations:
    """Whether the awaited ports of one task listen, and whether its container keeps crashing.

    Attributes:
        is_enabled: whether the cluster's feature level allows these findings, and the health `none`.
        awaited: the ports that the cluster's state names.
        is_fenced: whether the kernel drops the replica's packets, because a lease on its volumes has ended.
        reports_listening: whether the cluster needs to know if the container listens on any port.
        expected: what is known about its other ports; None unless the cluster needs `TaskStatus.ports`.
    """

    def __init__(self) -> None:
        self.is_enabled = False
        self.awaited: AwaitedPorts | None = None
        self.is_fenced = False
        self.reports_listening = False
        self.expected: ExpectedPorts | None = None
        # Whether the running check of the listeners reports their ports; None if there is no check.
        self._checks_listeners: bool | None = None
        # Whether this run is past its wait for inferred ports, and the verdict during that wait.
        self._has_waited = False
        self._inferred: Verdict | None = None
        # Whether a run has ended cleanly during that wait, like a worker with a time limit.
        self._needs_no_port = False
        # None until the first result in this run.
        self._ports: Verdict | None = None
        self._probed: PortTarget | None = None
        # Why the last run ended and its length in seconds, if it was a crash.
        self._crash: tuple[str, float] | None = None
        self._loop_message = ""
        self._loops_until_s = 0.0

    def adopt(self, status: TaskStatus) -> Verdict:
        """Continue from a status that an earlier daemon reported. Returns the verdict of the checks in it."""
        runs = status.state is TaskState.RUNNING
        is_closed = runs and status.find(*ABOUT_PORTS) is not None
        reported = Verdict(status.health, status.message, status.list_findings())
        ports = reported if is_closed else LISTENS if status.health.serves else None
        if ports != self._ports:
            # The probes begin again, because they may have ended with another verdict.
            self._ports, self._probed = ports, None
        if runs and status.health.serves:
            self._has_waited, self._inferred = True, None
        elif self._checks_listeners is None:
            self._has_waited = False
        is_doubted = runs and status.find(FindingKind.CRASH_LOOP, FindingKind.FENCED) is not None
        if is_closed or status.health is Health.NONE or is_doubted:
            return Verdict(Health.HEALTHY)
        return adopt_verdict(status)

    def note_exit(self, reason: str, *, ran_s: float, is_crash: bool) -> None:
        self._crash = (reason, ran_s) if is_crash and ran_s < _LONGEST_CRASH_S else None
        if self._inferred is not None and not is_crash:
            self._needs_no_port, self._inferred = True, None

    def note_start(self, restart_count: int, now_s: float) -> list[Effect]:
        """Begin a run. In a crash loop it is doubted until it has lasted twice as long as the one before."""
        crash, self._crash, self._loops_until_s = self._crash, None, 0.0
        self._ports = self._probed = None
        self._checks_listeners, self._has_waited, self._inferred = None, False, None
        if crash is None or restart_count < _LOOPS_FROM or not self.is_enabled:
            return []
        reason, ran_s = crash
        self._loop_message = f"keeps crashing: restarted {restart_count} times, last {reason}"
        self._loops_until_s = now_s + max(STEADY_AFTER_S, 2 * ran_s)
        return [RetryAt(self._loops_until_s)]

    def note_ports(self, verdict: Verdict) -> None:
        self._ports = verdict

    def note_probes_stopped(self) -> None:
        self._probed, self._checks_listeners = None, None

    def note_listeners(self, status: TaskStatus, result: Listening) -> TaskStatus:
        """Return `status` with the result. A replica that has listened once stays a server."""
        self._inferred = None if self._has_waited else result.waiting
        self._has_waited = self._inferred is None
        self._needs_no_port &= not result.ports
        if result.listens is None:
            return status
        return replace(
            status,
            listens=(status.listens or result.listens) if self.reports_listening else status.listens,
            ports=status.ports if self.expected is None else result.ports,
        )

    def follow_listeners(
        self, status: TaskStatus, spec: AppSpec, checks: Checks | None, container: ContainerState
    ) -> list[Effect]:
        """Watch where each run listens, if the cluster needs to know, and begin its wait for inferred ports."""
        expected, wait = self.expected, None
        reports_ports = expected is not None
        if self._checks_listeners == reports_ports:
            return []
        if expected is not None and not (self._has_waited or self._needs_no_port):
            is_disabled = spec.health_check is not None and spec.health_check.disable
            wait = plan_wait(
                expected,
                read_image_ports(container.labels),
                has_check=is_disabled or _has_check(checks),
                has_awaited=self.awaited is not None,
            )
        self._has_waited, self._inferred = wait is None, None if wait is None else wait.describe()
        if not reports_ports and (not self.reports_listening or status.listens):
            return []
        self._checks_listeners = reports_ports
        return [StartListenerCheck(container, wait)]

    def follow(self, own: Verdict, checks: Checks | None, container: ContainerState, run: int) -> list[Effect]:
        """Probe the awaited ports from the time at which the container's checks let it serve."""
        target = self._find_target(checks, container)
        if target == self._probed or (target is not None and not own.health.serves):
            return []
        serves = self._judge_ports(target).health.serves
        if self._probed is not None:
            # The last verdict is about other ports.
            self._ports = LISTENS if serves or target is None else None
        self._probed = target
        return [StopPortCheck() if target is None else StartPortCheck(run, target, container, serves)]

    def combine(self, own: Verdict, checks: Checks | None, container: ContainerState, now_s: float) -> Verdict:
        """Return the verdict for the cluster. `own` is that of the container's checks."""
        if not self.is_enabled or not own.health.serves:
            return own
        ports = self._judge_ports(self._find_target(checks, container))
        if self._inferred is not None and ports.health.serves:
            ports = self._inferred
        if self.is_fenced and ports.health.serves:
            # It stays among the endpoints, so that its clients only wait if the lease is late.
            return FENCED
        if now_s < self._loops_until_s and ports.health is not Health.UNREADY:
            # While it waits for a port, the status must say so, for a daemon that adopts the container.
            looping = Verdict(Health.DEGRADED, self._loop_message, (TaskFinding(FindingKind.CRASH_LOOP),))
            return looping if ports.health.serves else ports
        if ports != LISTENS:
            return ports
        return own if _is_checked(checks) else Verdict(Health.NONE)

    def _judge_ports(self, target: PortTarget | None) -> Verdict:
        if target is None:
            return LISTENS
        return self._ports or (await_first_probe(target.ports) if target.ports.holds_traffic else LISTENS)

    def _find_target(self, checks: Checks | None, container: ContainerState) -> PortTarget | None:
        """A check decides instead of the published ports. It says nothing about the port of a route."""
        awaited = self.awaited
        if awaited is None or container.address is None or (_has_check(checks) and not awaited.is_routed):
            return None
        return PortTarget(awaited, container.address, container.port_map)


def _has_check(checks: Checks | None) -> bool:
    """Return whether a check decides when the container is ready."""
    return _is_checked(checks) or (checks is not None and checks.startup is not None)


def _is_checked(checks: Checks | None) -> bool:
    """Return whether a check runs for as long as the container does."""
    return checks is not None and (checks.health is not None or checks.readiness is not None)
