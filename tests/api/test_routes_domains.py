"""Tests the domain routes: each domain's status, routes, certificates and serving nodes."""

from typing import Any

from msgspec.structs import asdict, replace

from consensus.commands import ReportConditions, ReportDomains
from consensus.model.domain_health import DomainReport, Trouble
from consensus.model.node import ConditionKind, NodeCondition
from consensus.queries.apps.awaited_ports import AwaitedPorts
from runtime.health.port_verdict import PortEvaluator, PortTarget
from tests.api.conftest import NOW_S, World
from tests.api.test_scopes import scoped
from tests.hivemind.certificates.making import make_certificate

ROUTES = [
    {"domain": "shop.example.com"},
    {"domain": "shop.example.com", "path": "/old", "redirect": "https://www.example.com"},
    {"domain": "plain.example.com", "tls": "off"},
]


async def report_closed_domains(world: World, message: str) -> None:
    condition = NodeCondition(kind=ConditionKind.DOMAINS_CLOSED, message=message)
    await world.propose(ReportConditions("node-1", boot_id="b1", conditions=(condition,)))


async def test_a_domain_reports_why_it_is_not_served(admin: Any, world: World) -> None:
    app = {"name": "web", "image": "web", "ports": [{"container_port": 80}], "routes": ROUTES}
    status, answer = await admin.send("POST", "/deploy", app)
    assert status == 201, answer
    detail = await admin.get("/domains/Shop.example.com")
    assert detail["url"] == "https://shop.example.com/"
    assert [(each["url"], each["serving_replicas"]) for each in detail["routes"]] == [
        ("https://shop.example.com/", 0),
        ("https://shop.example.com/old", None),
    ]
    assert detail["message"] == "certificate: it is being obtained"
    own = make_certificate("own", None, "shop.example.com", now_s=NOW_S, days=60)
    await admin.send("POST", "/certificates", {"name": "own", "certificate": own.pem, "key": own.key_pem()})
    certificate = (await admin.get("/domains/shop.example.com"))["certificate"]
    assert (certificate["name"], certificate["status"]) == ("own", "valid")
    plain = await admin.get("/domains/plain.example.com")
    assert (plain["certificate"], plain["message"]) == (None, "app 'web' has no serving replica")
    await report_closed_domains(world, "port 80 cannot be opened for domains: address already in use")
    (node,) = (await admin.get("/domains/plain.example.com"))["by_node"]
    assert node["reason"] == "port 80 cannot be opened for domains: address already in use"
    await report_closed_domains(world, "shop.example.com: secret staff: expected htpasswd")
    domains = (await admin.get("/domains"))["domains"]
    assert {each["name"]: (each["answering_nodes"], each["nodes"], each["message"]) for each in domains} == {
        "plain.example.com": (0, 1, "app 'web' has no serving replica"),
        "shop.example.com": (0, 1, "node node-1: secret staff: expected htpasswd"),
    }


async def test_users_see_the_domains_of_their_apps(admin: Any, world: World) -> None:
    for namespace in ("red", "blue"):
        routes = [{"domain": "a.example", "path": f"/{namespace}"}, {"domain": f"{namespace}.example"}]
        app = {
            "name": "web",
            "namespace": namespace,
            "image": "web",
            "ports": [{"container_port": 80}],
            "routes": routes,
        }
        assert (await admin.send("POST", "/deploy", app))[0] == 201
    ann = await scoped(world, ("read", "apps", "namespace/red"))
    assert [(each["name"], each["url"]) for each in (await ann.get("/domains"))["domains"]] == [
        ("a.example", "https://a.example/red"),
        ("red.example", "https://red.example/"),
    ]
    assert [each["namespace"] for each in (await ann.get("/domains/a.example"))["routes"]] == ["red"]
    of_red = (await admin.get("/domains?namespace=red"))["domains"]
    assert [(each["name"], each["url"]) for each in of_red] == [
        ("a.example", "https://a.example/red"),
        ("red.example", "https://red.example/"),
    ]
    status, error = await ann.send("GET", "/domains/blue.example")
    assert status == 404
    assert "there is no domain 'blue.example'" in error["message"]
    query = '{ domains { name } domain(id: "blue.example") { name } }'
    _, answer, _ = await ann.request("POST", "/graphql", {"query": query})
    assert answer["data"] == {"domains": [{"name": "a.example"}, {"name": "red.example"}], "domain": None}


async def test_a_deploy_that_releases_the_http_port_gets_no_warning_about_it(admin: Any) -> None:
    before = {"image": "web", "ports": [{"target": 80, "published": "80"}]}
    after = {"image": "web", "x-hivemind": {"routes": ["a.example=80"]}}
    for service in (before, after):
        status, answer = await admin.send("PUT", "/stacks/shop", {"compose": {"services": {"web": service}}})
        assert (status, "cannot serve domains" in str(answer)) == (200, False), answer


async def test_an_app_that_occupies_the_http_port_is_reported(admin: Any) -> None:
    old = {"name": "old", "image": "web", "ports": [{"container_port": 80, "host_port": 80}]}
    web = {"name": "web", "image": "web", "ports": [{"container_port": 80}], "routes": [{"domain": "a.example"}]}
    assert (await admin.send("POST", "/deploy", old))[0] == 201
    _, answer = await admin.send("POST", "/deploy", web)
    assert "routes: the nodes cannot serve domains on port 80, because an app publishes it" in answer["warnings"]
    status, error = await admin.send(
        "POST", "/deploy", {**old, "name": "new", "ports": [{"container_port": 443, "host_port": 443}]}
    )
    assert (status, "every node serves domains on port 443" in error["message"]) == (409, True)


async def test_a_member_cannot_capture_requests_of_another_namespace(admin: Any, world: World) -> None:
    async def deploy(client: Any, namespace: str, name: str, domain: str, path: str = "/") -> int:
        routes = [{"domain": domain, "path": path}]
        app = {"name": name, "namespace": namespace, "image": "i", "ports": [{"container_port": 80}], "routes": routes}
        status: int = (await client.send("POST", "/deploy", app))[0]
        return status

    shop = await scoped(world, ("*", "*", "namespace/shop"))
    assert await deploy(admin, "blog", "web", "blog.test") == 201
    assert await deploy(admin, "blog", "sites", "*.sites.test") == 201
    for domain, path in (("blog.test", "/login"), ("blog.test", "/%2F"), ("*.test", "/"), ("a.sites.test", "/")):
        assert await deploy(shop, "shop", "taker", domain, path) == 409, domain
    assert await deploy(admin, "shop", "store", "blog.test", "/store") == 201
    assert await deploy(shop, "shop", "cart", "blog.test", "/store/cart") == 201
    assert await deploy(shop, "shop", "taker", "blog.test", "/login") == 409
    assert await deploy(shop, "shop", "own", "shop.test") == 201


async def test_an_error_of_a_deleted_domain_does_not_affect_other_domains(admin: Any, world: World) -> None:
    await admin.send(
        "POST", "/deploy", {"name": "web", "image": "i", "ports": [{"container_port": 80}], "routes": ROUTES}
    )
    await report_closed_domains(world, "gone.example.com: route /admin is left out: haproxy refuses it")
    (node,) = (await admin.get("/domains/plain.example.com"))["by_node"]
    assert node["reason"] == "app 'web' has no serving replica"


async def test_a_route_to_the_ninth_closed_port_has_no_serving_replica(admin: Any, world: World) -> None:
    """The message names eight ports. The replica keeps the requests of its other routes."""
    shut = range(9000, 9018, 2)
    routes = [{"domain": f"p{port}.test", "port": port} for port in (80, *shut)]
    (task_id,) = await world.deploy(replicas=1, ports=[{"container_port": port} for port in (80, *shut)], routes=routes)
    ports = AwaitedPorts(replica="web-1", tcp=frozenset(shut), is_routed=True)
    verdict = PortEvaluator(PortTarget(ports, "10.244.1.2", {}), serves=True, age_s=60, now_s=0).compute_verdict(0)
    assert "9016" not in verdict.message
    await world.report(task_id, replace(world.fsm.state.tasks[task_id].status, **asdict(verdict)))
    domains = [await admin.get(f"/domains/{route['domain']}") for route in routes]
    assert [domain["routes"][0]["serving_replicas"] for domain in domains] == [1] + [0] * 9


async def test_the_reason_of_a_closed_domain_does_not_depend_on_its_wording(admin: Any, world: World) -> None:
    routes = [{"domain": name, "tls": "off"} for name in ("open.test", "shut.test")]
    await world.deploy(ports=[{"container_port": 80}], routes=routes)
    condition = NodeCondition(kind=ConditionKind.DOMAINS_CLOSED, message="any words", domains={"shut.test": "no user"})
    await world.propose(ReportConditions("node-1", boot_id="b1", conditions=(condition,)))
    await world.propose(ReportDomains("node-1", tuple(DomainReport(each["domain"], answers=True) for each in routes)))
    assert [(await admin.get(f"/domains/{route['domain']}"))["answering_nodes"] for route in routes] == [1, 0]


async def test_a_domain_status_reflects_what_the_nodes_observed(admin: Any, world: World) -> None:
    await world.deploy(ports=[{"container_port": 80}], routes=[{"domain": "shop.test", "tls": "off"}])

    async def read() -> tuple[str, int, str]:
        domain = await admin.get("/domains/shop.test")
        return domain["status"], domain["answering_nodes"], domain["message"]

    async def report(*troubles: Trouble, answers: bool) -> tuple[str, int, str]:
        await world.propose(ReportDomains("node-1", (DomainReport("shop.test", answers, troubles),)))
        return await read()

    assert await read() == ("unknown", 0, "")
    assert await report(answers=True) == ("online", 1, "")
    brief = Trouble(node_id="node-1", app="web", path="/", reason="why")
    assert await report(brief, answers=True) == ("online", 1, "")
    slow = replace(brief, is_lasting=True, is_slow=True)
    assert await report(slow, answers=True) == ("degraded", 1, "shop.test is slow: why")
    assert await report(replace(brief, is_lasting=True), answers=False) == ("offline", 0, "shop.test fails: why")
    status, answer = await admin.send("PATCH", "/domains/shop.test", {"maintenance": True, "page": "<h1>Soon</h1>"})
    assert (status, await read()) == (200, ("maintenance", 0, "the domain is in maintenance")), answer
    status, answer = await admin.send("PATCH", "/domains/shop.test", {"maintenance": False, "page": "ä" * 30_000})
    assert (status, "page: expected at most" in str(answer)) == (400, True)
    await admin.send("PATCH", "/domains/shop.test", {"maintenance": False})
    detail = await admin.get("/domains/shop.test")
    assert (detail["maintenance"], detail["page"]) == (False, "<h1>Soon</h1>")
