"""Tests that no stored text can break the nftables ruleset, expose a container or alter another object's rules."""

import json
import subprocess
import zlib
from contextlib import ExitStack

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.network_policy import IngressRule, NetworkPolicy, Peer, PortRange, Selector
from consensus.model.service import GivenEndpoint, ServicePort
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.policy_check import PolicyCheck, find_allowed_clients
from runtime.network.routes import Backend, compute_service_routes
from tests.consensus.making import spec
from tests.runtime.network.nft.kernel import NODE, Wiring, shown_failures
from tests.runtime.network.nft.overlay_state import add_ipv6, overlay_cluster, serve
from tests.runtime.network.nft.test_large_rulesets import needs_kernel

DB, WEB, ODD, SERVER = "10.244.0.2", "10.244.0.3", "10.244.0.4", "192.0.2.50"
SAME_CRC = ("plumless", "buckeroo")
TEXT = st.text(st.sampled_from('a1 \n\0"\\$@%*;{}#/é'), max_size=6)
NAMES = st.one_of(TEXT.map("p{}".format), st.sampled_from(["p\n", "$x", "@nodes", "é" * 200, SAME_CRC[1]]))
PROTOCOLS = st.sampled_from(["UDP", "tcp", "udp\n", "TCP\n", "icmp\n", "\u0131cmp", "\u0130CMP"])
ZONED = st.builds(
    "{}%{}x".format, st.sampled_from(["fe80::1", "::1", "2001:db8::4"]), TEXT.filter(lambda t: not {*t} & {*"%/"})
)
RANGES = st.one_of(
    ZONED,
    st.sampled_from(
        ["::%x/0", "::/0", "::ffff:10.0.0.0/104", "255.255.255.255", "11.0.0.0/255.0.0.0", "::", "0.0.0.0"]
    ),
)
slow = settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])


@pytest.fixture
def wiring(own_network):
    with ExitStack() as stack:
        yield Wiring([DB, WEB, ODD, SERVER], stack)


def make_ingress_policy(name, app, *rules):
    selector = Selector({"app": app})
    return NetworkPolicy(name=name, selector=selector, ingress_rules=list(rules), traffic_logging=True)


def cluster():
    feed = overlay_cluster()
    for app, address in (("db", DB), ("web", WEB), ("odd", ODD)):
        serve(feed, app, {address: "n1"}, port=53, protocol="udp", host_port=5353 if app == "web" else None)
    add_ipv6(feed)
    from_web = IngressRule([PortRange("udp", 53)], [Peer(selector=Selector({"app": "web"}))])
    feed.accepted(c.CreateNetworkPolicy(make_ingress_policy(SAME_CRC[0], "db", from_web)))
    return feed


def load(wiring, state):
    compiler = RulesetCompiler("n1")
    with shown_failures() as failures:
        compiler.update(state, (), {})
    wiring.load(compiler, whole=True)
    assert wiring.follow(WEB, (DB, 53)) == (DB, 53)
    assert wiring.follow(WEB, (DB, 54)) is None
    assert wiring.follow(ODD, (DB, 53)) is None
    assert wiring.follow(SERVER, (NODE, 5353)) == (WEB, 53)
    return failures


@needs_kernel
@given(NAMES, PROTOCOLS, st.none() | RANGES)
@example(SAME_CRC[1], "tcp", None)
@example("p\n", "udp\n", None)
@example("p", "UDP", "::%x/0")
@slow
def test_a_stored_policy_concerns_only_its_containers(wiring, name, protocol, block):
    assert zlib.crc32(SAME_CRC[0].encode()) == zlib.crc32(SAME_CRC[1].encode())
    feed = cluster()
    rule = IngressRule([PortRange(protocol)], [] if block is None else [Peer(ip_block=block)])
    policies = feed.state.network_policies.set(name, make_ingress_policy(name, "odd", rule))
    failures = load(wiring, replace(feed.state, network_policies=policies))
    assert (wiring.follow(WEB, (ODD, 53)) is not None) == (protocol == "UDP" and block is None)
    is_faulty = protocol not in ("UDP", "tcp") or "%" in (block or "")
    assert failures == ({f"network policy {name}"} if is_faulty else set())
    listed = subprocess.run(["nft", "-j", "list", "ruleset"], capture_output=True, check=True).stdout
    rules = [item["rule"]["expr"] for item in json.loads(listed)["nftables"] if "rule" in item]
    prefixes = {part["log"]["prefix"] for rule in rules for part in rule if "log" in part}
    assert len({prefix for prefix in prefixes if prefix.startswith("drop ")}) == 2
    assert all(prefix.isprintable() and prefix.count(" ") == 1 for prefix in prefixes)


@needs_kernel
@given(st.one_of(ZONED, TEXT.filter(bool).map(f"{SERVER}{{}}x".format)))
@example(f"{SERVER}\n")
@settings(slow, max_examples=15)
def test_only_the_service_with_an_unreadable_endpoint_is_omitted(wiring, address):
    feed = cluster()
    feed.accepted(c.CreateService(name="out", ports=[ServicePort(53, host_port=5354, protocol="udp")]))
    for given_address, expected in ((SERVER, (SERVER, 53)), (address, None)):
        service = replace(feed.state.services["out"], endpoints=[GivenEndpoint(given_address)])
        failures = load(wiring, replace(feed.state, services=feed.state.services.set("out", service)))
        assert wiring.follow(WEB, (NODE, 5354)) == expected
        assert len(failures) == (expected is None)


@needs_kernel
@given(ZONED)
@settings(slow, max_examples=10)
def test_a_host_address_with_a_zone_stays_out_of_the_rules(wiring, address):
    feed = cluster()
    serve(feed, "zoned", {"10.244.0.9": "n1"}, port=53, protocol="udp", host_port=5355, host_address=address)
    load(wiring, feed.state)
    assert wiring.follow(SERVER, (NODE, 5355)) is None


@pytest.mark.parametrize("address", ["::1%0", "::1%lo", "fe80::1%2", "fe80::1%a\nb", "::ffff:127.0.0.1"])
def test_other_spellings_of_a_host_address_are_refused_and_never_opened(address):
    """They would pass the check for conflicts, and then race with the owner of the port for its socket."""
    assert [field for field, _ in spec("a", ports=[Port(80, 81, host_address=address)]).problems()] == [
        "ports[0].host_address"
    ]
    feed = overlay_cluster()
    serve(feed, "old", {WEB: "n1"}, host_port=81, host_address=address)
    with shown_failures() as failures:
        (frontend,) = compute_service_routes(feed.state, feed.state.services["old"])
    assert (frontend.port, failures) == (80, {"app old"})


def test_a_link_local_host_address_may_name_its_interface():
    assert not list(spec("a", ports=[Port(80, 81, host_address="fe80::1%eth0.5")]).problems())


def test_the_proxies_admit_no_client_by_a_range_with_a_zone():
    feed = cluster()
    feed.accepted(c.CreateNetworkPolicy(make_ingress_policy("p", "odd", IngressRule([], [Peer(ip_block="::%x/0")]))))
    backend = Backend(feed.tasks("odd")[0].id, "n1", 53, ODD, 53)
    assert find_allowed_clients(feed.state, [backend]).admitted == frozenset()
    assert not PolicyCheck("n1").allows(feed.state, "2001:db8::1", backend, Port(53, 53).published)
