"""Tests the setting `domains.api`: its values, its conflicts with apps, and its certificate."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.setting import get_setting_definitions
from consensus.queries.network.certificates import CertificateIndex, list_used_keys, map_desired_domains
from consensus.queries.network.domains import get_api_domain
from hivemind.certificates.renewal_schedule import plan_certificates
from tests.api.conftest import NOW_S, World
from tests.api.test_routes_certificates import make_own_certificate, make_upload_body
from tests.api.test_scopes import scoped

DOMAIN = "hive.shop.dev"
SETTING = "/config/domains.api"


def make_app_spec(**more: Any) -> dict[str, Any]:
    return {"name": "web", "image": "nginx", "ports": [{"container_port": 80}], **more}


@pytest.mark.parametrize(
    "value", ["https://a.example", "a.example:443", "a.example/x", "*.example.com", "a\nb", "api._hivemind", " ", 5]
)
async def test_only_a_plain_domain_is_accepted(world: World, admin: Any, value: object) -> None:
    status, error = await admin.send("PUT", SETTING, {"value": value})
    assert (status, error["message"].startswith("domains.api: expected a domain")) == (400, True)
    assert get_api_domain(world.fsm.state) is None


@pytest.mark.parametrize("level", [2, 3])
async def test_a_setting_that_some_nodes_do_not_know_names_the_feature_level(make_client: Any, level: int) -> None:
    world = World()
    await world.found(feature_level=level)
    admin = make_client(world, await world.login())
    assert get_setting_definitions()["domains.api"].level == 4
    for key, kind in get_setting_definitions().items():
        for method, sent in (("PUT", {"value": kind.default}), ("DELETE", None)):
            status, answer = await admin.send(method, f"/config/{key}", sent)
            if kind.level <= level:
                assert status == 200, key
            else:
                assert status == 409, key
                assert f"needs feature level {kind.level}, the cluster is at {level}" in answer["message"]


async def test_apps_and_the_api_cannot_share_a_domain(admin: Any) -> None:
    routed = make_app_spec(routes=[{"domain": DOMAIN, "path": "/api/auth"}])
    assert (await admin.send("PUT", SETTING, {"value": "Hive.Shop.dev."}))[0] == 200
    status, error = await admin.send("POST", "/deploy", routed)
    assert (status, "belongs to the dashboard and the API" in error["message"]) == (409, True)
    status, error = await admin.send("POST", "/deploy", make_app_spec(ports=[{"container_port": 80, "host_port": 443}]))
    assert (status, "serves domains on port 443" in error["message"]) == (409, True)

    assert (await admin.send("PUT", SETTING, {"value": ""}))[0] == 200
    assert (await admin.send("POST", "/deploy", routed))[0] < 300
    status, error = await admin.send("PUT", SETTING, {"value": DOMAIN})
    assert (status, "app 'web' has a route" in error["message"]) == (409, True)


async def test_the_domain_is_listed_and_gets_a_certificate(world: World, admin: Any) -> None:
    await admin.send("PUT", SETTING, {"value": DOMAIN})
    (item,) = (await admin.get("/domains"))["domains"]
    assert (item["url"], item["apps"], item["certificate"]["status"]) == (f"https://{DOMAIN}/", [], "pending")
    assert (await admin.get(f"/domains/{DOMAIN}"))["routes"] == []
    assert (await (await scoped(world, ("*", "*", "namespace/ours"))).get("/domains"))["domains"] == []

    (request,) = plan_certificates(world.fsm.state, NOW_S).commands
    assert request == c.RequestCertificate(DOMAIN, "default", "acme")
    await world.propose(request)
    state = world.fsm.state
    assert list_used_keys(state, CertificateIndex(state.certificates)) == {DOMAIN}
    status, error = await admin.send("DELETE", f"/certificates/{DOMAIN}")
    assert (status, "used by the dashboard and the API" in error["message"]) == (409, True)


async def test_only_admins_choose_the_certificate(world: World, admin: Any) -> None:
    def is_obtained() -> bool:
        state = world.fsm.state
        return DOMAIN in map_desired_domains(state, CertificateIndex(state.certificates))

    await admin.send("PUT", SETTING, {"value": DOMAIN})
    nora, contents = (
        await scoped(world, ("*", "*", "namespace/default")),
        make_upload_body(make_own_certificate("*.shop.dev")),
    )
    assert (await nora.send("POST", "/certificates", {**contents, "name": "wildcard"}))[0] == 201
    assert (await nora.send("POST", "/certificates", {**contents, "name": DOMAIN}))[0] == 403
    assert is_obtained()

    assert (await admin.send("POST", "/certificates", {**contents, "name": DOMAIN}))[0] == 201
    assert not is_obtained()
    path = f"/certificates/{DOMAIN}"
    for request in (("PUT", path, contents), ("DELETE", path), ("POST", f"{path}/renew")):
        assert (await nora.send(*request))[0] == 403
    assert (await admin.send("DELETE", path))[0] == 200
    assert is_obtained()
