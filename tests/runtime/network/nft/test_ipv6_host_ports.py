"""Tests IPv6 clients of `host` mode ports, in network namespaces with real rules."""

import json
import os
import select
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.published_port import PublishedPort
from runtime.network.namespaces import run_in_new_netns
from runtime.network.nft import conntrack
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.ruleset import make_replace_table_commands
from runtime.network.overlay import iptables_rules, marking_rules
from runtime.network.overlay.plan import BRIDGE
from tests.consensus.making import Feed, running, spec
from tests.runtime.network.nft.overlay_state import add_ipv6, overlay_cluster
from tests.runtime.network.overlay.fakes import plan_of

pytestmark = [
    pytest.mark.lab,
    pytest.mark.needs("root", "nft"),
]

NODE, CLIENT = "2001:db8::1", "2001:db8::2"
REPLICAS = ("fd12::2", "fd12::3")
PORT, PUBLISHED = 53, 5353


def _run_ip(*commands: str, pass_fds: tuple[int, ...] = ()) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True, pass_fds=pass_fds)


def _open_client_socket(
    stack: ExitStack, link: str, address: str, gateway: str, kind: socket.SocketKind
) -> socket.socket:
    """A socket of another machine or a container, which reaches this node's `gateway` by the new `link`."""
    node = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    stack.callback(os.close, node)

    def make() -> socket.socket:
        pair = f"link add out type veth peer name {link} netns /proc/self/fd/{node}"
        own = f"address add {address}/64 dev out nodad", "link set out up", f"route add ::/0 via {gateway}"
        _run_ip(pair, *own, pass_fds=(node,))
        return socket.socket(socket.AF_INET6, kind)

    opened = stack.enter_context(run_in_new_netns(make))
    # Forwarded packets need a link-local address for their neighbour solicitations, and one that is usable at once.
    addresses = (f"address add {each}/64 dev {link} nodad" for each in (gateway, "fe80::1"))
    _run_ip(*addresses, f"link set {link} up")
    return opened


def _apply_rules(feed: Feed, compiler: RulesetCompiler, taken: frozenset[PublishedPort] = frozenset()) -> None:
    compiler.update(feed.state, {"dns"}, {}, taken)
    rules = json.dumps({"nftables": make_replace_table_commands(compiler.ruleset6)})
    subprocess.run(["nft", "-j", "-f", "-"], input=rules, text=True, check=True)
    conntrack.delete_stale_udp6_entries(compiler.take_changed_udp6_backends(), "fd12::/64")


@pytest.mark.parametrize(("count", "address", "strategy"), [(1, None, "round-robin"), (40, NODE, "ip-hash")])
def test_an_existing_udp_flow_is_redirected_when_replicas_change(own_network, count, address, strategy) -> None:
    """It begins at the socket of another program, which keeps the port until it ends."""
    feed, compiler = overlay_cluster(), RulesetCompiler("n1", publishes_ipv6=True)
    add_ipv6(feed)
    ports = [Port(PORT + i, PUBLISHED + i, "udp", host_address=address, mode="host") for i in range(count)]
    feed.accepted(
        c.DeployApp(spec("dns", 2, ports=ports)), c.UpdateService(name="dns", load_balancing_strategy=strategy)
    )
    tasks = feed.tasks("dns")
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1") for task in tasks]))
    with ExitStack() as stack:
        client = _open_client_socket(stack, "uplink", CLIENT, NODE, socket.SOCK_DGRAM)
        _run_ip("link set lo up", *(f"address add {each}/128 dev lo nodad" for each in REPLICAS))

        def check_arrival(at: str, port: int) -> None:
            with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as server:
                server.settimeout(20)
                server.bind((at, port + count - 1))
                client.sendto(b"?", (NODE, PUBLISHED + count - 1))
                assert server.recvfrom(9)[1][0] == CLIENT

        for i, (task, replica) in enumerate(zip(tasks, REPLICAS, strict=True)):
            feed.report(replace(running(), ip_address=f"10.244.0.{i + 2}", ip6_address=replica), task.id)
            if i == 0:
                _apply_rules(feed, compiler, frozenset({PublishedPort(PUBLISHED + count - 1, "udp", address or "::")}))
                check_arrival(NODE, PUBLISHED)
            _apply_rules(feed, compiler)
            check_arrival(replica, PORT)
            feed.accepted(c.RemoveTasks([task.id]))
        _apply_rules(feed, compiler)
        check_arrival(NODE, PUBLISHED)
        assert not compiler.ruleset6.chains


@pytest.mark.parametrize("is_restricted", [False, True])
def test_a_client_reaches_the_replica_through_a_firewall_with_its_source_address_preserved(
    own_network, is_restricted
) -> None:
    feed, compiler = overlay_cluster(), RulesetCompiler("n1", publishes_ipv6=True)
    add_ipv6(feed)
    feed.accepted(c.DeployApp(spec("dns", ports=[Port(PORT, PUBLISHED, mode="host")], networks=["back"])))
    (task,) = feed.tasks("dns")
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
    feed.report(replace(running(), ip_address="10.244.0.2", ip6_address=REPLICAS[0]), task.id)
    with ExitStack() as stack:
        client = _open_client_socket(stack, "uplink", CLIENT, NODE, socket.SOCK_STREAM)
        server = _open_client_socket(stack, BRIDGE, REPLICAS[0], "fd12::1", socket.SOCK_STREAM)
        Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1")
        subprocess.run(["ip6tables", "-P", "FORWARD", "DROP"], check=True)
        saved = subprocess.run(["ip6tables-save"], capture_output=True, text=True, check=True).stdout
        rules = iptables_rules.render_restore_input(
            saved, replace(plan_of(2), subnet="fd12::/64", ranges=("fd12::/48",), service_range=""), "uplink"
        )
        subprocess.run(["ip6tables-restore", "--noflush"], input=rules, text=True, check=True)
        compiler.restricted_versions = frozenset({6} if is_restricted else ())
        _apply_rules(feed, compiler)
        server.bind(("::", PORT))
        server.listen()
        client.setblocking(False)
        client.connect_ex((NODE, PUBLISHED))
        if is_restricted:
            assert select.select([server], [], [], 0.5)[0] == []
            marking = marking_rules.render_restore_input("")
            subprocess.run(["ip6tables-restore", "--noflush"], input=marking, text=True, check=True)
        server.settimeout(20)
        connection, seen = server.accept()
        connection.close()
        assert seen[0] == CLIENT
