"""Create the overlay's WireGuard interface and configure it with the program `wg`.

If the kernel does not support WireGuard, the program wireguard-go provides the interface. The private key is passed to
`wg` through its standard input, where other users cannot read it.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from consensus.model.overlay_network import Capability, Encryption
from runtime.network.overlay import external_commands, netlink_writer
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel_changes import AddWireguard, ConfigureWireguard, DeleteLink
from runtime.network.overlay.kernel_state import WireguardPeer, WireguardSettings
from runtime.network.overlay.wireguard_keys import TunnelKey

_USERSPACE = "wireguard-go"
_TOOL = "wg"
_TUN = Path("/dev/net/tun")
_TEST_LINK = "hivemind-wg-try"
_SESSION_S = 180
"""How long the keys of a handshake are valid (WireGuard §6.1, Reject-After-Time)."""


async def detect_capability() -> Capability:
    """Detect whether this machine supports WireGuard. Temporarily adds an interface to test the kernel."""
    return await trio.to_thread.run_sync(_detect_capability)


def _detect_capability() -> Capability:
    in_kernel = _kernel_supports_wireguard()
    missing = [] if shutil.which(_TOOL) else [f"the command {_TOOL} (package wireguard-tools)"]
    if not in_kernel and shutil.which(_USERSPACE) is None:
        missing.append(f"WireGuard in this kernel, or the command {_USERSPACE}")
    elif not in_kernel and not _TUN.exists():
        missing.append(f"{_TUN}, for {_USERSPACE}")
    if missing:
        return Capability(Encryption.WIREGUARD.value, False, f"missing: {' and '.join(missing)}")
    return Capability(
        Encryption.WIREGUARD.value,
        True,
        "the kernel's" if in_kernel else f"{_USERSPACE}, which is slower: this kernel does not support WireGuard",
    )


def _kernel_supports_wireguard() -> bool:
    if not netlink_writer.add_wireguard(_TEST_LINK):
        return False
    netlink_writer.apply([DeleteLink(_TEST_LINK)])
    return True


async def add_interface(change: AddWireguard) -> None:
    """Add the WireGuard interface. Raises OverlayError."""
    supported = await detect_capability()
    if not supported.available:
        raise OverlayError(f"the overlay is encrypted, which this node does not support: {supported.detail}")
    if not await trio.to_thread.run_sync(netlink_writer.add_wireguard, change.name):
        await _start_wireguard_go(change.name)


async def _start_wireguard_go(name: str) -> None:
    """Start wireguard-go in the background to provide the interface.

    It keeps running when this daemon exits, and exits when the interface is deleted.
    """
    with tempfile.TemporaryFile() as output:
        done = await trio.run_process(
            [_USERSPACE, name],
            stdout=output.fileno(),
            stderr=output.fileno(),
            check=False,
            start_new_session=True,
            env={**os.environ, "LOG_LEVEL": "error"},
        )
        if done.returncode != 0:
            output.seek(0)
            lines = output.read().decode(errors="replace").strip().splitlines()
            raise OverlayError(f"{_USERSPACE} failed: {lines[-1] if lines else f'exit status {done.returncode}'}")


async def configure(change: ConfigureWireguard, key: TunnelKey) -> None:
    """Configure the interface without interrupting the sessions of remaining peers. Raises OverlayError."""
    await _run_wg(["syncconf", change.link, "/dev/stdin"], render_configuration(change, key))


async def read(name: str, configured: Mapping[str, str]) -> WireguardSettings | None:
    """Read the interface's configuration (see `parse_wg_dump`), or return None if it is missing or not WireGuard.

    Raises OverlayError if `wg` is not available.
    """
    try:
        return parse_wg_dump(await _run_wg(["show", name, "dump"]), configured, time.time())
    except external_commands.CommandFailed:
        return None


def render_configuration(change: ConfigureWireguard, key: TunnelKey) -> str:
    """Render the configuration that `wg syncconf` reads."""
    lines = ["[Interface]", f"PrivateKey = {key.private}", f"ListenPort = {change.port}"]
    for peer in change.peers:
        lines += ["[Peer]", f"PublicKey = {peer.public_key}", f"Endpoint = {peer.endpoint}"]
        lines += [f"AllowedIPs = {', '.join(peer.subnets)}", f"PersistentKeepalive = {peer.keepalive_s}"]
    return "\n".join([*lines, ""])


def parse_wg_dump(dump: str, configured: Mapping[str, str], now_s: float) -> WireguardSettings:
    """Parse the output of `wg show … dump`: a line for the interface, and then one per peer, in columns.

    WireGuard replaces a peer's endpoint with the source of its packets, whose port NAT may have changed. That needs no
    repair, so a peer with a valid session is returned with its endpoint from `configured`, which is keyed by public
    key. `now_s` is the Unix time.
    """
    first, *rest = dump.splitlines()
    _, public_key, port, _ = first.split("\t")
    peers = []
    for line in rest:
        key, _, endpoint, subnets, handshake_s, _, _, keepalive = line.split("\t")
        if now_s - int(handshake_s) < _SESSION_S:
            endpoint = configured.get(key, endpoint)
        keepalive_s = 0 if keepalive == "off" else int(keepalive)
        peers.append(WireguardPeer(key, endpoint, tuple(sorted(subnets.split(","))), keepalive_s))
    return WireguardSettings(public_key, int(port), frozenset(peers))


async def _run_wg(arguments: Sequence[str], stdin: str = "") -> str:
    """Run `wg` and return its output. Raises the errors of `external_commands.run`."""
    return await external_commands.run([_TOOL, *arguments], stdin, name=f"{_TOOL} {arguments[0]}")
