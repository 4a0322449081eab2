"""Tests the nftables rule compiler: full rulesets, incremental changes, and acceptance by the real kernel."""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.published_port import PublishedPort
from consensus.model.service import GivenEndpoint, ServicePort
from consensus.model.task import TaskState, TaskStatus
from runtime.network.nft import expressions, netlink, netlink_encoding
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.errors import NftError
from runtime.network.nft.load_balancing import (
    ADDRESSES,
    PORTS,
    LocalOverlayConfig,
    compute_round_robin_cycle,
    kernel_can_balance,
)
from runtime.network.nft.ruleset import TABLE, Command, Ruleset, diff_rulesets, make_replace_table_commands
from runtime.network.overlay.address_ranges import HostNetwork
from runtime.network.routes import Backend, BalancingPolicy, Route, VirtualAddressPort
from tests.runtime.network.nft.overlay_state import add_ipv6, overlay_cluster, policy, serve
from tests.support.waiting import wait_until

OVERLAY = LocalOverlayConfig(
    node_id="n1",
    subnet="10.244.0.0/24",
    gateway="10.244.0.1",
    ranges=("10.244.0.0/16",),
    service_range="10.245.0.0/16",
    node_addresses=frozenset(),
)


def route(weights: tuple[int, ...], **policy_fields: object) -> Route:
    backends = tuple(Backend(f"t{i}", f"n{i + 1}", 80, f"10.244.{i}.2", 80) for i in range(len(weights)))
    return Route("s", BalancingPolicy(**policy_fields), backends, weights)  # type: ignore[arg-type]


@given(st.lists(st.integers(0, 60), min_size=1, max_size=8).filter(any))
@settings(deadline=None)
def test_a_round_has_each_backend_in_proportion_to_its_weight(weights: list[int]) -> None:
    found = Counter(backend.task_id for backend in compute_round_robin_cycle(route(tuple(weights)), OVERLAY))
    total = sum(weights)
    for i, weight in enumerate(weights):
        share = found.get(f"t{i}", 0) / sum(found.values())
        assert abs(share - weight / total) < 0.02


def test_prefer_local_uses_only_local_backends_if_any_exist() -> None:
    assert {b.node_id for b in compute_round_robin_cycle(route((1, 1), prefer_local=True), OVERLAY)} == {"n1"}
    assert {b.node_id for b in compute_round_robin_cycle(route((0, 1), prefer_local=True), OVERLAY)} == {"n2"}


def test_kernel_support_for_policies_and_backends_is_detected() -> None:
    assert kernel_can_balance(route((1,), strategy="ip-hash"), OVERLAY)
    assert not kernel_can_balance(route((1,), strategy="least-connections"), OVERLAY)
    assert not kernel_can_balance(route((1,), proxy_protocol=True), OVERLAY)
    assert not kernel_can_balance(route((1,), sticky_s=5.0), OVERLAY)
    external = Backend("192.0.2.1:80", "", 80, "192.0.2.1", 80)
    assert kernel_can_balance(Route("s", BalancingPolicy(), (external,), (1,)), OVERLAY)
    assert not kernel_can_balance(Route("s", BalancingPolicy(checked=True), (external,), (1,)), OVERLAY)
    assert kernel_can_balance(route((1,), checked=True), OVERLAY)
    outside_the_overlay = Backend("t", "n1", 80, "172.17.0.2", 80)
    assert not kernel_can_balance(Route("s", BalancingPolicy(), (outside_the_overlay,), (1,)), OVERLAY)


def summarize_commands(commands: list[Command]) -> list[str]:
    """Each command as `verb kind name`."""
    found = []
    for command in commands:
        ((verb, described),) = command.items()
        ((kind, fields),) = described.items()
        found.append(f"{verb} {kind} {fields.get('chain') or fields.get('name')}")
    return found


def test_without_policies_only_the_first_packet_of_a_connection_passes_any_chain() -> None:
    feed = overlay_cluster()
    serve(feed, "web", {"10.244.0.2": "n1"}, host_port=8080)
    found = RulesetCompiler("n1").update(feed.state, {"web"}, {})
    assert found is not None
    # That is what chains of type nat see (nft(8), "chain types").
    assert {chain.hook.kind for chain in found.chains.values() if chain.hook is not None} == {"nat"}


def test_a_removed_backend_changes_one_chain_per_frontend_and_nothing_else() -> None:
    feed = overlay_cluster()
    serve(feed, "web", {"10.244.0.2": "n1", "10.244.1.2": "n2"}, host_port=8080)
    serve(feed, "api", {"10.244.0.3": "n1"})
    compiler = RulesetCompiler("n1")
    before = compiler.update(feed.state, set(feed.state.apps), {})
    assert before is not None
    address = feed.state.services["web"].virtual_ip
    chain = f"service_{address.replace('.', '_')}_tcp_80"
    assert before.sets[ADDRESSES].elements[address, "tcp", 80] == chain
    assert before.sets[PORTS].elements == {("tcp", 8080): "published_tcp_8080"}
    feed.accepted(c.RemoveTasks([feed.tasks("web")[1].id]))
    after = compiler.update(feed.state, {"web"}, {})
    assert after is not None
    assert sorted(summarize_commands(diff_rulesets(before, after))) == sorted(
        [f"flush chain {chain}", f"add rule {chain}", "flush chain published_tcp_8080", "add rule published_tcp_8080"]
    )
    assert diff_rulesets(after, after) == []
    again = RulesetCompiler("n1").update(feed.state, set(feed.state.apps), {})
    assert again == after


def test_a_published_port_held_by_another_program_is_not_redirected() -> None:
    feed = overlay_cluster()
    serve(feed, "web", {"10.244.0.2": "n1"}, host_port=8080)
    compiler, port = RulesetCompiler("n1"), PublishedPort(8080, "tcp")
    theirs = compiler.update(feed.state, {"web"}, {}, {port})
    assert theirs is not None
    assert not theirs.sets[PORTS].elements
    assert theirs.sets[ADDRESSES].elements, "the virtual address is not affected"
    free = compiler.update(feed.state, set(), {}, set())
    assert free is not None
    assert free.sets[PORTS].elements == {("tcp", 8080): "published_tcp_8080"}
    assert compiler.update(feed.state, set(), {}, {port}) == theirs


def test_a_port_published_at_one_address_is_redirected_on_the_node_that_has_it() -> None:
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    serve(feed, "web", {"10.244.0.2": "n1"}, host_port=8080, host_address="192.0.2.1")
    for name, address in (("local", "127.0.0.1"), ("six", "2001:db8::1")):
        serve(feed, name, {"10.244.0.3": "n1"}, host_port=8080, host_address=address, protocol="udp")
    found = compiler.update(feed.state, set(feed.state.apps), {})
    assert found is not None
    assert not found.sets[PORTS].elements
    name = found.sets[ADDRESSES].elements["192.0.2.1", "tcp", 8080]
    assert name == "published_192_0_2_1_tcp_8080"
    assert found.chains[name].rules[0][0] == expressions.TARGET_IS_THIS_NODE
    assert len(found.sets[ADDRESSES].elements) == 4, "one for each virtual address, too"


def test_an_address_that_the_kernel_cannot_balance_goes_to_the_proxy_once_it_listens() -> None:
    feed = overlay_cluster()
    serve(feed, "web", {"10.244.0.2": "n1"}, host_port=8080)
    feed.accepted(c.UpdateService(name="web", load_balancing_strategy="least-connections"))
    frontend = VirtualAddressPort(feed.state.services["web"].virtual_ip, 80, "tcp")
    compiler = RulesetCompiler("n1")
    unserved = compiler.update(feed.state, {"web"}, {})
    assert unserved is not None
    assert not unserved.sets[ADDRESSES].elements
    assert not unserved.sets[PORTS].elements
    served = compiler.update(feed.state, set(), {frontend: 40000})
    assert served is not None
    (name,) = served.sets[ADDRESSES].elements.values()
    assert {"family": "ip", "addr": "10.244.0.1", "port": 40000} in [
        expression["dnat"] for expression in served.chains[str(name)].rules[0] if "dnat" in expression
    ]


def test_policies_apply_to_both_families() -> None:
    """A rule that allows an IPv4 range allows no IPv6 address."""
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    serve(feed, "web", {"10.244.0.2": "n1"})
    serve(feed, "db", {"10.244.1.3": "n2"})
    compiler.update(feed.state, {"web", "db"}, {})
    assert not compiler.ruleset6.chains
    add_ipv6(feed)
    rules = [{"from": [{"ip_block": "10.0.0.0/8"}]}, {"from": [{"selector": {"labels": {"app": "db"}}}]}]
    feed.accepted(c.CreateNetworkPolicy(policy(selector={"labels": {"app": "web"}}, ingress_rules=rules)))
    compiler.update(feed.state, {"web", "db"}, {})
    sets = compiler.ruleset6.sets
    assert set(sets["closed_ingress"].elements) == {"fd12:0:0:0::2"}
    (first,) = (sets[name].elements for name in sets if name.endswith("ingress_0"))
    (second,) = (sets[name].elements for name in sets if name.endswith("ingress_1"))
    assert (set(first), set(second)) == (set(), {"fd12:0:0:1::3/128"})
    assert set(sets["nodes"].elements) == {"fd12::1", "fd12:0:0:1::1"}


def test_the_machines_own_networks_within_a_range_are_excluded() -> None:
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    own = [HostNetwork(subnet, "eth0") for subnet in ("10.244.9.0/24", "10.245.7.0/24", "192.168.0.0/16", "10.0.0.0/8")]
    ruleset = compiler.update(feed.state, set(), {}, own_networks=own)
    assert ruleset is not None
    rejecting = ruleset.chains["prerouting"].rules[-1]
    inside = [{"prefix": {"addr": address, "len": 24}} for address in ("10.244.9.0", "10.245.7.0")]
    assert [
        expression["match"]["right"] for expression in rejecting if expression.get("match", {}).get("op") == "!="
    ] == inside
    translating = [rule for rule in ruleset.chains["postrouting"].rules if {"snat": {"addr": "10.244.0.1"}} in rule]
    assert [rule[1]["match"]["right"] for rule in translating if rule[1]["match"]["op"] == "=="][:2] == inside
    assert compiler.update(feed.state, set(), {}) != ruleset


def test_a_node_outside_of_the_overlay_has_no_rules() -> None:
    feed = overlay_cluster()
    assert RulesetCompiler("n9").update(feed.state, set(), {}) is None


def _apply_by_nft(commands: list[Command]) -> None:
    done = subprocess.run(
        ["nft", "-j", "-f", "-"], input=json.dumps({"nftables": commands}), text=True, capture_output=True
    )
    assert done.returncode == 0, done.stderr


def _apply_by_netlink(commands: list[Command]) -> bool:
    """Returns False if `encoding` does not support the commands."""
    transaction = netlink_encoding.encode_transaction(commands)
    if transaction is None:
        return False
    netlink.apply_transaction(transaction)
    return True


def _read_ruleset_words() -> list[str]:
    """The words of the kernel's ruleset, sorted because the elements of sets have no order."""
    done = subprocess.run(["nft", "-s", "list", "ruleset"], text=True, capture_output=True, check=True)
    return sorted(done.stdout.replace(",", " ").split())


@pytest.mark.lab
@pytest.mark.needs("root", "nft")
def test_incremental_changes_produce_the_same_kernel_table_as_a_full_ruleset(own_network: None) -> None:
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    web = serve(feed, "web", {"10.244.0.2": "n1", "10.244.1.2": "n2"}, host_port=8080)
    serve(feed, "db", {"10.244.0.3": "n1"}, port=5432, host_port=5432, host_address="192.0.2.1")
    add_ipv6(feed)
    blocks = [{"ip_block": block} for block in ("10.0.0.0/9", "fd12:0:0:1::/64")]
    rules = [{"ports": [{"port_min": 80, "port_max": 90}, {"protocol": "ICMP"}], "from": blocks}]
    own = [ServicePort(53, host_port=5353, protocol="udp")]
    steps: list[c.AnyCommand] = [
        c.CreateNetworkPolicy(policy(selector={"labels": {"app": "web"}}, ingress_rules=rules, traffic_logging=True)),
        c.UpdateService(name="web", load_balancing_strategy="random"),
        c.UpdateService(name="web", load_balancing_strategy="ip-hash", prefer="local"),
        c.CreateService(name="own", ports=own, endpoints=[GivenEndpoint("192.0.2.1")]),
        c.UpdateNetworkPolicy(
            policy(egress_rules=[{"to": [{"selector": {"labels": {"app": "db"}}}]}], policy_types=["egress"])
        ),
        c.RemoveTasks([web[0]]),
        c.DeleteService("own"),
        c.DeleteNetworkPolicy("p"),
        c.DeleteApp("web"),
    ]
    known: tuple[Ruleset, ...] = ()
    by_netlink = 0
    for step in [None, *steps]:
        if step is not None:
            feed.accepted(step)
        first = compiler.update(feed.state, {"web", "db"}, {})
        assert first is not None
        wanted = (first, compiler.ruleset6)
        for old, new in zip(known or (None, None), wanted, strict=True):
            commands = make_replace_table_commands(new) if old is None else diff_rulesets(old, new)
            if _apply_by_netlink(commands):
                by_netlink += 1
            else:
                _apply_by_nft(commands)
        known = wanted
        changed = _read_ruleset_words()
        chains = {(each.family.table, name) for each in wanted for name in each.chains}
        assert netlink.list_chains(TABLE) == chains
        assert set(netlink.read_counters("ip", TABLE)) == first.counters
        for new in wanted:
            _apply_by_nft(make_replace_table_commands(new))
        assert _read_ruleset_words() == changed, step
    assert by_netlink >= 4, "changed backends and strategies"


_CONNECT = """
import socket, sys
for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
    with socket.socket(socket.AF_INET, kind) as client:
        client.settimeout(60)
        try:
            client.connect((sys.argv[1], 80))
            client.send(b"?")
            client.recv(1)
        except OSError as error:
            print(type(error).__name__)
"""


@pytest.mark.lab
@pytest.mark.needs("root", "nft")
def test_a_virtual_address_without_backends_is_rejected_for_local_and_forwarded_connections(
    own_network: None,
) -> None:
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    (task_id,) = serve(feed, "web", {"10.244.0.2": "n1"})
    address = feed.state.services["web"].virtual_ip
    feed.accepted(c.RemoveTasks([task_id]))
    unserved = compiler.update(feed.state, {"web"}, {})
    assert unserved is not None
    _apply_by_nft(make_replace_table_commands(unserved))
    with subprocess.Popen(["unshare", "--net", "sleep", "600"]) as other:
        inside = ["nsenter", f"--net=/proc/{other.pid}/ns/net"]
        try:
            wait_until(lambda: os.readlink(f"/proc/{other.pid}/ns/net") != os.readlink("/proc/thread-self/ns/net"), 60)
            _run_ip("link set lo up")
            _run_ip("link add near type veth peer name far")
            _run_ip(f"link set far netns {other.pid}")
            for within, link, own in (([], "near", "10.244.0.1"), (inside, "far", "10.244.0.9")):
                _run_ip(f"address add {own}/24 dev {link}", within)
                _run_ip(f"link set {link} up", within)
            _run_ip("route add default via 10.244.0.9")
            _run_ip("route add default via 10.244.0.1", inside)
            subprocess.run(["sysctl", "-qw", "net.ipv4.ip_forward=1"], check=True)
            for within in ([], inside):
                argv = [*within, sys.executable, "-c", _CONNECT, address]
                errors = subprocess.run(argv, capture_output=True, text=True, check=True).stdout.split()
                # For a local sender, sending the rejected datagram fails already.
                datagram_error = "ConnectionRefusedError" if within else "PermissionError"
                assert errors == ["ConnectionRefusedError", datagram_error], within
        finally:
            other.kill()


def _run_ip(words: str, within: Sequence[str] = ()) -> None:
    subprocess.run([*within, "ip", *words.split()], check=True)


@pytest.mark.lab
@pytest.mark.needs("root", "nft")
def test_a_rejected_transaction_changes_nothing(own_network: None) -> None:
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    serve(feed, "web", {"10.244.0.2": "n1"})
    first = compiler.update(feed.state, {"web"}, {})
    assert first is not None
    _apply_by_nft(make_replace_table_commands(first))
    before, generation = _read_ruleset_words(), netlink.read_generation()
    (chain,) = (name for name in first.chains if name.startswith("service_"))
    table = {"family": "ip", "table": TABLE}
    with pytest.raises(NftError, match="No such file or directory"):
        _apply_by_netlink(
            [{"flush": {"chain": {**table, "name": chain}}}, {"flush": {"chain": {**table, "name": "none"}}}]
        )
    assert (_read_ruleset_words(), netlink.read_generation()) == (before, generation)
    assert _apply_by_netlink([{"flush": {"chain": {**table, "name": chain}}}])
    assert netlink.read_generation() != generation


def test_unsupported_commands_are_left_to_nft() -> None:
    table = {"family": "ip", "table": TABLE}
    supported: Command = {"flush": {"chain": {**table, "name": "a"}}}
    assert netlink_encoding.encode_transaction([supported]) is not None
    assert netlink_encoding.encode_transaction([]) is None
    unsupported: list[Command] = [
        {"add": {"chain": {**table, "name": "a", "type": "nat", "hook": "output", "prio": 0, "policy": "accept"}}},
        {"add": {"element": {**table, "name": "a", "elem": [{"prefix": {"addr": "10.0.0.0", "len": 8}}]}}},
        {"add": {"rule": {**table, "chain": "a", "expr": [{"accept": None}]}}},
        {"flush": {"set": {**table, "name": "a"}}},
    ]
    assert [netlink_encoding.encode_transaction([supported, command]) for command in unsupported] == [None] * 4


@pytest.mark.parametrize("is_seen_away", [True, False])
def test_a_rejoined_node_has_no_rules_for_apps_deleted_meanwhile(is_seen_away: bool) -> None:
    """Its containers with the addresses of those apps would be unreachable on their own node."""
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    (task_id,) = serve(feed, "db", {"10.244.1.2": "n2"}, host_port=8080, networks=["back"])
    compiler.update(feed.state, feed.state.apps, {})
    about = feed.state.nodes["n1"].facts
    feed.accepted(c.DeleteApp("db"), c.RemoveNode("n1", force=True))
    feed.report(TaskStatus(state=TaskState.STOPPED, final=True), task_id)
    if is_seen_away:
        assert compiler.update(feed.state, {"db"}, {}) is None
    feed.accepted(c.AddNode("n3", about), c.AddNode("n1", about), c.StartNode("n1", boot_id="b", facts=about))
    serve(feed, "web", {"10.244.1.2": "n2"})
    touched = {"web"} if is_seen_away else {"db", "web"}
    rules = compiler.update(feed.state, touched, {})
    assert rules is not None
    assert not rules.sets[PORTS].elements
    assert "isolated" not in rules.sets or not rules.sets["isolated"].elements
