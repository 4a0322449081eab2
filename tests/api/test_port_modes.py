"""Tests the port mode `host` in compose files, manifests and specs, and the deploy warnings about it."""

import pytest

from consensus import commands
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.app_spec import Port
from tests.api.test_kubernetes_fields import list_notes
from tests.api.test_service_names import apply, deploy, join_overlay, list_changes, list_ports
from tests.consensus.making import spec

DEPLOYMENT = """
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: nginx, ports: [{containerPort: 80%s}]}]}
"""
SERVICE = """---
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, type: %s, ports: [{port: 80%s}], externalTrafficPolicy: %s}
"""
OWN = {"target": 80, "published": "8080", "mode": "host"}


def list_modes(world, app):
    return [port.mode for port in find_target_spec(world.fsm.state, world.fsm.state.apps[app]).ports]


async def test_a_stack_keeps_the_port_mode_and_warns_where_it_has_no_effect(world, admin):
    web = {"ports": [OWN, {"target": 81, "mode": "host"}, {"target": 82, "published": "8082"}]}
    answer = await deploy(admin, web=web)
    assert list_modes(world, "shop/web") == ["host", "host", "ingress"]
    assert any(each.startswith("web does not see clients' addresses on") for each in answer["warnings"])
    assert list_changes(await deploy(admin, web=web)) == [("web", "none")]
    _, app = await admin.send("GET", "/apps/web?namespace=shop")
    assert [port.get("mode") for port in app["ports"]] == ["host", "host", None]
    await join_overlay(world)
    assert (await deploy(admin, "blog", web={"ports": [{**OWN, "published": "8090"}]}))["warnings"] == []


@pytest.mark.parametrize("level", [3])
async def test_a_stack_is_deployed_as_before_until_all_nodes_know_the_mode(world, admin):
    answer = await deploy(admin, web={"ports": [OWN]})
    assert list_modes(world, "shop/web") == ["ingress"]
    assert any(each.startswith("web.ports: published on all nodes") for each in answer["warnings"])
    assert compute_required_feature_level(commands.DeployApp(spec(ports=[Port(80, 81, mode="host")]))) == 4


async def test_a_deploy_warns_if_the_scheduler_chooses_the_serving_nodes(world, admin):
    await world.add_node("node-2")
    for settings, is_warned in (
        ({}, True),
        ({"mode": "global"}, False),
        ({"placement": {"constraints": ["node.id==node-1"]}}, False),
    ):
        answer = await deploy(admin, dry_run=True, web={"ports": [OWN], "deploy": settings})
        assert any("only the nodes of its replicas listen" in each for each in answer["warnings"]) is is_warned


async def test_bad_modes_are_refused(world, admin):
    answer = await deploy(admin, status=400, web={"ports": [{**OWN, "mode": "local"}]})
    assert "ports[0].mode: expected ingress or host, got 'local'" in answer["message"]
    for path, body in (
        ("/deploy", {"name": "web", "image": "i", "ports": [{"container_port": 80, "mode": "host"}]}),
        ("/services", {"name": "web", "ports": [{"port": 80, "mode": "host"}]}),
    ):
        status, answer = await admin.send("POST", path, body)
        assert status == 400
        assert "ports[0].host_port: required with mode host" in answer["message"]
    (refusal,) = list_notes(DEPLOYMENT % "" + SERVICE % ("NodePort", "", "local"))
    assert refusal.startswith("refused Service web")
    assert "externalTrafficPolicy" in refusal


async def test_an_ipv4_bind_address_disables_ipv6_unless_both_are_given(world, admin):
    given = [(80, "0.0.0.0"), (81, "0.0.0.0"), (81, "::")]
    await deploy(admin, web={"ports": [{"target": n, "published": str(8000 + n), "host_ip": ip} for n, ip in given]})
    assert list_ports(world, "shop/web") == [("0.0.0.0", 8080, 80), (None, 8081, 81)]


@pytest.mark.parametrize(
    ("host_port", "service", "mode"),
    [
        ("", ("LoadBalancer", "", "Local"), "host"),
        ("", ("NodePort", ", nodePort: 30080", "Local"), "host"),
        ("", ("NodePort", "", "Local"), "host"),
        ("", ("NodePort", "", "Cluster"), "ingress"),
        ("", ("LoadBalancer", "", '""'), "ingress"),
        ("", ("ClusterIP", "", "Local"), "ingress"),
        (", hostPort: 8080", ("ClusterIP", "", "null"), "host"),
        (", hostPort: 8080", ("LoadBalancer", "", "Cluster"), "ingress"),
    ],
)
async def test_a_manifest_keeps_its_mode_whichever_objects_are_applied_again(world, admin, host_port, service, mode):
    texts = DEPLOYMENT % host_port, SERVICE % service
    await apply(admin, "".join(texts))
    assert list_modes(world, "web") == [mode]
    await apply(admin, texts[0])
    assert list_modes(world, "web") == [mode]


async def test_a_service_that_gives_up_its_policy_publishes_on_all_nodes_again(world, admin):
    await apply(admin, DEPLOYMENT % "" + SERVICE % ("LoadBalancer", "", "Local"))
    await apply(admin, SERVICE % ("LoadBalancer", "", "Cluster"))
    assert list_modes(world, "web") == ["ingress"]


def test_an_ignored_internal_traffic_policy_causes_a_warning():
    text = DEPLOYMENT % "" + SERVICE.replace("external", "internal")
    assert list_notes(text % ("ClusterIP", "", "Cluster")) == []
    (note,) = list_notes(text % ("ClusterIP", "", "Local"))
    assert "internalTrafficPolicy: ignored" in note
