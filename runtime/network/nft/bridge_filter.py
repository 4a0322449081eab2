"""Configure the containers' bridge so that nftables rules work: its sysfs netfilter switches and hairpin mode."""

import errno
import os
import socket
from collections.abc import Callable, Iterable
from pathlib import Path

import trio

from runtime.network import rtnetlink
from runtime.network.netlink_messages import (
    ACKNOWLEDGE,
    ERROR,
    encode_attribute,
    encode_message,
    encode_nested_attribute,
    parse_errno,
    parse_messages,
)
from runtime.network.nft import bridge_probe
from runtime.network.nft.ruleset import IPV4, IPV6, Family

_LINKS = Path("/sys/class/net")
_SET_LINK = 19
"""RTM_SETLINK (linux/rtnetlink.h)."""
_PORT_SETTINGS, _HAIRPIN = 12, 4
"""IFLA_PROTINFO and IFLA_BRPORT_MODE (linux/if_link.h)."""
_READ_BYTES = 8192
_PROOF_S, _RETRY_S = 600.0, 15.0
"""How long a probe's result is cached if it passed, and if it failed. Each probe writes a few lines to the kernel's
log.
"""
_NO_BRIDGE_PORT = (errno.ENODEV, errno.EOPNOTSUPP, errno.EINVAL)
"""The errors that mean that a link is gone (ENODEV), or is no longer a port of a bridge."""


def enable_hairpin(port: str) -> None:
    """Enable hairpin mode on a bridge port, so that packets can go back out through the port they came from.

    Links that are not bridge ports are ignored. Blocks briefly. Raises OSError.

    Writing to the port's `hairpin_mode` file in sysfs would do the same. But while another process changes links, the
    kernel restarts each such write until the other is done: 7 ms of CPU per container start.
    """
    try:
        index = socket.if_nametoindex(port)
    except OSError:
        return
    settings = encode_nested_attribute(_PORT_SETTINGS, encode_attribute(_HAIRPIN, b"\1"))
    body = rtnetlink.LINK.pack(rtnetlink.BRIDGE_FAMILY, 0, index, 0, 0) + settings
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, rtnetlink.PROTOCOL) as kernel:
        kernel.send(encode_message(_SET_LINK, body, ACKNOWLEDGE))
        for kind, answer in parse_messages(kernel.recv(_READ_BYTES)):
            code = parse_errno(answer) if kind == ERROR else 0
            if code and code not in _NO_BRIDGE_PORT:
                raise OSError(code, os.strerror(code), port)


class BridgeVerifier:
    """Verifies that nftables rules apply on the bridge, and probes again whenever the result may have changed."""

    def __init__(self, bridge: str) -> None:
        self._bridge = bridge
        self._probed: tuple[str, ...] | None = None
        self._next_probe_s = 0.0
        self._problem: str | None = None

    async def explain_rules_not_applied(self, *, has_ipv6: bool) -> str | None:
        """Return why rules do not apply between the bridge's ports, or None if a probe has shown that they do."""
        families = (IPV4, IPV6) if has_ipv6 else (IPV4,)
        if self._read_settings(families) != self._probed or trio.current_time() >= self._next_probe_s:
            await trio.to_thread.run_sync(bridge_probe.load_module)
            settings = self._read_settings(families)
            problem: str | None = None
            for family in families:
                problem = problem or await trio.to_thread.run_sync(bridge_probe.probe, self._bridge, family)
            self._problem = problem
            self._probed = settings
            self._next_probe_s = trio.current_time() + (_PROOF_S if self._problem is None else _RETRY_S)
        return self._problem

    def _read_settings(self, families: Iterable[Family]) -> tuple[str, ...]:
        """Read the inputs of the probe's result: the bridge's index, and its own and br_netfilter's switches."""
        folder, values = _LINKS / self._bridge, []
        switches: list[Path] = []
        for name in (f"{family.table}tables" for family in families):
            switches += folder / f"bridge/nf_call_{name}", bridge_probe.SETTINGS / f"bridge-nf-call-{name}"
        for path in (folder / "ifindex", *switches):
            try:
                values.append(path.read_text())
            except OSError as error:
                values.append(str(error))
        return tuple(values)


class BridgeConfigurator:
    """Configures a bridge so that traffic between its containers passes through the nftables rules.

    It also enables hairpin mode, which lets a container reach itself through a virtual address. That is a per-port
    setting, and ports come and go with containers.
    """

    def __init__(
        self, bridge: str, *, links: Path = _LINKS, enable_hairpin: Callable[[str], None] = enable_hairpin
    ) -> None:
        self._bridge = bridge
        self._folder = links / bridge
        self._enable_hairpin = enable_hairpin
        self._known_ports: frozenset[str] | None = None
        self._index: str | None = None

    @property
    def bridge_exists(self) -> bool:
        """Whether the last `detect_bridge_change` has found the bridge."""
        return self._index is not None

    def detect_bridge_change(self) -> bool:
        """Check for the bridge, and return whether it was created, removed or replaced since the last call."""
        try:
            index = (self._folder / "ifindex").read_text()
        except OSError:
            # A link that is being removed still has its folder, but reads fail with EINVAL or ENODEV.
            index = None
        if index == self._index:
            return False
        self._index, self._known_ports = index, None
        return True

    async def ensure_configured(self, *, check_all: bool) -> str | None:
        """Configure the bridge's new ports. Returns an error message, or None on success.

        With `check_all`, all ports and the bridge itself are checked, since other programs may have changed them.
        """
        try:
            # Listing names does not wait for the kernel's lock on links, but changing a link does: hence the thread.
            ports = frozenset(os.listdir(self._folder / "brif"))
            if check_all or self._known_ports is None:
                await trio.to_thread.run_sync(self._configure_bridge, ports)
            elif new := ports - self._known_ports:
                await trio.to_thread.run_sync(self._enable_hairpin_on_ports, new)
        except FileNotFoundError:
            self._known_ports = None
            return f"there is no bridge {self._bridge} yet"
        except OSError as error:
            self._known_ports = None
            return f"network policies are not enforced between containers of this node: {error}"
        self._known_ports = ports
        return None

    def _configure_bridge(self, ports: Iterable[str]) -> None:
        for name in ("nf_call_iptables", "nf_call_ip6tables"):
            switch = self._folder / "bridge" / name
            if switch.read_text().strip() != "1":
                switch.write_text("1")
        self._enable_hairpin_on_ports(ports)

    def _enable_hairpin_on_ports(self, ports: Iterable[str]) -> None:
        for port in ports:
            try:
                is_enabled = (self._folder / "brif" / port / "hairpin_mode").read_text().strip() == "1"
            except FileNotFoundError:
                # The port was removed meanwhile.
                continue
            if not is_enabled:
                self._enable_hairpin(port)
