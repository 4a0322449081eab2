"""Tests the validation warnings for catalog templates, and what installed stacks keep in an update."""

import re
from typing import Any

import pytest

from api.stacks.catalog import adaptation, dokploy, project_draft
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.http_route import NO_TIMEOUT, HttpRoute
from consensus.model.mounts import VolumeMount
from consensus.model.volume_group import VolumePolicy
from scripts.plan_templates import Plan, check_template
from scripts.template_invariants import DOMAIN, INVARIANTS, find_broken_promises, find_violations
from tests.api.test_catalog_addresses import MAIN, make_template
from tests.api.test_catalog_readers import make_coolify_template
from tests.api.test_routes_catalog import Shop

APP = {"template": "app", "name": "book"}


@pytest.mark.parametrize(
    ("files", "violated"),
    [
        (make_template(f"A=http://api-{MAIN}:3000", "B=exchange_method", hosts=(MAIN, f"api-{MAIN}")), []),
        (
            make_coolify_template(
                "SERVICE_URL_WEB_80", a={"image": "a", "exclude_from_hc": True}, b={"image": "b", "restart": "no"}
            ),
            [],
        ),
        (make_coolify_template(db={"image": "mysql", "ports": ["3306:3306"]}), ["data"]),
        (make_coolify_template(db={"image": "mysql", "volumes": ["data:/var/lib/mysql", "logs:/var/log"]}), []),
        (make_coolify_template(db={"image": "postgres:11", "volumes": ["data:/var/lib/postgresql/data"]}), ["dump"]),
        (make_template(hosts=("wiki.corp.test",)), ["domain"]),
        (make_template(f"A=ws://{MAIN}:81"), ["https", "route"]),
        (make_template(f"A={MAIN}", command="serve https://cdn.$A"), ["route"]),
        (make_coolify_template("SERVICE_URL_WEB_80", "A=$SERVICE_URL_OTHER"), ["route"]),
        (make_template("A=CHANGE_ME", "B=<your key>", "C=http://", "D=https://a.example.com"), ["placeholder"] * 4),
    ],
)
async def test_each_invariant_violation_has_a_warning(files: dict[str, str], violated: list[str]) -> None:
    shop = await Shop().start(files, nodes=1)
    plan = await check_template(shop.world, shop.admin, "team/app", files)
    assert (plan.refusal, plan.unnamed) == ("", [])
    assert [each.invariant for each in plan.violations] == violated
    assert all(any(each.is_named([warning]) for each in plan.violations) for warning in plan.warnings)


async def test_each_template_invariant_can_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    app = AppSpec(name="web", image="web", env={"A": "changeme"}, routes=[HttpRoute(domain=f"web-{DOMAIN}")])
    found = find_violations({"web": app}, [f"url = http://{DOMAIN}"], "services: {web: {}}", "no")
    db = AppSpec(name="db", image="mysql", volumes=[VolumeMount("data", "/var/lib/mysql/data")])
    schedule = BackupSpec(name="s", volume="files", schedule="@daily", target=DirectoryTarget(path="/b"))
    found += find_broken_promises({"db": db}, [VolumePolicy(volume="data", copies=2)], [schedule], [])
    monkeypatch.setattr(adaptation, "remap_ports", lambda *_: None)
    files = make_template(ports=["2222:22"])
    shop = await Shop().start(files, nodes=1)
    found += (await check_template(shop.world, shop.admin, "team/app", files)).violations
    plan = Plan(answer={"warnings": ["something else"]}, violations=found)
    assert {each.invariant for each in plan.unnamed} == set(INVARIANTS)


async def install_as_released(files: dict[str, str]) -> Shop:
    """Return a cluster with the stack that version 0.5 made of `files`."""
    shop = await Shop().start(files, nodes=1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(project_draft, "TRAEFIK_DEFAULTS", {})
        patch.setattr(dokploy, "move_routes_to_user_domain", lambda *_: None)
        patch.setattr(dokploy, "_COMMENTED", re.compile("(?!)"))
        await shop.install(**APP, domain="app.test")
    return shop


def get_web(shop: Shop) -> AppSpec:
    return shop.world.fsm.state.apps["book/web"].spec


def list_timeouts(shop: Shop) -> dict[str, str]:
    return {each.domain: each.timeout for each in get_web(shop).routes}


@pytest.mark.parametrize("is_removed", [False, True])
async def test_an_installed_stack_keeps_its_domains_and_passwords(is_removed: bool) -> None:
    env = "A=${password} # generated", "B=fixed # literal", f"API=https://api-{MAIN}"
    shop = await install_as_released(make_template(*env, hosts=(MAIN, f"api-{MAIN}")))
    before = get_web(shop).env, shop.read_secrets()
    if is_removed:
        await shop.send("DELETE", "/stacks/book")
    for _ in range(2):
        warnings = (await shop.install(**APP))["warnings"]
        assert (get_web(shop).env, shop.read_secrets()) == before
        assert list_timeouts(shop) == {"app.test": NO_TIMEOUT, "api-app.test": NO_TIMEOUT}
        assert "route api-app.test is outside your domain: `--set api_domain=api.app.test` moves it" in warnings
        assert sum("includes a comment" in each for each in warnings) == 2


async def test_an_existing_domain_is_changed_on_request() -> None:
    shop = await install_as_released(make_template(f"API=http://api-{MAIN}", hosts=(MAIN, f"api-{MAIN}")))
    moved = ["this deploy removes the domain api-app.test"]
    for values, warnings in (({"api_domain": "api-app.test"}, []), ({"api_domain": "api.app.test"}, moved), ({}, [])):
        assert (await shop.install(**APP, values=values))["warnings"] == warnings
    assert (list(list_timeouts(shop)), get_web(shop).env["API"]) == (
        ["app.test", "api.app.test"],
        "https://api.app.test",
    )


_NEXT = "\n" + " " * 10
_ROUTE = f"- domain: app.test{_NEXT}port: 3000"


@pytest.mark.parametrize(
    ("edited", "timeouts"),
    [
        (f"{_ROUTE}{_NEXT}timeout: 5m", {"app.test": "5m"}),
        (f"- domain: app.test{_NEXT}timeout: 5m{_NEXT}port: 3000", {"app.test": "5m"}),
        (f"{_ROUTE}{_NEXT}sticky: true", {"app.test": NO_TIMEOUT}),
        (f"- domain: own.test{_NEXT}port: 3000", {"own.test": NO_TIMEOUT}),
        (f"- domain: app.test{_NEXT}redirect: https://b.app.test", {"app.test": "60s"}),
        ("- app.test=3000", {"app.test": "60s"}),
        ("- {domain: app.test, port: 3000}", {"app.test": "60s"}),
        ("", {}),
    ],
)
async def test_the_new_timeout_respects_an_edited_route(edited: str, timeouts: dict[str, str]) -> None:
    shop = await install_as_released(make_template(hosts=(MAIN, f"b.{MAIN}")))
    await shop.edit(_ROUTE, edited)
    warnings = (await shop.install(**APP))["warnings"]
    assert list_timeouts(shop) == {**timeouts, "b.app.test": NO_TIMEOUT}
    assert all("your change is kept" in each for each in warnings)


async def test_a_corrected_placeholder_has_no_warning() -> None:
    shop = await Shop().start(make_coolify_template("KEY=changeme"), nodes=1)
    assert (await shop.install(**APP))["warnings"] == ["variable KEY: its value looks like a placeholder; set your own"]
    await shop.edit("changeme", "mine")
    assert (await shop.install(**APP))["warnings"] == []


_GARAGE: Any = {"image": "dxflrs/garage", "command": "$GARAGE_S3_API_URL $GARAGE_WEB_URL $GARAGE_ADMIN_URL"}


@pytest.mark.parametrize("files", [make_coolify_template(web=_GARAGE), make_template(hosts=("ui.yourdomain.com",))])
async def test_a_template_that_needed_no_domain_still_installs_without_one(files: dict[str, str]) -> None:
    shop = await Shop().start(files, nodes=1)
    assert (await shop.send("GET", "/catalog/templates/app"))["needs_domain"]
    [warning] = (await shop.install(**APP))["warnings"]
    assert "domain" in warning
    assert (await shop.install(template="app", domain="app.test"))["addresses"][0] == "https://app.test/"
