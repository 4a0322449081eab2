"""Parse the settings of containers that Hivemind did not create, and build restart policy updates.

This module does no I/O.
"""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct, field

from runtime.engine.base import ForeignContainerDetails, Mount
from runtime.engine.docker_api.responses import MountPoint, decoded


class _RestartPolicy(Struct, rename="pascal"):
    name: str = ""
    maximum_retry_count: int = 0


class _HostConfig(Struct, rename="pascal"):
    restart_policy: _RestartPolicy | None = None


class _Health(Struct, rename="pascal"):
    status: str = ""


class _State(Struct, rename="pascal"):
    health: _Health | None = None


class _Binding(Struct, rename="pascal"):
    host_port: str = ""


class _Network(Struct, rename="pascal"):
    ports: dict[str, list[_Binding] | None] | None = None


class _Config(Struct, rename="pascal"):
    user: str = ""


class _Container(Struct, rename="pascal"):
    state: _State
    config: _Config = field(default_factory=_Config)
    host_config: _HostConfig = field(default_factory=_HostConfig)
    network_settings: _Network = field(default_factory=_Network)
    mounts: list[MountPoint] | None = None


def parse_container_details(document: Mapping[str, Any]) -> ForeignContainerDetails:
    """Parse the response of GET /containers/{id}/json into a `ForeignContainerDetails`."""
    container = decoded(_Container, document)
    policy, health = container.host_config.restart_policy or _RestartPolicy(), container.state.health or _Health()
    retries = f":{policy.maximum_retry_count}" if policy.maximum_retry_count else ""
    mounts = (
        Mount(
            kind="volume" if each.type == "volume" else "bind",
            source=each.name or each.source,
            target=each.destination,
            read_only=not each.rw,
        )
        for each in container.mounts or ()
        if each.type in ("volume", "bind")
    )
    ports = (
        (int(binding.host_port), port.partition("/")[2])
        for port, bindings in (container.network_settings.ports or {}).items()
        for binding in bindings or ()
        if binding.host_port.isdecimal()
    )
    return ForeignContainerDetails(
        restart_policy=(policy.name or "no") + retries,
        mounts=tuple(mounts),
        host_ports=frozenset(ports),
        is_unready=health.status in ("starting", "unhealthy"),
        user=container.config.user,
        document=document,
    )


def make_restart_policy_update(policy: str) -> dict[str, Any]:
    """Return the body of POST /containers/{id}/update that sets the restart policy."""
    name, _, retries = policy.partition(":")
    return {"RestartPolicy": {"Name": name, "MaximumRetryCount": int(retries or 0)}}
