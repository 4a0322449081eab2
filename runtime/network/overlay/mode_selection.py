"""Decide at daemon startup whether this node takes part in the overlay network.

The overlay changes the machine's links, routes and packet rules. It is disabled wherever these might belong to another
machine or daemon. The reason is logged, and published ports still work through the routing mesh.
"""

import ipaddress
import os
import socket
import struct
from pathlib import Path

import trio
from msgspec import Struct

from consensus.model.overlay_network import OverlayMode
from runtime.network.overlay.setup_lock import OverlayLock

_CAP_NET_ADMIN = 12
_CREDENTIALS = struct.Struct("3i")


class OverlayChoice(Struct, frozen=True):
    """The overlay mode chosen for this node. If it is OFF, `reason` says why."""

    mode: OverlayMode
    reason: str = ""


async def choose_overlay_mode(
    requested: OverlayMode, *, engine: str, docker_host: str, advertise: str, claim: OverlayLock
) -> OverlayChoice:
    """Choose the overlay mode of this node.

    Args:
        requested: the configured mode.
        engine: the container engine's name.
        docker_host: the engine's address.
        advertise: the address that this node advertises to others.
    """
    if requested is OverlayMode.OFF:
        return OverlayChoice(OverlayMode.OFF, "it is disabled by --overlay off")
    reason = await trio.to_thread.run_sync(_explain_overlay_unavailable, engine, docker_host, advertise)
    if reason is None and not claim.try_acquire():
        reason = "another daemon on this machine runs the overlay; only one per network namespace can"
    return OverlayChoice(requested) if reason is None else OverlayChoice(OverlayMode.OFF, reason)


def _explain_overlay_unavailable(engine: str, docker_host: str, advertise: str) -> str | None:
    if engine == "podman":
        return "Podman runs its own DNS on its networks, and removes a network's bridge with the last container"
    if engine != "docker":
        return f"the overlay requires Docker; tasks of the {engine} engine use the machine's network"
    if not docker_host.startswith("unix://"):
        return f"the engine at {docker_host} may be on another machine; expected a unix:// address"
    if ipaddress.ip_address(advertise).is_loopback:
        return f"this node advertises {advertise}, a loopback address"
    if not _has_net_admin():
        return "the daemon lacks CAP_NET_ADMIN; run it as root"
    return _explain_other_netns(docker_host.removeprefix("unix://"))


def _has_net_admin() -> bool:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapEff:"):
            return bool(int(line.split()[1], 16) >> _CAP_NET_ADMIN & 1)
    return False


def _explain_other_netns(path: str) -> str | None:
    """Return why the engine at socket `path` may be in another network namespace, or None if it is in this one."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connected:
            connected.connect(path)
            credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        pid = _CREDENTIALS.unpack(credentials)[0]
        if os.stat(f"/proc/{pid}/ns/net").st_ino == os.stat("/proc/self/ns/net").st_ino:
            return None
    except OSError as error:
        return f"cannot determine whether the engine at {path} is in this network namespace: {error}"
    return f"the engine at {path} is in another network namespace"
