"""Tests network policy checks for proxied connections, with Kubernetes semantics."""

from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.published_port import PublishedPort
from runtime.network.policy_check import AllowedClients, PolicyCheck, find_allowed_clients
from runtime.network.routes import Backend, VirtualAddressPort
from tests.consensus.making import running, spec
from tests.runtime.network.nft.overlay_state import add_ipv6, overlay_cluster, policy, serve

WEB, DB, OTHER = "10.244.0.2", "10.244.1.2", "10.244.1.3"
OUTSIDE = "192.0.2.7"
PUBLISHED = PublishedPort(8080, "tcp")
OF_WEB = {"selector": {"labels": {"app": "web"}}}


@pytest.mark.parametrize(
    ("policies", "allowed"),
    [
        ([], {(OUTSIDE, "web"), (DB, "web"), (WEB, "db"), (OTHER, "db")}),
        ([{**OF_WEB}], {(WEB, "db"), (OTHER, "db")}),
        ([{**OF_WEB, "ingress_rules": [{}]}], {(OUTSIDE, "web"), (DB, "web"), (WEB, "db"), (OTHER, "db")}),
        (
            [{**OF_WEB, "ingress_rules": [{"from": [{"ip_block": "192.0.2.0/24"}]}]}],
            {(OUTSIDE, "web"), (WEB, "db"), (OTHER, "db")},
        ),
        (
            [
                {**OF_WEB, "ingress_rules": [{"from": [{"selector": {"labels": {"app": "db"}}}]}]},
                {**OF_WEB, "name": "q", "ingress_rules": [{"from": [{"ip_block": "192.0.2.7/32"}]}]},
            ],
            {(OUTSIDE, "web"), (DB, "web"), (WEB, "db"), (OTHER, "db")},
        ),
        (
            [
                {
                    **OF_WEB,
                    "egress_rules": [{"from": [{"selector": {"labels": {"app": "other"}}}]}],
                    "policy_types": ["egress"],
                }
            ],
            {(OUTSIDE, "web"), (DB, "web"), (OTHER, "db")},
        ),
        ([{**OF_WEB, "ingress_rules": [{"ports": [{"port_min": 81, "port_max": 90}]}]}], {(WEB, "db"), (OTHER, "db")}),
        (
            [{**OF_WEB, "ingress_rules": [{"ports": [{"port_min": 70, "port_max": 90}]}]}],
            {(OUTSIDE, "web"), (DB, "web"), (WEB, "db"), (OTHER, "db")},
        ),
        ([{**OF_WEB, "ingress_rules": [{"ports": [{"protocol": "udp"}]}]}], {(WEB, "db"), (OTHER, "db")}),
        ([{"selector": {}, "policy_types": ["ingress", "egress"]}], set()),
        ([{"namespace": "shop"}], {(OUTSIDE, "web"), (DB, "web"), (WEB, "db"), (OTHER, "db")}),
        ([{"namespace": "default"}], set()),
        (
            [{"namespace": "default", "ingress_rules": [{"from": [{"selector": {"labels": {"app": "web"}}}]}]}],
            {(WEB, "db")},
        ),
        (
            [
                {
                    **OF_WEB,
                    "ingress_rules": [{"from": [{"selector": {"namespace": "*"}}, {"selector": {"namespace": "x"}}]}],
                }
            ],
            {(DB, "web"), (WEB, "db"), (OTHER, "db")},
        ),
    ],
)
def test_policies_allow_the_right_connections(policies: list[dict[str, Any]], allowed: set[tuple[str, str]]) -> None:
    feed = overlay_cluster()
    targets = {
        "web": Backend(serve(feed, "web", {WEB: "n1"})[0], "n1", 80, WEB, 80),
        "db": Backend(serve(feed, "db", {DB: "n2"})[0], "n2", 80, DB, 80),
    }
    serve(feed, "other", {OTHER: "n2"})
    for fields in policies:
        feed.accepted(c.CreateNetworkPolicy(policy(**fields)))
    check = PolicyCheck("n1")
    attempts = [(OUTSIDE, "web"), (DB, "web"), (WEB, "db"), (OTHER, "db")]
    assert {pair for pair in attempts if check.allows(feed.state, pair[0], targets[pair[1]], PUBLISHED)} == allowed
    clients = {name: find_allowed_clients(feed.state, [target]) for name, target in targets.items()}
    assert {(client, name) for client, name in attempts if _may_connect(clients[name], client)} == allowed
    assert check.allows(feed.state, "127.0.0.1", targets["web"], PUBLISHED)
    assert check.allows(feed.state, feed.state.nodes["n1"].facts.address, targets["web"], PUBLISHED)


def test_a_container_does_not_evade_its_policy_by_ipv6() -> None:
    feed = overlay_cluster()
    serve(feed, "web", {WEB: "n1"})
    target = Backend(serve(feed, "db", {DB: "n2"})[0], "n2", 80, DB, 80)
    add_ipv6(feed)
    clients = {"fd12:0:0:0::2", "fe80::2", "2001:db8::7"}

    def find_allowed() -> set[str]:
        return {client for client in clients if PolicyCheck("n1").allows(feed.state, client, target, PUBLISHED)}

    assert find_allowed() == clients
    feed.accepted(c.CreateNetworkPolicy(policy(**OF_WEB, policy_types=["egress"])))
    assert find_allowed() == {"2001:db8::7"}


@pytest.mark.parametrize("internal", [False, True])
def test_an_internal_container_reaches_no_external_endpoint_through_a_published_port(internal: bool) -> None:
    feed = overlay_cluster()
    feed.accepted(c.DeployApp(spec("db", 2, internal=internal)))
    for task, (node_id, address) in zip(feed.tasks("db"), (("n1", WEB), ("n2", DB)), strict=True):
        feed.accepted(c.PlaceTasks([c.Placement(task.id, node_id)]))
        feed.report(replace(running(), ip_address=address), task.id)
    replica = Backend(serve(feed, "other", {OTHER: "n2"})[0], "n2", 80, OTHER, 80)
    add_ipv6(feed)
    strangers = {OUTSIDE, "2001:db8::7"}
    clients = {*strangers, "fe80::2", *(address for task in feed.tasks("db") for address in task.addresses)}

    def find_allowed(backend: Backend) -> set[str]:
        return {client for client in clients if PolicyCheck("n1").allows(feed.state, client, backend, PUBLISHED)}

    assert find_allowed(replica) == clients
    assert find_allowed(Backend("", "", 80, "198.51.100.9", 80)) == (strangers if internal else clients)


def _may_connect(clients: AllowedClients, client: str) -> bool:
    if client in clients.refused:
        return False
    return clients.admitted is None or any(ip_address(client) in ip_network(each) for each in clients.admitted)


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"ingress_rules": [{"from": [{}]}]}, "ingress_rules[0].from[0]"),
        ({"ingress_rules": [{"from": [{"ip_block": "web"}]}]}, "ingress_rules[0].from[0].ip_block"),
        ({"egress_rules": [{"ports": [{"port_min": 9, "port_max": 8}]}]}, "egress_rules[0].ports[0].port_max"),
        ({"egress_rules": [{"ports": [{"protocol": "icmp", "port_min": 9}]}]}, "egress_rules[0].ports[0].port_min"),
        ({"ingress_rules": [{}], "policy_types": ["egress"]}, "policy_types"),
        (
            {"egress_rules": [{"to": [{"ip_block": "10.0.0.0/8"}], "from": [{"ip_block": "10.0.0.0/8"}]}]},
            "egress_rules[0]",
        ),
    ],
)
def test_a_validation_error_names_the_field(fields: dict[str, Any], path: str) -> None:
    assert [where for where, _ in policy(**fields).problems()] == [path]


@pytest.mark.parametrize("guard", ["internal", "egress"])
def test_an_unknown_client_is_restricted_like_the_containers_that_start_on_its_node(guard: str) -> None:
    feed, check, client = overlay_cluster(), PolicyCheck("n1"), "10.244.0.9"
    outside, frontend = Backend("", "", 80, OUTSIDE, 80), VirtualAddressPort("10.96.0.9", 80, "tcp")
    if guard == "egress":
        feed.accepted(c.CreateNetworkPolicy(policy(policy_types=["egress"])))
    assert check.allows(feed.state, client, outside, frontend)
    feed.accepted(c.DeployApp(spec("db", 1, internal=guard == "internal")))
    feed.accepted(c.PlaceTasks([c.Placement(feed.tasks("db")[0].id, "n1")]))
    assert not check.allows(feed.state, client, outside, frontend)
