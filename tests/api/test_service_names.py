"""Tests how deploys of stacks and manifests handle ports, endpoint modes and Kubernetes' Service variables."""

import pytest
import yaml
from msgspec.structs import replace

from api.deploy_engine.adapt.free_ports import FREE_PORTS
from consensus import commands
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.log.feature_levels import LEVEL
from consensus.model.overlay_network import OverlayMode
from runtime.tasks.container_spec import ReplicaSettings, container_spec
from runtime.tasks.service_links import make_service_env_vars

MANIFESTS = """
kind: Deployment
metadata: {name: cache}
spec:
  template:
    metadata: {labels: {app: cache}}
    spec:
      containers:
        - name: cache
          image: redis
          args: ["--peer=$(REDIS_PRIMARY_SERVICE_HOST):$(REDIS_PRIMARY_SERVICE_PORT)", "$(date)"]
          env: [{name: REDIS_PRIMARY_PORT, value: mine}]
---
kind: Job
metadata: {name: fill}
spec: {template: {spec: {containers: [{name: fill, image: redis}]}}}
---
kind: Service
metadata: {name: redis-primary}
spec: {selector: {app: cache}, ports: [{port: 6379, targetPort: 7000}, {name: dns-in, port: 53, protocol: UDP}]}
---
kind: Service
metadata: {name: peers}
spec: {selector: {app: cache}, clusterIP: None, ports: [{port: 7000}]}
"""


async def deploy(admin, stack="shop", status=200, dry_run=False, **services):
    compose = {"services": {name: {"image": "nginx", **fields} for name, fields in services.items()}}
    code, answer = await admin.send("PUT", f"/stacks/{stack}", {"compose": compose, "dry_run": dry_run})
    assert code == status, answer
    return answer


async def apply(admin, text=MANIFESTS):
    status, answer = await admin.send("POST", "/manifests", {"objects": list(yaml.safe_load_all(text))})
    assert status == 200, answer
    return answer


def list_changes(answer):
    return [(each["name"], each["change"]) for each in answer["objects"]]


def list_ports(world, app):
    spec = find_target_spec(world.fsm.state, world.fsm.state.apps[app])
    return [(port.host_address, port.host_port, port.container_port) for port in spec.ports]


async def join_overlay(world):
    facts = replace(world.fsm.state.nodes["node-1"].facts, overlay=OverlayMode.VXLAN, overlay_reason="")
    await world.propose(commands.StartNode(node_id="node-1", boot_id="b2", facts=facts))
    assert world.fsm.state.filters_packets("node-1")


async def test_a_port_without_a_number_gets_a_free_one_and_keeps_it(world, admin):
    web = {"ports": [{"target": 80}, {"target": 81, "published": "0", "host_ip": "127.0.0.1"}, {"target": 80}]}
    plan = await deploy(admin, web=web, dry_run=True)
    wished = int(plan["warnings"][0].rpartition("80 at ")[2].partition("/")[0])
    await world.deploy("other", ports=[{"container_port": 80, "host_port": wished}], running=False)
    answer = await deploy(admin, web=web)
    ports = list_ports(world, "shop/web")
    first, second, third = numbers = [number for _, number, _ in ports]
    assert ports == [(None, first, 80), ("127.0.0.1", second, 81), (None, third, 80)]
    assert len({wished, *numbers} & set(FREE_PORTS)) == 4
    assert answer["warnings"] == [
        "web.ports: published on free ports of the nodes, which later deploys keep:"
        f" 80 at {first}/tcp, 81 at 127.0.0.1:{second}/tcp, 80 at {third}/tcp"
    ]
    await world.propose(commands.DeleteApp("other"))
    assert list_changes(await deploy(admin, web=web)) == [("web", "none")]
    assert list_changes(await deploy(admin, web={**web, "environment": {"A": "1"}})) == [("web", "update")]
    assert list_ports(world, "shop/web") == ports


async def test_free_ports_avoid_those_of_the_same_file_and_reach_services_that_share_a_network(world, admin):
    services = {"vpn": {"ports": [{"target": 80}]}, "web": {"network_mode": "service:vpn"}}
    plan = await deploy(admin, **services, dry_run=True)
    wished = int(plan["warnings"][-1].rpartition(" at ")[2].partition("/")[0])
    await deploy(admin, **services, zoo={"ports": [{"target": 80, "published": str(wished)}]})
    ((_, number, _),) = list_ports(world, "shop/web")
    assert number in set(FREE_PORTS) - {wished}


async def test_more_ports_than_are_free_are_refused(world, admin):
    ports = [{"target": number} for number in range(1, len(FREE_PORTS) + 2)]
    answer = await deploy(admin, status=400, web={"ports": ports})
    assert answer["message"].startswith("web.ports: no port from 30000 to 32767 is free for 2769")
    assert not world.fsm.state.apps


async def test_a_node_port_stays_whichever_objects_are_applied_again(world, admin):
    text = MANIFESTS.replace(
        "spec: {selector: {app: cache}, ports", "spec: {type: NodePort, selector: {app: cache}, ports"
    )
    await apply(admin, text)
    assert [number in FREE_PORTS for _, number, _ in list_ports(world, "cache")] == [True, True, False]
    assert {change for _, change in list_changes(await apply(admin, text))} == {"none"}


async def test_a_service_on_the_host_network_publishes_no_ports(world, admin):
    ports = [{"target": 8123, "published": "8123"}, {"target": 8123, "published": "80"}, {"target": 53}]
    answer = await deploy(admin, home={"network_mode": "host", "ports": ports})
    assert list_ports(world, "shop/home") == [(None, None, 8123), (None, None, 53)]
    assert [text.partition(": with")[0] for text in answer["warnings"]] == ["services.home.ports: not published"]


async def test_the_endpoint_mode_of_a_service_changes_without_new_replicas(world, admin):
    await join_overlay(world)
    assert (await deploy(admin, web={}, db={}))["warnings"] == []
    before = world.fsm.state.apps["shop/db"]
    await deploy(admin, web={}, db={"deploy": {"endpoint_mode": "dnsrr"}})
    after = world.fsm.state.apps["shop/db"]
    assert (before.spec.effective_endpoint_mode, after.spec.effective_endpoint_mode) == ("vip", "dnsrr")
    assert after.revision == before.revision


async def test_replicas_drain_without_declared_ports_unless_their_successors_wait_for_their_volumes(world, admin):
    await deploy(admin, api={}, db={"volumes": [{"type": "volume", "source": "data", "target": "/data"}]})
    assert [world.fsm.state.apps[name].spec.drain_timeout_s > 0 for name in ("shop/api", "shop/db")] == [True, False]


async def test_an_endpoint_mode_without_the_overlay_causes_a_warning(admin):
    answer = await deploy(admin, db={"deploy": {"endpoint_mode": "vip"}})
    assert answer["warnings"] == ["db.endpoint_mode: ignored: no node is in the overlay, which names need"]


@pytest.mark.parametrize("level", [3])
async def test_a_cluster_that_is_not_upgraded_deploys_as_before_and_says_so(world, admin):
    await join_overlay(world)
    for answer in (await deploy(admin, web={}, db={"deploy": {"endpoint_mode": "vip"}}), await apply(admin)):
        assert answer["warnings"][0].startswith("names of services: until all nodes are upgraded")


@pytest.mark.parametrize("level", [3])
async def test_workloads_of_an_earlier_version_neither_restart_nor_run_again(world, admin):
    await apply(admin)
    revision = world.fsm.state.apps["cache"].revision
    facts = replace(world.fsm.state.nodes["node-1"].facts, feature_level=LEVEL)
    await world.propose(commands.StartNode(node_id="node-1", boot_id="b2", facts=facts))
    await world.propose(commands.RaiseFeatureLevel(LEVEL))
    assert list_changes(await apply(admin)) == [("cache", "update"), ("fill", "update")]
    state = world.fsm.state
    assert (state.apps["cache"].revision, len(state.list_runs("fill"))) == (revision, 1)
    assert state.resolve_task_spec(state.list_app_tasks("cache")[0]).service_links, (
        "for containers that are created later"
    )
    assert state.jobs["fill"].spec.service_links


async def test_containers_get_the_variables_of_services_that_are_not_headless(world, admin):
    """The names are those of "Discovering services" in Kubernetes' documentation."""
    await apply(admin)
    state = world.fsm.state
    host = state.services["redis-primary"].virtual_ip
    links = make_service_env_vars(state, "default")
    assert {name.removeprefix("REDIS_PRIMARY_"): value for name, value in links.items()} == {
        "SERVICE_HOST": host,
        "SERVICE_PORT": "6379",
        "SERVICE_PORT_DNS_IN": "53",
        "PORT": f"tcp://{host}:6379",
        "PORT_6379_TCP": f"tcp://{host}:6379",
        "PORT_6379_TCP_PROTO": "tcp",
        "PORT_6379_TCP_PORT": "6379",
        "PORT_6379_TCP_ADDR": host,
        "PORT_53_UDP": f"udp://{host}:53",
        "PORT_53_UDP_PROTO": "udp",
        "PORT_53_UDP_PORT": "53",
        "PORT_53_UDP_ADDR": host,
    }
    assert make_service_env_vars(state, "other") == {}
    (task,), spec = state.list_app_tasks("cache"), state.apps["cache"].spec
    made = container_spec(ReplicaSettings(task=task, spec=spec, cluster_id="c", node_id="n", service_links=links), spec)
    assert made.args == (f"--peer={host}:6379", "$(date)")
    assert made.env == {**links, "REDIS_PRIMARY_PORT": "mine"}


async def test_a_service_that_an_update_adds_is_announced_to_its_new_replicas(world, admin):
    await apply(admin, MANIFESTS.partition("---")[0])
    await apply(admin)
    assert make_service_env_vars(world.fsm.state, "default")["REDIS_PRIMARY_SERVICE_HOST"] == "redis-primary"


async def test_a_pod_can_disable_the_service_variables(world, admin):
    await apply(
        admin, MANIFESTS.replace("    spec:\n      cont", "    spec:\n      enableServiceLinks: false\n      cont")
    )
    assert not world.fsm.state.apps["cache"].spec.service_links


async def test_a_virtual_service_must_belong_to_the_app(admin):
    status, answer = await admin.send(
        "POST", "/deploy", {"name": "a", "image": "a", "virtual_services": [{"name": "b"}]}
    )
    assert (status, "virtual_services[0].name: expected a service of the app" in answer["message"]) == (400, True)
