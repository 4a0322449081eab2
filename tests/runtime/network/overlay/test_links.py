"""Tests that packets of every size cross the tunnel between two nodes over links of any MTU, in the real kernel."""

import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product

import pytest
from msgspec.structs import replace

from consensus.model.overlay_network import Encryption, OverlayMode
from runtime.network.namespaces import run_in_new_netns
from runtime.network.overlay import netlink_writer, reconciler, wireguard_keys
from runtime.network.overlay.kernel_changes import AddWireguard, ConfigureWireguard
from runtime.network.overlay.kernel_state import WireguardSettings
from runtime.network.overlay.netlink_reader import read_state
from runtime.network.overlay.plan import BRIDGE, WIREGUARD, OverlayPlan, Peer
from runtime.network.overlay.wireguard import render_configuration

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("own_network")]

_PORT = 7000


def sh(script, **options):
    subprocess.run(["sh", "-ec", script], check=True, **options)


def make_plans(outer, *, ipv6, encryption, tunnel_keys):
    peers = [
        Peer(
            f"n{n}", f"10.244.{n}.0/24", outer.format(n, 2), tunnel_keys[n].public, f"fd12:0:0:{n}::/64" if ipv6 else ""
        )
        for n in (1, 2)
    ]
    common = {"mode": OverlayMode.VXLAN, "ranges": ("10.244.0.0/16",), "ranges6": ("fd12::/48",) if ipv6 else ()}
    return [
        OverlayPlan(
            **common,
            encryption=encryption,
            subnet=own.subnet,
            subnet6=own.subnet6,
            address=own.address,
            key=own.key,
            peers=(other,),
        )
        for own, other in (peers, peers[::-1])
    ]


def set_up_overlay(plan, key, stack):
    """Set the overlay up. WireGuard runs as a program, whose control sockets are in a folder of its own."""
    facts = None
    for _ in range(6):
        due = reconciler.compute_changes(plan, replace(read_state(), wireguard=facts))
        if not due:
            return
        for change in due:
            if isinstance(change, AddWireguard):
                script = f"mount -t tmpfs own /run; wireguard-go -f {WIREGUARD} >/dev/null 2>&1 & trap 'kill $!' EXIT;"
                script += f"until wg show {WIREGUARD} >/dev/null 2>&1; do kill -0 $!; sleep 0.02; done; echo; sh"
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
                shell = stack.enter_context(subprocess.Popen(["unshare", "-m", "sh", "-ec", script], **pipes))
                assert shell.stdout.readline()
                facts = WireguardSettings("", 0, frozenset())
            elif isinstance(change, ConfigureWireguard):
                command = f"echo '{render_configuration(change, key)}' | wg syncconf {WIREGUARD} /dev/stdin; echo $?\n"
                os.write(shell.stdin.fileno(), command.encode())
                assert shell.stdout.readline() == b"0\n"
                facts = WireguardSettings(key.public, change.port, frozenset(change.peers))
            else:
                netlink_writer.apply([change])
    raise AssertionError(due)


_OUTER = {4: ("10.9.{}.{}", 24), 6: ("fd09:{}::{}", 64)}
_QUICK = [((1280, 1280), 4, False, "off"), ((1280, 1500), 4, True, "off"), ((1329, 1280), 4, True, "wireguard")]
_ALL = [
    (mtus, outer, ipv6, encryption)
    for mtus, outer, ipv6, encryption in product(
        [(1280, 1280), (1280, 1500), (1329, 1280), (1420, 9000)], (4, 6), (False, True), ("off", "wireguard")
    )
    # The driver refuses IPv6 where VXLAN would have to fragment IPv6 packets.
    if not (ipv6 and outer == 6 and encryption == "off" and min(mtus) < 1350)
]


@pytest.mark.parametrize(
    ("mtus", "outer", "ipv6", "encryption"),
    [pytest.param(*case, id=str(case), marks=[] if case in _QUICK else pytest.mark.soak) for case in _ALL],
)
def test_streams_and_long_datagrams_arrive(tmp_path, mtus, outer, ipv6, encryption):
    pattern, bits = _OUTER[outer]
    nodad = "nodad" if outer == 6 else ""
    tunnel_keys = {}
    for number in (1, 2):
        (tmp_path / str(number)).mkdir()
        tunnel_keys[number] = wireguard_keys.load_or_create(tmp_path / str(number))
    plans = make_plans(pattern, ipv6=ipv6, encryption=Encryption(encryption), tunnel_keys=tunnel_keys)
    sysctl = "sysctl -qw net.ipv6.conf.default.disable_ipv6=0 net.ipv6.conf.default.accept_dad=0; ip link set lo up;"
    sh(f"{sysctl} sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
    with ExitStack() as stack:
        router = stack.enter_context(open("/proc/thread-self/ns/net")).fileno()

        def start_node(number, plan, mtu):
            sh(
                f"{sysctl} ip link add eth0 mtu {mtu} type veth peer name r{number} mtu {mtu}"
                f" netns /proc/self/fd/{router}; ip address add {plan.address}/{bits} dev eth0 {nodad};"
                f" ip link set eth0 up; ip route add default via {pattern.format(number, 1)}",
                pass_fds=[router],
            )
            set_up_overlay(plan, tunnel_keys[number], stack)
            # A bridge without ports has no carrier.
            port_mtu = read_state().links[BRIDGE].mtu
            sh(f"ip link add port mtu {port_mtu} master {BRIDGE} up type veth peer name far; ip link set far up")
            opened = []
            for address, kind in product(filter(None, (plan.gateway, plan.gateway6)), ("STREAM", "DGRAM")):
                family = socket.AF_INET6 if ":" in address else socket.AF_INET
                opened.append(stack.enter_context(socket.socket(family, getattr(socket, f"SOCK_{kind}"))))
                opened[-1].bind((address, _PORT))
                opened[-1].settimeout(30)
            return opened

        nodes = []
        for number, (plan, mtu) in enumerate(zip(plans, mtus, strict=True), 1):
            nodes.append(run_in_new_netns(lambda args=(number, plan, mtu): start_node(*args)))
            sh(f"ip address add {pattern.format(number, 1)}/{bits} dev r{number} {nodad}; ip link set r{number} up")
        for one, other in zip(*nodes, strict=True):
            (exchange_streams if one.type == socket.SOCK_STREAM else exchange_datagrams)(one, other)


def exchange_streams(client, server):
    data = os.urandom(100_000)
    server.listen()
    client.connect(server.getsockname())
    with server.accept()[0] as accepted, ThreadPoolExecutor(1) as thread:
        accepted.settimeout(30)
        for sender, receiver in ((client, accepted), (accepted, client)):
            thread.submit(sender.sendall, data)
            with receiver.makefile("rb") as stream:
                assert stream.read(len(data)) == data


def exchange_datagrams(one, other):
    for (sender, receiver), size in product(((one, other), (other, one)), (1200, 1232, 1252, 1400, 4000)):
        receiver.settimeout(0.2)
        # The first datagrams that are too long teach the kernels the path's MTU, and are lost (RFC 1191).
        assert any(arrives(sender, receiver, os.urandom(size)) for _ in range(25)), (sender, size)


def arrives(sender, receiver, data):
    sender.sendto(data, receiver.getsockname())
    try:
        while receiver.recv(9000) != data:
            pass
    except TimeoutError:
        return False
    return True
