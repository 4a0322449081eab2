"""Decides which health checks run for a container, and which hook runs before it is stopped. Does no I/O."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.host_advice import advise_on_rejected_host, make_host_command
from consensus.model.service import ServiceCheck
from consensus.model.task import Health, TaskStatus
from runtime.engine.base import ContainerState
from runtime.health.aggregation import HealthVerdict, defer_restart_until_first_pass
from runtime.health.probe_plan import (
    ContainerChecks,
    ProbePlan,
    ResolvedLifecycleAction,
    make_image_probe_plan,
    make_probe_plan,
    make_service_probe_plan,
    resolve_lifecycle_action,
)
from runtime.tasks.container_spec import image_check
from runtime.tasks.lifecycle_effects import Effect, StartProbes, StopProbes, StopServiceProbes
from runtime.tasks.sidecar_specs import SideContainerSpec

POST_START_S = 30.0
"""The default timeout of a `post_start` hook."""


def plan_container_checks(spec: AppSpec, container: ContainerState, domains: Sequence[str]) -> ContainerChecks | None:
    """Return the container's checks, or None. If the spec has no health check, the image's check is used.

    `domains` are the candidates for the `Host` header of HTTP probes.
    """
    health = _plan_health_probe(spec, container, domains)
    startup, readiness, post_start = spec.startup_check, spec.readiness_check, spec.post_start
    if health is not None and startup is None and has_writable_storage(spec, container):
        health = defer_restart_until_first_pass(health)
    if startup is None and readiness is None and post_start is None:
        return None if health is None else ContainerChecks(health=health)
    return ContainerChecks(
        post_start=None
        if post_start is None
        else resolve_lifecycle_action(post_start, container, spec.first_tcp_port, domains, default_s=POST_START_S),
        startup=None if startup is None else _plan_probe(spec, startup, container, domains),
        health=health,
        readiness=None if readiness is None else _plan_probe(spec, readiness, container, domains),
    )


def has_writable_storage(spec: AppSpec, container: ContainerState) -> bool:
    """Return whether the container can write to a volume or to a host path."""
    return bool(spec.sharing_by_writable_volume or container.writes)


def _plan_probe(spec: AppSpec, check: HealthCheck, container: ContainerState, domains: Sequence[str]) -> ProbePlan:
    has_flag = check is spec.health_check and not isinstance(spec, SideContainerSpec)
    advice = advise_on_rejected_host(check, domains, make_host_command(spec) if has_flag else ())
    return make_probe_plan(check, container, spec.first_tcp_port, domains, advice)


def _plan_health_probe(spec: AppSpec, container: ContainerState, domains: Sequence[str]) -> ProbePlan | None:
    if spec.health_check is not None:
        return None if spec.health_check.disable else _plan_probe(spec, spec.health_check, container, domains)
    check = image_check(container.labels)
    return None if check is None else make_image_probe_plan(check, container)


def plan_pre_stop_hook(
    spec: AppSpec, container: ContainerState, domains: Sequence[str]
) -> ResolvedLifecycleAction | None:
    """Return the `pre_stop` hook, or None. Its timeout is capped at `stop_grace_period`."""
    if spec.pre_stop is None:
        return None
    grace_s = spec.stop_grace_period_s
    given = resolve_lifecycle_action(spec.pre_stop, container, spec.first_tcp_port, domains, default_s=grace_s)
    return ResolvedLifecycleAction(given.target, min(given.timeout_s, grace_s))


class _RunningChecks(Struct, frozen=True):
    """The checks of one run of a container. `checks` is None if it has none."""

    run: int
    checks: ContainerChecks | None


class ProbeTracker:
    """Tracks which probes are running for a task, so that its methods return effects only when something changes."""

    def __init__(self) -> None:
        self._own: _RunningChecks | None = None
        self._services: dict[str, _RunningChecks] = {}

    @property
    def is_probing(self) -> bool:
        return self._own is not None

    def sync_container_probes(self, checks: ContainerChecks | None, run: int, since: HealthVerdict) -> list[Effect]:
        """Return the effects that start `checks` for container run number `run`. `since` is the result so far."""
        own = _RunningChecks(run, checks)
        if own == self._own:
            return []
        self._own = own
        return [StartProbes(run, checks, since.health, message=since.message, findings=since.findings)]

    def sync_service_probes(
        self, checks: Mapping[str, ServiceCheck], container: ContainerState, spec: AppSpec, status: TaskStatus
    ) -> list[Effect]:
        if not (checks or self._services):
            return []
        effects: list[Effect] = []
        for name in [name for name in self._services if name not in checks]:
            del self._services[name]
            effects.append(StopServiceProbes(name))
        for name, check in checks.items():
            service = _RunningChecks(
                status.restart_count, ContainerChecks(health=make_service_probe_plan(check, spec, container))
            )
            if service != self._services.get(name):
                self._services[name] = service
                health = status.health_by_service.get(name, Health.STARTING)
                effects.append(StartProbes(service.run, service.checks, health, service=name))
        return effects

    def stop_all_probes(self) -> list[Effect]:
        if self._own is None:
            return []
        self._own = None
        self._services.clear()
        return [StopProbes()]
