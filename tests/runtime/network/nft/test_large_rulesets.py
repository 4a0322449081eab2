"""Tests rulesets with many ports: netlink messages never overflow, and the kernel routes each port to its backend."""

import select
import socket
import subprocess
from collections import Counter
from contextlib import ExitStack

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.published_port import PublishedPort
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.network.netlink_messages import (
    HEADER,
    AttributeTooLong,
    encode_attribute,
    parse_attributes,
    parse_messages,
)
from runtime.network.nft import conntrack, netlink_encoding
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.load_balancing import PORTS, make_backend_chain
from runtime.network.nft.nft import apply_or_render_script
from runtime.network.nft.ruleset import Chain, NamedSet, Ruleset, diff_rulesets, make_replace_table_commands
from runtime.network.routes import Backend, BalancingPolicy, Route, compute_service_routes
from tests.consensus.making import Feed, spec
from tests.runtime.network.nft.overlay_state import overlay_cluster
from tests.runtime.network.nft.test_compiler import OVERLAY
from tests.runtime.network.test_port_groups import port_range, start_update

NODE, BACKENDS = "192.0.2.7", ("10.244.0.2", "10.244.0.3")
needs_kernel = pytest.mark.needs("root", "nft")


@pytest.mark.slow
@given(st.integers(0, 5000), st.integers(0, 200), st.integers(1, 250), st.integers(1, 200), st.booleans())
@example(65_535, 1, 1, 10, False)
@example(1170, 0, 1, 13, False)
@settings(deadline=None, max_examples=40)
def test_a_transaction_is_well_formed_or_left_to_nft(
    elements: int, chains: int, backends: int, name_length: int, removes: bool
) -> None:
    route = Route(
        "s",
        BalancingPolicy(),
        tuple(Backend(f"t{i}", "n1", 1, f"10.244.0.{i}", 1) for i in range(backends)),
        (1,) * backends,
    )
    chain: Chain | None = make_backend_chain(PublishedPort(1, "udp"), route, OVERLAY)
    keys = {("udp", number): "c" * name_length for number in range(elements)}
    empty = Ruleset({PORTS: NamedSet(type=("inet_proto", "inet_service"), verdicts=True)})
    full = Ruleset(
        {PORTS: NamedSet(type=("inet_proto", "inet_service"), elements=keys, verdicts=True)},
        {f"c{i}": chain for i in range(chains)},
    )
    encoded = netlink_encoding.encode_transaction(diff_rulesets(full, empty) if removes else diff_rulesets(empty, full))
    if encoded is not None:
        bodies = [body for _, body in parse_messages(encoded)]
        assert len(encoded) == sum(HEADER.size + len(body) for body in bodies) <= 65_536
        assert all(
            body[4:] == b"".join(encode_attribute(*each) for each in parse_attributes(body[4:])) for body in bodies
        )


def test_a_netlink_attribute_length_fits_in_16_bits() -> None:
    assert len(encode_attribute(1, bytes(65_531))) == 65_536
    with pytest.raises(AttributeTooLong):
        encode_attribute(1, bytes(65_532))


def make_deployed_state(ports: list[Port]) -> Feed:
    feed = overlay_cluster()
    feed.accepted(c.DeployApp(spec("turn", len(BACKENDS), ports=ports)))
    for task, address in zip(feed.tasks("turn"), BACKENDS, strict=True):
        feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
        feed.report(TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address), task.id)
    return feed


def test_the_rule_count_does_not_grow_with_the_port_range() -> None:
    small, large = (
        RulesetCompiler("n1").update(make_deployed_state(port_range(count)).state, {"turn"}, {})
        for count in (100, 10_001)
    )
    assert len(str(make_replace_table_commands(large))) == len(str(make_replace_table_commands(small)))


def set_up_network() -> None:
    addresses = [f"address add {address}/32 dev lo" for address in (NODE, OVERLAY.gateway, *BACKENDS)]
    commands = "\n".join(["link set lo up", "route add 10.245.0.0/16 dev lo", *addresses])
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)


def apply_rules(commands: list) -> None:
    """As `Nft.apply`, but in this thread: the worker threads of trio are not in the test's network namespace."""
    if (script := apply_or_render_script(commands)) is not None:
        subprocess.run(["nft", "-j", "-f", "-"], input=script, text=True, check=True)


def list_datagram_destinations(target: tuple[str, int], candidates: list[tuple[str, int]], count: int = 4) -> Counter:
    """Where the datagrams of `count` clients of `target` arrive. Loopback delivers them before `sendto` returns."""
    with ExitStack() as stack:
        servers = {each: stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for each in candidates}
        for address, server in servers.items():
            server.bind(address)
        for _ in range(count):
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).sendto(b"?", target)
        arrived: Counter = Counter()
        while arrived.total() < count:
            ready, _, _ = select.select(list(servers.values()), [], [], 30)
            assert ready, f"only {arrived} arrived"
            ready[0].recv(9)
            arrived[ready[0].getsockname()] += 1
        return arrived


@needs_kernel
@pytest.mark.lab
@pytest.mark.parametrize(
    "ports",
    [
        pytest.param(port_range(10_001), id="range"),
        pytest.param(port_range(10_001, shift=-9000), id="other container ports"),
        pytest.param(port_range(10_001)[::2], id="every second port"),
        pytest.param([Port(30_000 - i, 21_000 + i, "udp") for i in range(1300)], id="no two alike"),
    ],
)
def test_the_kernel_routes_ports_to_their_backends(own_network: None, ports: list[Port]) -> None:
    set_up_network()
    feed, compiler = make_deployed_state(ports), RulesetCompiler("n1")
    empty = RulesetCompiler("n1").update(overlay_cluster().state, (), {})
    full = compiler.update(feed.state, {"turn"}, {}, {ports[1].published})
    apply_rules(make_replace_table_commands(empty))
    apply_rules(diff_rulesets(empty, full))
    for port in (ports[0], ports[len(ports) // 2], ports[-1]):
        backends = [(address, port.container_port) for address in BACKENDS]
        for target in ((NODE, port.host_port), (feed.state.services["turn"].virtual_ip, port.container_port)):
            assert list_datagram_destinations(target, backends) == dict.fromkeys(backends, 2)
    taken = NODE, ports[1].host_port
    assert list_datagram_destinations(taken, [taken]) == {taken: 4}
    assert conntrack.delete_stale_udp_entries(compiler.take_changed_udp_backends()[1], OVERLAY) == 0
    feed.accepted(c.RemoveTasks([feed.tasks("turn")[0].id]))
    compiler.update(feed.state, {"turn"}, {}, {ports[1].published})
    assert conntrack.delete_stale_udp_entries(compiler.take_changed_udp_backends()[1], OVERLAY) == 3 * 2 * 2
    apply_rules(diff_rulesets(full, empty))


@needs_kernel
@pytest.mark.lab
def test_revisions_with_other_container_ports_share_a_range(own_network: None) -> None:
    set_up_network()
    feed = make_deployed_state(port_range(100))
    start_update(feed, spec("turn", 2, ports=port_range(100, shift=500)))
    apply_rules(make_replace_table_commands(RulesetCompiler("n1").update(feed.state, {"turn"}, {})))
    backends = [(BACKENDS[0], 21_550), (BACKENDS[1], 21_050)]
    assert list_datagram_destinations((NODE, 21_050), backends) == dict.fromkeys(backends, 2)


@needs_kernel
@pytest.mark.lab
def test_the_proxy_of_a_group_learns_the_port_of_each_datagram(own_network: None) -> None:
    set_up_network()
    feed, compiler = make_deployed_state(port_range(100)), RulesetCompiler("n1")
    feed.accepted(c.UpdateService(name="turn", session_affinity="client-ip"))
    proxied = dict.fromkeys(compute_service_routes(feed.state, feed.state.services["turn"]), 999)
    apply_rules(make_replace_table_commands(compiler.update(feed.state, {"turn"}, proxied)))
    with socket.socket(type=socket.SOCK_DGRAM) as proxy, socket.socket(type=socket.SOCK_DGRAM) as client:
        proxy.bind((OVERLAY.gateway, 999))
        proxy.settimeout(30)
        for port in (21_000, 21_099, 21_000):
            client.sendto(b"?", (NODE, port))
            assert conntrack.look_up_original_udp_port(proxy.recvfrom(9)[1], proxy.getsockname()) == port
