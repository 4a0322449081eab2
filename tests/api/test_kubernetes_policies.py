"""Tests the translation of Kubernetes NetworkPolicies."""

from typing import Any

import pytest

from api.formats.kubernetes.manifests import translate_manifests

NAME = "kubernetes.io/metadata.name"
WEB = {
    "kind": "Deployment",
    "metadata": {"name": "web"},
    "spec": {
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": "x", "ports": [{"name": "http", "containerPort": 8080}]}]},
        }
    },
}


def peers_of(*peers: dict[str, Any]) -> Any:
    """The peers by which a rule with `peers` allows connections; None if it allows none, a text if it is ignored."""
    spec = {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": list(peers)}]}
    wanted = translate_manifests([{"kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec}], "shop")
    if not wanted.policies:
        return str(wanted.notes[0])
    policy = wanted.policies["shop.p"]
    assert (policy.namespace, policy.selector.labels, policy.policy_types) == ("shop", {"app": "web"}, ["ingress"])
    if not policy.ingress_rules:
        return None
    given = policy.ingress_rules[0].peers
    return [peer.ip_block or (peer.selector and (peer.selector.labels, peer.selector.namespace)) for peer in given]


@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        ({"podSelector": {"matchLabels": {"a": "b"}}}, [({"a": "b"}, None)]),
        ({"namespaceSelector": {}}, [({}, "*")]),
        ({"namespaceSelector": {"matchLabels": {NAME: "blog"}}, "podSelector": {}}, [({}, "blog")]),
        ({"namespaceSelector": {"matchLabels": {"team": "x"}}}, None),
        ({"namespaceSelector": {"matchExpressions": [{"key": "team", "operator": "DoesNotExist"}]}}, [({}, "*")]),
        (
            {"podSelector": {"matchExpressions": [{"key": "a", "operator": "Is"}]}},
            "NetworkPolicy p: ignored: ingress[0].from[0].podSelector.matchExpressions[0]: Invalid enum value 'Is'"
            " - at `$.operator`",
        ),
        ({"ipBlock": {"cidr": "10.0.0.0/30", "except": ["10.0.0.2/32"]}}, ["10.0.0.0/31", "10.0.0.3/32"]),
        ({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/8"]}}, None),
    ],
)
def test_network_policy_peers_are_translated(peer: dict[str, Any], expected: Any) -> None:
    assert peers_of(peer) == expected


@pytest.mark.parametrize(
    ("selectors", "selected"),
    [
        ({"podSelector": {"matchExpressions": [{"key": "tier", "operator": "In", "values": ["a", "b"]}]}}, "shop: a b"),
        ({"podSelector": {"matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["a"]}]}}, "shop: b -"),
        ({"podSelector": {"matchExpressions": [{"key": "tier", "operator": "Exists"}]}}, "shop: a b"),
        ({"podSelector": {"matchExpressions": [{"key": "tier", "operator": "DoesNotExist"}]}}, "shop: -"),
        (
            {
                "namespaceSelector": {"matchExpressions": [{"key": NAME, "operator": "NotIn", "values": ["shop"]}]},
                "podSelector": {"matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["b"]}]},
            },
            "blog: a -",
        ),
        (
            {"namespaceSelector": {"matchExpressions": [{"key": NAME, "operator": "In", "values": ["shop", "blog"]}]}},
            "blog: a b - shop: a b -",
        ),
    ],
)
def test_selector_expressions_match_as_in_kubernetes(selectors: dict[str, Any], selected: str) -> None:
    spec = {"podSelector": {}, "ingress": [{"from": [selectors]}]}
    wanted = translate_manifests([{"kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec}], "shop")
    (peer,) = wanted.policies["shop.p"].as_cluster_wide.ingress_rules[0].peers
    assert peer.selector is not None
    found = []
    for namespace in ("blog", "shop"):
        tiers = [tier for tier in "ab-" if peer.selector.selects({} if tier == "-" else {"tier": tier}, namespace)]
        found += [f"{namespace}:", *tiers] if tiers else []
    assert " ".join(found) == selected


def test_expressions_without_their_values_are_refused() -> None:
    conditions = [{"key": "a", "operator": "In"}, {"key": "a", "operator": "Exists", "values": ["b"]}]
    spec = {"podSelector": {"matchExpressions": conditions}}
    wanted = translate_manifests([{"kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec}], "shop")
    assert [str(note) for note in wanted.refusals] == [
        "NetworkPolicy p.selector.expressions[0].values: expected at least one for In",
        "NetworkPolicy p.selector.expressions[1].values: expected none for Exists",
    ]


async def test_policies_are_applied_with_their_apps(admin: Any) -> None:
    spec: dict[str, Any] = {"podSelector": {}, "ingress": [{"ports": [{"port": "http"}, {"port": 90, "endPort": 92}]}]}
    policy = {"kind": "NetworkPolicy", "metadata": {"name": "web"}, "spec": spec}
    objects = [WEB, policy]
    for change in ("create", "none"):
        _, answer = await admin.send("POST", "/manifests", {"objects": objects, "namespace": "shop"})
        assert {f"{each['kind']} {each['name']}": each["change"] for each in answer["objects"]} == {
            "network-policy shop.web": change,
            "app web": change,
        }
    stored = await admin.get("/security/network-policies/shop.web")
    assert [(port["port_min"], port["port_max"]) for port in stored["ingress_rules"][0]["ports"]] == [
        (8080, None),
        (90, 92),
    ]
    assert len(stored["containers"]) == 1
    await admin.send("POST", "/manifests/delete", {"objects": objects, "namespace": "shop"})
    assert (await admin.get("/security/network-policies"))["policies"] == []
