"""Put Docker containers under a shared parent cgroup, whose limits reserve memory and pids for the node."""

import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import structlog

from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.docker_api.responses import Container, KernelAndCgroupInfo, decoded
from runtime.engine.system_reserve import CgroupPlacement, CombinedLimits, NodeReserveLimiter

log = structlog.get_logger()


def detect_cgroup_placement(info: Mapping[str, Any], docker_host: str) -> CgroupPlacement:
    """Determine from the response of GET /info whether and how containers can share a parent cgroup."""
    engine = decoded(KernelAndCgroupInfo, info)
    # A socket may also lead into a virtual machine, as that of Docker Desktop does.
    if not docker_host.startswith("unix:") or engine.kernel_version not in (None, os.uname().release):
        return CgroupPlacement(obstacle="the engine runs on another machine")
    if any("name=rootless" in option for option in engine.security_options or ()):
        return CgroupPlacement(obstacle="the engine is rootless")
    if engine.cgroup_driver not in ("cgroupfs", "systemd"):
        return CgroupPlacement(obstacle=f"the engine's cgroup driver is {engine.cgroup_driver or 'unknown'}")
    return CgroupPlacement(uses_systemd=engine.cgroup_driver == "systemd")


def format_cgroup_parent(placement: CgroupPlacement) -> str:
    """Return the value for Docker's CgroupParent: a systemd slice name or a cgroup path."""
    return placement.group if placement.uses_systemd else f"/{placement.group}"


class ParentCgroupPlacer:
    """Creates and starts containers under the shared parent cgroup.

    If `reserve` is None or cannot be enforced, the engine chooses the containers' cgroups as usual.
    """

    def __init__(self, docker: Docker, reserve: NodeReserveLimiter | None) -> None:
        self._docker = docker
        self._reserve = reserve
        self._placement: CgroupPlacement | None = None
        self._is_refused = self._is_confirmed = False

    async def update_from_engine_info(self, info: Mapping[str, Any]) -> None:
        """Update the cgroup settings from a new GET /info response, since a restart may change the cgroup driver."""
        if self._reserve is not None:
            self._placement = detect_cgroup_placement(info, self._docker.docker_host)
            self._is_refused = self._is_confirmed = False
            await self._reserve.ensure_limits(self._placement)

    async def create(self, config: Mapping[str, Any], name: str, *, replace: bool = False) -> DockerContainer:
        """Create a container. With `replace`, first remove any container with this name. Raises DockerError.

        The container must be started with `start`, which ensures that the parent cgroup has its limits.
        """
        containers = self._docker.containers

        async def create(body: Mapping[str, Any]) -> DockerContainer:
            return await (containers.create_or_replace(name, body) if replace else containers.create(body, name=name))

        settings = await self._build_cgroup_settings(NodeReserveLimiter.get_or_ensure_limits)
        try:
            return await create({**config, "HostConfig": settings | config["HostConfig"]})
        except DockerError as error:
            if not settings or "cgroup" not in error.message.lower():
                raise
            refusal = error.message
        container = await create(config)
        self._disable_reserve(f"the engine refuses the cgroup: {refusal}")
        return container

    async def _build_cgroup_settings(
        self, find_limits: Callable[[NodeReserveLimiter, CgroupPlacement], Awaitable[CombinedLimits]]
    ) -> dict[str, Any]:
        """Return the HostConfig fields that put a container under the parent cgroup."""
        if self._reserve is None or self._is_refused:
            return {}
        placement = self._placement
        if placement is None:
            placement = self._placement = detect_cgroup_placement(
                await self._docker.system.info(), self._docker.docker_host
            )
        limits = await find_limits(self._reserve, placement)
        if not limits.amounts:
            return {}
        pids = {} if limits.pids_per_container is None else {"PidsLimit": limits.pids_per_container}
        return {"CgroupParent": format_cgroup_parent(placement), **pids}

    async def start(self, container: DockerContainer) -> None:
        """Start a container, and verify once that it is in the parent cgroup that the daemon sees.

        Raises DockerError.
        """
        parent = (await self._build_cgroup_settings(NodeReserveLimiter.ensure_limits)).get("CgroupParent")
        await container.start()
        if parent is None or self._is_confirmed or self._reserve is None:
            return
        if self._reserve.cgroups.has_container_as_child(parent.lstrip("/"), container.id):
            self._is_confirmed = True
            return
        shown = decoded(Container, await container.show())
        if shown.state.status == "running" and shown.host_config.cgroup_parent == parent:
            self._disable_reserve("the engine's containers are not in the cgroups that the daemon sees")

    def has_stale_cgroup_parent(self, document: Mapping[str, Any]) -> bool:
        """Return whether a stopped container's parent cgroup is a path, which the current systemd driver rejects.

        `document` is the response of GET /containers/{id}/json.
        """
        if self._placement is None or not self._placement.uses_systemd:
            return False
        return decoded(Container, document).host_config.cgroup_parent == format_cgroup_parent(CgroupPlacement())

    def _disable_reserve(self, reason: str) -> None:
        self._is_refused = True
        log.warning("reserve_not_kept", reason=reason)
