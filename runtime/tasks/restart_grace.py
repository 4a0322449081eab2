"""Delays the restart of a container that fails a Docker-style health check.

Docker never restarts an unhealthy container, so checks written for Docker may fail during a migration or in maintenance
mode. Only the restart is delayed: the container is marked unhealthy immediately, which stops its traffic, raises an
alert and fails an update.
"""

from msgspec.structs import replace

from consensus.model.anonymous_volume import persists_image_volume_paths
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.task import Health
from runtime.engine.base import ContainerState
from runtime.health.aggregation import HealthVerdict
from runtime.tasks.health_check_planning import has_writable_storage
from runtime.tasks.lifecycle_effects import Effect, RetryAt

GRACE_S = 1800.0
"""How long the container must be continuously unhealthy before it is restarted."""
_NOTE = f"; it is restarted if its health check fails for {GRACE_S / 60:g} minutes"
_SLOW_START = "; a slow start needs a longer `start_period`"


def has_docker_style_check(spec: AppSpec) -> bool:
    """Return whether the container's health check is Docker-style, rather than an explicit liveness check.

    This is derived and not stored, so it also applies to specs from earlier versions without replacing their replicas.
    """
    check = spec.health_check
    if check is None:
        return True
    is_from_kubernetes = STACK_LABEL not in spec.labels and not persists_image_volume_paths(spec)
    has_separate_checks = spec.readiness_check is not None or _has_own_startup_check(spec)
    return check.command is not None and not is_from_kubernetes and not has_separate_checks


def _has_own_startup_check(spec: AppSpec) -> bool:
    # A compose service that runs as a sidecar gets a copy of its health check if another one waits for it.
    is_copy = STACK_LABEL in spec.labels and spec.startup_check == spec.health_check
    return spec.startup_check is not None and not is_copy


class RestartGrace:
    """The restart grace period of one container run. It starts over when the daemon restarts.

    Attributes:
        is_active: whether the container is unhealthy, but must not be restarted yet.
    """

    def __init__(self) -> None:
        self.is_active = False
        self._has_passed = False
        self._until_s: float | None = None

    def update(self, verdict: HealthVerdict, spec: AppSpec, container: ContainerState, now_s: float) -> list[Effect]:
        """Apply the latest health check result. If that starts the grace period, return the timer for its end."""
        self._has_passed = self._has_passed or verdict.health.serves
        if not self._grace_applies(verdict, spec, container):
            self.is_active, self._until_s = False, None
            return []
        if self._until_s is None:
            self.is_active, self._until_s = True, now_s + GRACE_S
            return [RetryAt(self._until_s)]
        self.is_active = now_s < self._until_s
        return []

    def append_grace_explanation(
        self, verdict: HealthVerdict, spec: AppSpec, container: ContainerState
    ) -> HealthVerdict:
        """Return the health check result `verdict`, explaining the grace period in its message if one applies."""
        if not self._grace_applies(verdict, spec, container):
            return verdict
        return replace(verdict, message=f"{verdict.message}{_NOTE}{'' if self._has_passed else _SLOW_START}")

    def _grace_applies(self, verdict: HealthVerdict, spec: AppSpec, container: ContainerState) -> bool:
        is_explicit = verdict.awaits_post_start or (verdict.awaits_startup and _has_own_startup_check(spec))
        if verdict.health is not Health.UNHEALTHY or is_explicit:
            return False
        return has_docker_style_check(spec) and (has_writable_storage(spec, container) or not self._has_passed)
