"""Verify with real packets that nftables rules apply to traffic between the ports of a bridge.

They apply only with the kernel module br_netfilter, which Docker 27.3 and later do not load. The bridge's sysfs
switches exist and accept a 1 even without the module, so only a packet test is reliable. All functions block: run them
in a thread.
"""

import fcntl
import json
import os
import secrets
import select
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from runtime.network import rtnetlink
from runtime.network.namespaces import run_in_new_netns
from runtime.network.netlink_messages import (
    ACKNOWLEDGE,
    ERROR,
    encode_attribute,
    encode_message,
    encode_nested_attribute,
    parse_errno,
    parse_messages,
)
from runtime.network.nft import expressions
from runtime.network.nft.ruleset import (
    IPV4,
    IPV6,
    Chain,
    Command,
    Family,
    Hook,
    Ruleset,
    make_remove_table_commands,
    make_replace_table_commands,
)

MODULE = "br_netfilter"
SETTINGS = Path("/proc/sys/net/bridge")
"""This directory exists while the module is loaded."""
_TABLE = "hivemind_probe"
_ADDRESSES = {IPV4: ("169.254.83.1", "169.254.83.2"), IPV6: ("100::1", "100::2")}
"""The probe's client and server addresses. No container gets a link-local IPv4 address, or one in the discard range
(RFC 6666).
"""
_CONTROL_PORT = 1
_DROPPING = {2: Hook("filter", "forward", -6), 3: Hook("nat", "postrouting", 79)}
"""For each test port, the hook that drops packets to it. Policies use the first hook, and network isolation the
second.
"""
_TIMEOUT_S, _RESEND_S = 10.0, 0.05
# linux/rtnetlink.h, linux/if_link.h, linux/veth.h
_NEW_LINK, _DELETE_LINK, _SET_LINK, _NEW_ADDRESS, _CREATE = 16, 17, 19, 20, 0x600
_MTU, _MASTER, _LINK_INFO, _NAMESPACE, _KIND, _DATA, _PEER, _LOCAL = 4, 10, 18, 28, 1, 2, 1, 2
_WITHOUT_DUPLICATE_CHECK = 2
_GET_MTU = 0x8921


def load_module() -> None:
    """Try to load br_netfilter if it is missing. `probe` shows whether that has worked."""
    # A daemon in a container has neither modprobe nor the modules, but sees the machine's first process.
    for command in (["modprobe", MODULE], ["chroot", "/proc/1/root", "modprobe", MODULE]):
        if not SETTINGS.exists():
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(command, capture_output=True, check=False, timeout=_TIMEOUT_S)


def probe(bridge: str, family: Family = IPV4) -> str | None:
    """Send test packets between two new network namespaces on `bridge`, to check that rules apply.

    Returns None only if, for both UDP and TCP, the control packets arrived and the packets that a rule drops did not.
    Otherwise returns why the rules cannot be trusted.
    """
    try:
        passed = _send_test_packets(bridge, family)
    except OSError as error:
        return f"the probe of bridge {bridge} cannot run: {error}"
    if _CONTROL_PORT not in passed:
        return (
            f"the probe of bridge {bridge} is inconclusive: a firewall drops its packets from {_ADDRESSES[family][0]}"
        )
    if passed == {_CONTROL_PORT}:
        return None
    cause = "is not in effect" if SETTINGS.exists() else "cannot be loaded"
    packets = "packets" if family is IPV4 else "IPv6 packets"
    return f"{packets} pass bridge {bridge} unfiltered: the kernel module {MODULE} {cause} (`modprobe {MODULE}`)"


def _send_test_packets(bridge: str, family: Family) -> set[int]:
    """Send the test packets and return the ports that they reached. Raises OSError."""
    with ExitStack() as cleanup:
        index = socket.if_nametoindex(bridge)
        client, server = _ADDRESSES[family]
        ports = [*_DROPPING, _CONTROL_PORT]
        kinds = [(socket.SOCK_DGRAM, 0), *((socket.SOCK_STREAM, 0) for _ in ports)]
        sender, *callers = _create_probe_namespace(bridge, client, kinds, cleanup)
        # Raw sockets see the first packet of a connection, whatever its port and whether or not it is answered.
        kinds = [(socket.SOCK_RAW, socket.IPPROTO_UDP), (socket.SOCK_RAW, socket.IPPROTO_TCP)]
        udp, tcp = _create_probe_namespace(bridge, server, kinds, cleanup)
        to_server = expressions.equal(expressions.destination_address(family), server)
        # Chains of type nat see packets only while connections are tracked, which a rule about their state turns on.
        tracking = (to_server, expressions.ESTABLISHED, expressions.DROP)
        chains = {
            hook.name: Chain((tracking, (to_server, expressions.equal(expressions.PORT, port), expressions.DROP)), hook)
            for port, hook in _DROPPING.items()
        }
        _apply(make_replace_table_commands(Ruleset(chains=chains, family=family)))
        cleanup.callback(_apply, make_remove_table_commands(family))
        end_s = time.monotonic() + _TIMEOUT_S

        def send_datagrams(*ports: int) -> None:
            for port in ports:
                # IPv6 has no route while the link is still coming up.
                with suppress(OSError):
                    sender.sendto(b"probe", (server, port))

        def send_syns() -> None:
            for caller, port in zip(callers, ports, strict=True):
                caller.connect_ex((server, port))

        # The first control packet shows that the path is up. The test packets are then sent ahead of the later control
        # packets.
        steps = (udp, partial(send_datagrams, _CONTROL_PORT)), (udp, partial(send_datagrams, *ports)), (tcp, send_syns)
        passed = set[int]()
        for receiver, send in steps:
            arrived = _send_until_control(send, receiver, index, end_s)
            if _CONTROL_PORT not in arrived:
                return set()
            passed |= arrived
        return passed


def _send_until_control(send: Callable[[], None], receiver: socket.socket, bridge: int, end_s: float) -> set[int]:
    """Call `send` until the raw socket gets a packet for the control port or `end_s` passes, and return the ports seen.

    Raises OSError as soon as the link with the index `bridge` is gone.
    """
    arrived = set[int]()
    while _CONTROL_PORT not in arrived and time.monotonic() < end_s:
        socket.if_indextoname(bridge)
        send()
        select.select([receiver], [], [], _RESEND_S)
        with suppress(BlockingIOError):
            while packet := receiver.recv(256):
                # Only IPv4 packets come with their header, which has no options here.
                at = 22 if receiver.family == socket.AF_INET else 2
                arrived.add(int.from_bytes(packet[at : at + 2]))
    return arrived


def _apply(commands: list[Command]) -> None:
    """Run nft commands, retargeted from Hivemind's table to the probe's own table. Raises OSError."""
    for command in commands:
        for kind, fields in next(iter(command.values())).items():
            fields["name" if kind == "table" else "table"] = _TABLE
    script = json.dumps({"nftables": commands})
    done = subprocess.run(["nft", "-j", "-f", "-"], input=script, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError(f"nft: {done.stderr.strip()[:200]}")


def _create_probe_namespace(
    bridge: str, address: str, kinds: Sequence[tuple[int, int]], cleanup: ExitStack
) -> list[socket.socket]:
    """Create a network namespace on `bridge` with `address`, and open a socket in it for each entry of `kinds`.

    Each entry is a socket type and a protocol. The namespace is destroyed when its last socket closes.
    """
    family, prefix = (socket.AF_INET6, 126) if ":" in address else (socket.AF_INET, 30)
    name, master = f"hmprobe{secrets.token_hex(4)}", socket.if_nametoindex(bridge)
    outside = cleanup.enter_context(_open_netlink())
    # The bridge adopts the lowest MTU of its ports.
    mtu = encode_attribute(_MTU, _encode_native_u32(_read_mtu(bridge)))
    with open("/proc/thread-self/ns/net") as home:

        def set_up() -> list[socket.socket]:
            with _open_netlink() as inside:
                peer = encode_nested_attribute(
                    _PEER,
                    _encode_link_header(name),
                    mtu,
                    encode_attribute(_NAMESPACE, _encode_native_u32(home.fileno())),
                )
                veth = encode_nested_attribute(
                    _LINK_INFO, encode_attribute(_KIND, b"veth"), encode_nested_attribute(_DATA, peer)
                )
                _request(inside, _NEW_LINK, _encode_link_header("probe", is_up=True) + mtu + veth, _CREATE)
                cleanup.callback(_request, outside, _DELETE_LINK, _encode_link_header(name))
                flags = _WITHOUT_DUPLICATE_CHECK if family == socket.AF_INET6 else 0
                header = rtnetlink.ADDRESS.pack(family, prefix, flags, 0, socket.if_nametoindex("probe"))
                _request(
                    inside, _NEW_ADDRESS, header + encode_attribute(_LOCAL, socket.inet_pton(family, address)), _CREATE
                )
            return [
                cleanup.enter_context(socket.socket(family, kind | socket.SOCK_NONBLOCK, protocol))
                for kind, protocol in kinds
            ]

        # The namespace must outlive the deletion of its link, which `cleanup` does after it has closed the sockets.
        sockets = run_in_new_netns(partial(_run_keeping_netns_open, cleanup, set_up))
    _request(
        outside,
        _SET_LINK,
        _encode_link_header(name, is_up=True) + encode_attribute(_MASTER, _encode_native_u32(master)),
    )
    return sockets


def _run_keeping_netns_open[T](cleanup: ExitStack, work: Callable[[], T]) -> T:
    cleanup.enter_context(_open_netlink())
    return work()


def _read_mtu(link: str) -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        answer = fcntl.ioctl(any_socket, _GET_MTU, link.encode().ljust(40, b"\0"))
    return int.from_bytes(answer[16:20], sys.byteorder)


def _encode_native_u32(number: int) -> bytes:
    return number.to_bytes(4, sys.byteorder)


def _encode_link_header(name: str, *, is_up: bool = False) -> bytes:
    flags = rtnetlink.LINK_IS_UP if is_up else 0
    return rtnetlink.LINK.pack(0, 0, 0, flags, flags) + encode_attribute(rtnetlink.LINK_NAME, name.encode() + b"\0")


def _open_netlink() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, rtnetlink.PROTOCOL)


def _request(kernel: socket.socket, kind: int, body: bytes, flags: int = 0) -> None:
    kernel.send(encode_message(kind, body, ACKNOWLEDGE | flags))
    for answer_kind, answer in parse_messages(kernel.recv(8192)):
        if answer_kind == ERROR and (code := parse_errno(answer)):
            raise OSError(code, os.strerror(code))
