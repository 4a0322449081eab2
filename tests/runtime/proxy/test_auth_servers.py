"""Tests that forward authentication uses only auth servers that the app's own containers may connect to."""

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import (
    AddNode,
    CreateNetworkPolicy,
    CreateTenant,
    ReportTasks,
    StartNode,
    TaskReport,
)
from consensus.model.app_spec import AppSpec, Port
from consensus.model.forward_auth import ForwardAuth
from consensus.model.http_route import HttpRoute
from consensus.model.network_policy import NetworkPolicy
from consensus.model.node import ConditionKind
from consensus.model.overlay_network import OverlayMode
from consensus.model.route_login import RouteLogin
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.tenant import Tenant
from runtime.proxy.route_targets import build_app_targets
from tests.consensus.making import ADMIN
from tests.runtime.local_cluster import FACTS, NODE, LocalCluster
from tests.runtime.proxy.test_driver import SHOP, Load, run_proxies
from tests.runtime.proxy.test_route_targets import Table
from tests.support.waiting import wait_until_async

BARRED = "networks or network policies keep"
UNKNOWN = "reach no service"
NO_ROUTE = "has a route to"


def make_protected_app(url, path="/", **fields):
    route = HttpRoute(domain=SHOP, path=path, tls="off", login=RouteLogin(forward=ForwardAuth(url=url)))
    return AppSpec(name="web", image="i", ports=[Port(80)], routes=[route], **fields)


async def run_app(cluster, spec, address):
    (task_id,) = await cluster.deploy(spec)
    status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address)
    await cluster.do(ReportTasks(node_id=NODE, reports=[TaskReport(task_id, status)]))
    return cluster.task(task_id).app


async def resolve_auth_server(url, server=None, *, app=None, before=(), address="10.244.0.3"):
    """Return the ports and the path that `shop/web` asks of the app `sso`, or else the problem."""
    cluster = LocalCluster()
    facts = replace(FACTS, overlay=OverlayMode.VXLAN)
    for command in (AddNode(NODE, facts), StartNode(NODE, "b1", facts), *before):
        await cluster.do(command)
    await run_app(cluster, AppSpec(**{"name": "sso", "namespace": "shop", "image": "i", **(server or {})}), address)
    key = await run_app(cluster, make_protected_app(url, namespace="shop", **(app or {})), "10.244.0.2")
    (target,) = build_app_targets(cluster.fsm.state, cluster.fsm.state.apps[key])
    assert not (target.verifier.problem and target.verifier.backends)
    return target.verifier.problem or ([each.port for each in target.verifier.backends], target.verifier.target)


def make_route_fields(**route):
    return {"ports": [Port(4180)], "routes": [HttpRoute(**{"domain": "auth.example.com", **route})]}


def make_create_tenant(namespace):
    about = {"owner_id": ADMIN.id, "isolation_level": "hard", "created_at_s": 1.0, "updated_at_s": 1.0}
    return CreateTenant(Tenant(id=namespace, name=namespace, namespaces=[namespace], **about))


def make_deny_policy(namespace, direction):
    return CreateNetworkPolicy(NetworkPolicy(name="closed", namespace=namespace, policy_types=[direction]))


@pytest.mark.parametrize(
    ("url", "server", "port", "path"),
    [
        ("http://sso:9091/v", {}, 9091, ""),
        ("http://sso.auth/v", {"namespace": "auth"}, 80, ""),
        ("http://sso.auth.svc.cluster.local", {"namespace": "auth", "ports": [Port(90, service_port=80)]}, 90, ""),
        ("http://login:1", {"aliases": ["login"]}, 1, ""),
        ("http://sso:9091", {"network_mode": "host", "ports": [Port(9091)]}, 9091, ""),
        ("https://auth.example.com/v?a", make_route_fields(), 4180, "/v?a"),
        ("https://auth.example.com/a/v?a", make_route_fields(path="/a", strip_path=True), 4180, "/v?a"),
        ("https://$host/oauth2/auth", make_route_fields(domain=SHOP, path="/oauth2"), 4180, "/oauth2/auth"),
    ],
)
async def test_a_url_names_a_service_or_a_domain(url, server, port, path):
    assert await resolve_auth_server(url, server) == ([port], path)


async def test_a_shared_network_reaches_an_auth_server_in_another_namespace():
    shared = {"networks": ["proxy"]}
    assert await resolve_auth_server("http://sso:9091", {"namespace": "auth", **shared}, app=shared) == ([9091], "")


@pytest.mark.parametrize(
    ("url", "server", "more", "problem"),
    [
        ("http://other:9091", {}, {}, UNKNOWN),
        ("http://sso.auth:9091", {"namespace": "auth", "networks": ["inner"]}, {}, UNKNOWN),
        ("http://sso.auth:9091", {"namespace": "auth"}, {"before": [make_create_tenant("auth")]}, UNKNOWN),
        ("http://sso.auth:9091", {"namespace": "auth"}, {"before": [make_create_tenant("shop")]}, UNKNOWN),
        ("http://sso.auth:9091", {"namespace": "auth"}, {"before": [make_deny_policy("auth", "ingress")]}, BARRED),
        ("http://sso.auth:9091", {"namespace": "auth"}, {"before": [make_deny_policy("shop", "egress")]}, BARRED),
        ("https://auth.example.com", {"namespace": "auth", "networks": ["inner"], **make_route_fields()}, {}, BARRED),
        (
            "https://auth.example.com",
            {"namespace": "auth", **make_route_fields()},
            {"before": [make_create_tenant("auth")]},
            NO_ROUTE,
        ),
        ("https://auth.example.com", make_route_fields(allow_from=("10.0.0.0/8",)), {}, NO_ROUTE),
        ("https://elsewhere.example.com", make_route_fields(), {}, NO_ROUTE),
        # No app that may answer 200 to everything stands in for a missing server.
        ("https://auth.example.com/v", make_route_fields(domain="*.example.com"), {}, NO_ROUTE),
        ("https://$host/oauth2/auth", make_route_fields(domain=SHOP), {"app": {"path": "/admin"}}, NO_ROUTE),
        ("https://$host/oauth2/auth", {}, {}, NO_ROUTE),
        # A domain cannot take the place of a service that is gone.
        ("http://login.auth/v", make_route_fields(domain="login.auth"), {}, UNKNOWN),
        # The other ports of a node are not the app's.
        ("http://sso:4483", {"network_mode": "host", "ports": [Port(9091)]}, {}, "has no port 4483"),
        ("http://sso:4483", {}, {"address": "127.0.0.1"}, "has no port 4483"),
    ],
)
async def test_an_auth_server_that_the_app_cannot_reach_is_not_called(url, server, more, problem):
    assert problem in await resolve_auth_server(url, server, **more)


async def test_the_route_table_is_updated_only_for_changes_that_affect_the_auth_server():
    cluster = LocalCluster()
    await cluster.add_node()
    table = Table(cluster)
    await run_app(cluster, make_protected_app("http://sso:9091"), "10.244.0.2")
    assert table.update()
    await run_app(cluster, AppSpec(name="sso", image="i"), "10.244.0.3")
    assert table.update()
    await run_app(cluster, AppSpec(name="other", image="i"), "10.244.0.4")
    assert not table.update()
    await cluster.do(make_deny_policy("default", "ingress"))
    assert table.update()


@pytest.mark.haproxy
async def test_nodes_track_auth_server_replicas_across_the_cluster(tmp_path):
    async def wait_status(status, host=SHOP):
        async def have_all():
            answers = [await net.get(node_id, host=host) for node_id in net.addresses]
            return all(each is not None and each.status_code == status for each in answers)

        with trio.fail_after(60):
            while not await have_all():  # noqa: ASYNC110 - HAProxy tells nobody
                await trio.sleep(0.02)

    def list_problems():
        return [each.message for each in net.conditions["n2"].all() if each.kind == ConditionKind.DOMAINS_CLOSED]

    async def reports_unknown():
        return any(UNKNOWN in each for each in list_problems())

    async with run_proxies(tmp_path) as net:
        (web,) = await net.deploy(make_protected_app("http://sso/verify"))
        await net.running(web, await net.container("web"))
        await wait_status(503)
        await wait_until_async(reports_unknown, 60)
        (sso,) = await net.deploy(AppSpec(name="sso", image="i", ports=[Port(80)]))
        await net.running(sso, await net.container("sso"))
        await net.answers("n1", "web")
        await net.answers("n2", "web")
        assert not list_problems()
        # Workers that a reload has replaced ask through the socket of the new one.
        load, before = Load(f"http://{net.addresses['n2']}:{net.ports.http_port}/"), await net.reloads("n2")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.run)
            await net.deploy(
                AppSpec(name="new", image="i", ports=[Port(80)], routes=[HttpRoute(domain="new.test", tls="off")])
            )
            await wait_status(503, "new.test")
            load.end()
        assert (load.problems, set(load.answers)) == ([], {"web"})
        assert await net.reloads("n2") != before
        reloads = await net.reloads("n2")
        await net.running(sso, 1, Health.UNHEALTHY)
        await wait_status(503)
        assert await net.reloads("n2") == reloads
