"""Tests virtual addresses that forward all ports to replicas, in the compiler and in the real kernel."""

import socket
import subprocess
from contextlib import ExitStack

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import Port
from consensus.model.task import Health, TaskState
from consensus.model.tenant import Tenant
from runtime.network.nft import conntrack, netlink_encoding
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.load_balancing import ALL_PORTS
from runtime.network.nft.ruleset import diff_rulesets, make_replace_table_commands
from tests.runtime.network.named_cluster import STACK, NamedCluster
from tests.runtime.network.nft.kernel import Wiring
from tests.runtime.network.nft.overlay_state import policy
from tests.runtime.network.nft.test_compiler import _read_ruleset_words
from tests.runtime.network.nft.test_large_rulesets import apply_rules

HEALTHY, STARTING = Health.HEALTHY, Health.STARTING
needs_kernel = pytest.mark.needs("root", "nft")


def update(compiler, cluster):
    return compiler.update(cluster.state, cluster.state.task_owners, {})


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["deploy", "add", "heal", "retire", "stop", "delete"]), st.integers(0, 5))))
@settings(deadline=None, max_examples=25)
def test_incrementally_updated_rules_equal_rebuilt_ones(steps):
    cluster, compiler, touched = NamedCluster(), RulesetCompiler("n1"), set()
    cluster.fsm.add_app_change_listener(touched.update)
    for step, number in [("deploy", 0), *steps]:
        name = "ab"[number % 2]
        running = [task.status.ip_address for task in cluster.tasks(name) if task.status.state is TaskState.RUNNING]
        if name not in cluster.state.apps:
            if not cluster.tasks(name):
                cluster.deploy(name, STARTING, aliases=["both"], **STACK)
        elif step == "add":
            cluster.add_replica(name, STARTING)
        elif step == "delete":
            cluster.accepted(c.DeleteApp(name))
        elif running and step == "retire":
            cluster.retire(running[number % len(running)])
        elif running:
            status = {"state": TaskState.STOPPED} if step == "stop" else {"health": HEALTHY}
            cluster.change(running[number % len(running)], **status)
        followed = compiler.update(cluster.state, set(touched), {})
        touched.clear()
        anew = update(RulesetCompiler("n1"), cluster)
        assert (followed.chains, followed.sets[ALL_PORTS]) == (anew.chains, anew.sets[ALL_PORTS])


def test_stored_stacks_get_their_rules_when_the_cluster_reaches_level_4():
    cluster, compiler = NamedCluster(3), RulesetCompiler("n1")
    cluster.deploy("api", HEALTHY, **STACK)
    cluster.deploy("plain", HEALTHY)
    assert not update(compiler, cluster).sets[ALL_PORTS].elements
    upgraded = replace(cluster.state, cluster=replace(cluster.state.cluster, feature_level=LEVEL))
    assert list(compiler.update(upgraded, (), {}).sets[ALL_PORTS].elements) == [cluster.get_virtual_ip("api")]


@pytest.mark.lab
@needs_kernel
def test_all_ports_route_to_the_replicas_that_get_traffic(own_network):
    cluster, compiler = NamedCluster(), RulesetCompiler("n1")
    (client,) = cluster.deploy("front", HEALTHY, **STACK)
    first, second = cluster.deploy("api", STARTING, STARTING, ports=[Port(53)], **STACK)
    address = cluster.get_virtual_ip("api")
    with ExitStack() as stack:
        wiring = Wiring([client, first, second], stack)

        def reached():
            before, after = compiler.ruleset, update(compiler, cluster)
            assert before is None or netlink_encoding.encode_transaction(diff_rulesets(before, after)), (
                "without the command nft"
            )
            wiring.load(compiler)
            found = set()
            for protocol in ("tcp", "udp"):
                for port in (53, 54):
                    arrivals = {wiring.follow(client, (address, port), protocol) for _ in range(2)} - {None}
                    assert {at for _, at in arrivals} <= {port}
                    found.add(frozenset(host for host, _ in arrivals))
            listed = _read_ruleset_words()
            wiring.load(compiler, whole=True)
            assert _read_ruleset_words() == listed
            (hosts,) = found
            return hosts

        assert reached() == {first, second}
        cluster.change(second, health=HEALTHY)
        assert reached() == {second}
        cluster.change(second, state=TaskState.STOPPING)
        assert reached() == {first}
        cluster.change(first, state=TaskState.STOPPING)
        assert reached() == set()


@pytest.mark.lab
@needs_kernel
def test_networks_tenants_and_policies_apply_to_the_address_as_to_the_replicas(own_network):
    cluster, compiler = NamedCluster(), RulesetCompiler("n1")
    about = {"owner_id": "u1", "namespaces": ["acme"], "isolation_level": "hard", "created_at_s": 1.0}
    cluster.accepted(c.CreateTenant(Tenant(id="acme", name="acme", updated_at_s=1.0, **about)))
    apps = {
        "web": {"networks": ["front"]},
        "api": {"networks": ["front", "back"]},
        "db": {"networks": ["back"], "internal": True},
        "open": {},
        "acme/own": {"namespace": "acme"},
    }
    hosts = {name: cluster.deploy(name, STARTING, **STACK, **more)[0] for name, more in apps.items()}
    assert cluster.state.is_namespace_isolated("acme")
    rules = [{"ports": [{"port_min": 53}], "from": [{"selector": {"labels": {"app": "web"}}}]}]
    cluster.accepted(c.CreateNetworkPolicy(policy(selector={"labels": {"app": "api"}}, ingress_rules=rules)))
    with ExitStack() as stack:
        wiring = Wiring(list(hosts.values()), stack)
        update(compiler, cluster)
        wiring.load(compiler)

        def list_allowed(find_address):
            return {
                (client, server, port)
                for client in hosts
                for server in hosts.keys() - {client}
                for port in (53, 54)
                if wiring.follow(hosts[client], (find_address(server), port), "tcp") == (hosts[server], port)
            }

        pairs = [("api", "web"), ("api", "db"), ("open", "web"), ("open", "db")]
        pairs += [(client, "open") for client in ("web", "api", "db")]
        expected = {("web", "api", 53), *((*pair, port) for pair in pairs for port in (53, 54))}
        assert list_allowed(cluster.get_virtual_ip) == list_allowed(hosts.get) == expected


@pytest.mark.lab
@needs_kernel
def test_an_existing_udp_flow_is_redirected_after_an_update(own_network):
    cluster, compiler = NamedCluster(), RulesetCompiler("n1")
    (old,) = cluster.deploy("statsd", HEALTHY, **STACK)
    new = "10.244.0.3"
    setup = [
        "link set lo up",
        "route add 10.245.0.0/16 dev lo",
        *(f"address add {each}/32 dev lo" for each in (old, new)),
    ]
    subprocess.run(["ip", "-batch", "-"], input="\n".join(setup), text=True, check=True)

    def load():
        apply_rules(make_replace_table_commands(update(compiler, cluster)))
        overlay, frontends = compiler.take_changed_udp_backends()
        return conntrack.delete_stale_udp_entries(frontends, overlay)

    with ExitStack() as stack:
        client, *servers = (stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(3))
        for server, address in zip(servers, (old, new), strict=True):
            server.bind((address, 8125))
            server.settimeout(60)
        load()
        client.connect((cluster.get_virtual_ip("statsd"), 8125))
        client.send(b"1")
        assert servers[0].recv(1) == b"1"
        cluster.retire(old)
        assert load() == 0, "the only replica drains"
        assert cluster.add_replica("statsd") == new
        assert load() == 1
        client.send(b"2")
        assert servers[1].recv(1) == b"2"
