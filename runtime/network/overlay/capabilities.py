"""Detect which optional features of the overlay this machine supports, for the node's status."""

import os
import shutil
from pathlib import Path

import trio

from consensus.model.overlay_network import IPV6, Capability
from runtime.network.overlay import wireguard

_IPVS = Path("/proc/net/ip_vs")
_IPV6 = Path("/proc/sys/net/ipv6/conf")
_COMMANDS = ("ip6tables-save", "ip6tables-restore")
_MODULES = Path("/lib/modules")


async def detect_capabilities() -> tuple[Capability, ...]:
    """Return whether this machine supports WireGuard, IPv6 and IPVS. Raises OverlayError."""
    return (
        await wireguard.detect_capability(),
        await trio.to_thread.run_sync(_detect_ipv6),
        await trio.to_thread.run_sync(_detect_ipvs),
    )


def _detect_ipv6() -> Capability:
    try:
        disabled = (_IPV6 / "all/disable_ipv6").read_text().strip() != "0"
    except OSError:
        return Capability(IPV6, False, "missing: IPv6 in this kernel")
    if disabled:
        return Capability(IPV6, False, "net.ipv6.conf.all.disable_ipv6 is 1")
    missing = [command for command in _COMMANDS if shutil.which(command) is None]
    if missing:
        return Capability(IPV6, False, f"missing: the commands {' and '.join(missing)}")
    return Capability(IPV6, True, "the kernel's")


def _detect_ipvs() -> Capability:
    release = os.uname().release
    lists = [_MODULES / release / name for name in ("modules.builtin", "modules.dep")]
    if _IPVS.exists() or any("/ip_vs.ko" in path.read_text() for path in lists if path.is_file()):
        return Capability("ipvs", True, "available, but not used: virtual addresses are balanced by nftables")
    detail = f"the kernel {release} has no IPVS; it is not needed: virtual addresses are balanced by nftables"
    return Capability("ipvs", False, detail)
