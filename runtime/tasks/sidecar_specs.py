"""Builds the specs of a replica's auxiliary containers: init containers, sidecars and the holder.

The holder is a pause container that owns the replica's network namespace. Each spec is an `AppSpec`, so that everything
that works for main containers also works for these.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.mounts import ScratchMount
from consensus.model.restart_policy import RestartPolicy
from consensus.model.side_container import SETTINGS, SideContainer
from consensus.model.task import NETWORK_HOLDER
from runtime.engine.base import HOLDER_IMAGE

_NETWORK_FIELDS = (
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


class SideContainerSpec(AppSpec, frozen=True, kw_only=True):
    """The spec of an init container or sidecar, expressed as an app spec.

    Attributes:
        container: the container's settings as the user wrote them.
        replica: the spec of the replica that the container belongs to.
        run: the id of the job run that the replica belongs to, or "" for an app's replica.
    """

    container: SideContainer
    replica: AppSpec
    run: str = ""


def needs_pause_container(spec: AppSpec) -> bool:
    """Return whether a replica needs a holder: it has several containers, or needs its address before it starts."""
    return bool(spec.sidecars or spec.init_containers) or "address" in spec.env_fields.values()


def make_side_container_specs(spec: AppSpec, run: str) -> Mapping[str, AppSpec]:
    """Return the auxiliary containers' specs by name, in start order.

    `run` is the id of the replica's job run, or "" for an app.

    Init containers are restarted only after a failure. Those of a job are never restarted, because the job run makes a
    new attempt instead. A job's sidecars are restarted for as long as the attempt runs.
    """
    policy = "no" if run or spec.restart.policy == "no" else "on-failure"
    restart = replace(spec.restart, policy=policy)
    inits = {
        side.name: _make_side_spec(spec, replace(side, health_check=HealthCheck(disable=True)), restart, run)
        for side in spec.init_containers
    }
    restart = RestartPolicy() if run else spec.restart
    sidecars = {side.name: _make_side_spec(spec, side, restart, run) for side in spec.sidecars}
    return {NETWORK_HOLDER: _make_pause_container_spec(spec), **inits, **sidecars}


def _make_pause_container_spec(spec: AppSpec) -> AppSpec:
    return AppSpec(
        image=HOLDER_IMAGE,
        stop_grace_period="0s",
        scratch=_list_shared_tmpfs_mounts(spec),
        **{name: getattr(spec, name) for name in _NETWORK_FIELDS},
    )


def _list_shared_tmpfs_mounts(spec: AppSpec) -> list[ScratchMount]:
    """Return the in-memory scratch directories that several containers may share.

    The holder mounts them too, because the engine empties them whenever no running container has them mounted.
    """
    shared = {
        mount.name: replace(mount, mount_path=f"/scratch/{mount.name}")
        for _, container in spec.containers
        for mount in container.scratch
        if mount.memory and mount.name is not None
    }
    return list(shared.values())


def _make_side_spec(spec: AppSpec, side: SideContainer, restart: RestartPolicy, run: str) -> SideContainerSpec:
    fields = {name: getattr(spec, name) for name in AppSpec.__struct_fields__}
    fields |= {name: getattr(side, name) for name in SETTINGS}
    fields |= {"ports": [], "drain_timeout": None, "restart": restart, "init_containers": [], "sidecars": []}
    return SideContainerSpec(**fields, container=side, replica=spec, run=run)
