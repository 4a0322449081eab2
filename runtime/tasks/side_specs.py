"""Builds the specs of a replica's further containers: the holder of its network, init containers and sidecars. Pure.

Each is an `AppSpec`, so that all that works for main containers works for them.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.mounts import ScratchMount
from consensus.model.restart import RestartPolicy
from consensus.model.side_container import SETTINGS, SideContainer
from consensus.model.task import HOLDER
from runtime.engine.base import HOLDER_IMAGE

_OF_NETWORK = (
    "name",
    "namespace",
    "ports",
    "hostname",
    "stable_names",
    "extra_hosts",
    "dns",
    "dns_search",
    "dns_opt",
    "sysctls",
    "network_mode",
)


class SideSpec(AppSpec, frozen=True, kw_only=True):
    """The spec of an init container or sidecar, in the form of an app's.

    Attributes:
        container: the same as the user wrote it.
        replica: the spec of the replica that it belongs to.
        run: the id of the run that the replica is an attempt of; "" for an app's.
    """

    container: SideContainer
    replica: AppSpec
    run: str = ""


def needs_holder(spec: AppSpec) -> bool:
    """Whether a replica has containers beside its main one, or must know its address before it starts."""
    return bool(spec.sidecars or spec.init_containers) or "address" in spec.env_fields.values()


def side_specs(spec: AppSpec, run: str) -> Mapping[str, AppSpec]:
    """The specs by name, in the order of their start. `run`: as in `SideSpec`.

    Init containers are restarted only after a failure, and those of an attempt never: the run makes another attempt.
    The sidecars of an attempt are restarted as long as it runs.
    """
    policy = "no" if run or spec.restart.policy == "no" else "on-failure"
    restart = replace(spec.restart, policy=policy)
    inits = {
        side.name: _side_spec(spec, replace(side, health_check=HealthCheck(disable=True)), restart, run)
        for side in spec.init_containers
    }
    restart = RestartPolicy() if run else spec.restart
    sidecars = {side.name: _side_spec(spec, side, restart, run) for side in spec.sidecars}
    return {HOLDER: _holder_spec(spec), **inits, **sidecars}


def _holder_spec(spec: AppSpec) -> AppSpec:
    return AppSpec(
        image=HOLDER_IMAGE,
        stop_grace_period="0s",
        scratch=_shared_memory(spec),
        **{name: getattr(spec, name) for name in _OF_NETWORK},
    )


def _shared_memory(spec: AppSpec) -> list[ScratchMount]:
    """The directories in memory that several containers may mount. The engine empties them when no container that
    mounts them runs, so the holder mounts them, too."""
    shared = {
        mount.name: replace(mount, mount_path=f"/scratch/{mount.name}")
        for _, container in spec.containers
        for mount in container.scratch
        if mount.memory and mount.name is not None
    }
    return list(shared.values())


def _side_spec(spec: AppSpec, side: SideContainer, restart: RestartPolicy, run: str) -> SideSpec:
    fields = {name: getattr(spec, name) for name in AppSpec.__struct_fields__}
    fields |= {name: getattr(side, name) for name in SETTINGS}
    fields |= {"ports": [], "drain_timeout": None, "restart": restart, "init_containers": [], "sidecars": []}
    return SideSpec(**fields, container=side, replica=spec, run=run)
