"""Tests that a tenant's operator can do everything in the tenant's namespaces, and that a dry run predicts refusals."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from api.catalog import all_routes
from api.interfaces.reboots import CHECK_REBOOT, RebootBlockers
from api.resources.route import Route
from consensus.authorization.access import NAMESPACED, VERBS, Access
from consensus.log.feature_levels import LEVEL
from consensus.queries.operations.reboots import find_running_reboot
from tests.api import git_stacks
from tests.api.permissions.team import (
    Request,
    Team,
    apply_manifests,
    deploy,
    install,
    install_chart,
    make_workload,
    upgrade_chart,
)
from tests.api.populated_world import COMPOSE
from tests.api.test_scopes import NEEDS_NODE_ACCESS, scoped
from tests.api.valid_requests import ValidRequest, prepare_request

NAMESPACES = ("default", "demo", "shop", "new")
ABOUT_PEOPLE = ("/auth", "/users", "/tenants")
ROUTES = [
    route
    for route in all_routes()
    if not route.reads
    and (
        route.required_permission.resource in NAMESPACED
        or (route.access is Access.SELF and not route.path.startswith(ABOUT_PEOPLE))
    )
]


async def become_member(request: ValidRequest, *changes: Request) -> dict[str, str]:
    world = request.world
    await world.send("POST", "/tenants", {"name": "team", "namespaces": NAMESPACES, "isolation_level": "soft"})
    await world.send(
        "POST", "/tenants/team/members", {"username": "member", "password": "member-password", "role": "operator"}
    )
    for change in changes:
        await world.send(*change)
    return await world.login("member")


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.name)
async def test_an_operator_succeeds_with_every_write_in_a_namespace(route: Route[Any]) -> None:
    async with prepare_request(route) as request:
        if route.path.endswith("/owner"):
            request = replace(request, body={"owner": "member"})
        if route.name == "PUT /security/secrets/{secret_name}":
            # The usual one is the login of a cloud provider.
            await request.world.send("POST", "/security/secrets/create", {"name": "own", "value": "text"})
            request = replace(request, variables=["own"])
        if route.name == "POST /stacks/{stack_name}/rollback":
            # Only the owner may return to a commit from before the webhook was created.
            for digit in "de":
                await git_stacks.push(request.world, digit, services=COMPOSE["services"])
        login = await become_member(request)
        if "point" in request.world.values and (route.path.startswith("/stacks/") or "{point_id}" in route.path):
            # Members cannot read the recovery points from before their tenant had the namespace.
            await request.world.add_backups()
            if "point" in (request.body or {}):
                request = replace(request, body={**request.body, "point": request.world.values["point"]})
            if "{point_id}" in route.path:
                request = replace(request, variables=["shop", request.world.values["point"]])
        response = await request.send(**login)
        if route.name in NEEDS_NODE_ACCESS:
            assert (response.status_code, b"nodes:update" in await response.get_data()) == (403, True)
        else:
            assert response.status_code < 300, await response.get_data()


def deploy_stack(image: str) -> Request:
    source = {"file": f"services: {{web: {{image: '{image}'}}}}"}
    return "PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": image}}}, "source": source}


END_OF_STACK = [("POST", "/stacks/shop/revert", None), ("DELETE", "/stacks/shop?volumes=true", None)]
LIFECYCLES: dict[str, list[Request]] = {
    "app": [deploy(), deploy(image="web:2"), ("POST", "/apps/web/rollback", {}), ("DELETE", "/apps/web", None)],
    "stack": [deploy_stack("web:1"), deploy_stack("web:2"), *END_OF_STACK],
    "template": [install(), install(TITLE="two", word="another-password"), *END_OF_STACK],
    "manifests": [
        apply_manifests(make_workload()),
        apply_manifests(make_workload(image="agent:2")),
        ("POST", "/apps/agent/rollback", {}),
        ("POST", "/manifests/delete", apply_manifests(make_workload())[2]),
    ],
    "release": [
        install_chart(),
        upgrade_chart(make_workload()),
        ("POST", "/helm/releases/web/rollback?namespace=shop", {}),
        ("DELETE", "/helm/releases/web?namespace=shop", None),
    ],
}


@pytest.mark.parametrize("level", [5, LEVEL])
@pytest.mark.parametrize("creator", ["member", "admin"])
@pytest.mark.parametrize("steps", LIFECYCLES.values(), ids=list(LIFECYCLES))
async def test_an_operator_updates_rolls_back_deletes_and_creates_again(
    team: Team, steps: list[Request], creator: str
) -> None:
    await team.send(getattr(team, creator), steps[0])
    await team.send(team.member, *steps[1:])
    assert not team.world.fsm.state.apps
    await team.send(team.member, steps[0])


@pytest.mark.parametrize(("bind", "status"), [(False, 200), (True, 403)])
async def test_an_operator_upgrades_the_images_of_a_template_without_node_access(
    team: Team, bind: bool, status: int
) -> None:
    team.world.registry.images["panel:1"] = "sha256:" + "a" * 64
    await team.send(team.admin, install(bind=bind))
    team.world.registry.images["panel:1"] = newer = "sha256:" + "b" * 64
    for dry_run in (True, False):
        assert (await team.member.send("POST", "/catalog/upgrade", {"name": "shop", "dry_run": dry_run}))[0] == status
    await team.complete_rollouts()
    assert (team.world.fsm.state.apps["shop/panel"].spec.image_digest == newer) != bind


# -- dry runs


def has_dry_body(route: Route[Any]) -> bool:
    return "dry_run" in getattr(route.body, "__struct_fields__", ())


DRY_RUNS = [
    route for route in all_routes() if has_dry_body(route) or any(each.name == "dry_run" for each in route.parameters)
]


async def log_in_without_permission(word: str, request: ValidRequest) -> dict[str, str]:
    """Log in with all permissions in the namespaces, but for one verb or resource."""
    await become_member(request)
    pairs = [(verb, "*") for verb in VERBS] if word in VERBS else [("*", each) for each in sorted(NAMESPACED)]
    return (await scoped(request.world, *((*pair, "tenant/team") for pair in pairs if word not in pair))).headers


async def repeat(request: ValidRequest) -> dict[str, str]:
    await request.send()

    async def report_reboot(node_id: str, nodes: list[str]) -> RebootBlockers:
        return RebootBlockers(["a reboot is in progress"] if find_running_reboot(request.world.fsm.state) else [], [])

    request.world.nodes.handlers[CHECK_REBOOT] = report_reboot
    return {}


OBSTACLES: dict[str, Callable[[ValidRequest], Awaitable[dict[str, str]]]] = {
    "none": become_member,
    "quota": lambda request: become_member(request, ("PUT", "/tenants/team/quotas", {"max_containers": 0})),
    "suspension": lambda request: become_member(request, ("POST", "/tenants/team/suspend", None)),
    "repetition": repeat,
    **{
        f"no {word}": partial(log_in_without_permission, word)
        for word in ("read", "create", "update", "delete", "secrets", "volumes", "config-files", "deployments")
    },
}
OBSTACLES_IN_CI = ("none", "quota", "suspension", "repetition", "no update")
"""One of each kind."""
UPDATES: dict[str, dict[str, Any]] = {
    "POST /deploy": {"body": {"name": "web", "image": "web:3", "replicas": 3}, "query": {"update": "true"}},
    "PUT /stacks/{stack_name}": {"variables": ["demo"]},
    "POST /catalog/install": {"body": {"template": "book", "name": "demo", "values": {"B": "c"}}},
}
"""The routes that also change what exists, with the difference from their valid request."""


@pytest.mark.slow
@pytest.mark.parametrize("route", DRY_RUNS, ids=lambda route: route.name)
@pytest.mark.parametrize(
    "names", [OBSTACLES_IN_CI, pytest.param(tuple(OBSTACLES), marks=pytest.mark.soak)], ids=["some", "all"]
)
async def test_a_dry_run_is_refused_exactly_if_the_request_is(route: Route[Any], names: tuple[str, ...]) -> None:
    predicted, observed = {}, {}
    for name in names:
        for change in ({}, UPDATES[route.name]) if route.name in UPDATES else ({},):
            async with prepare_request(route) as valid:
                request = replace(valid, **change)
                headers = await OBSTACLES[name](request)
                part = "body" if has_dry_body(route) else "query"
                dry = replace(request, **{part: getattr(request, part) | {"dry_run": part == "body" or "true"}})
                for statuses, each in ((predicted, dry), (observed, request)):
                    response = await each.send(**headers)
                    # The plan of a reboot lists the reasons for a refusal.
                    has_problems = (await response.get_json()).get("data", {}).get("problems")
                    status = 409 if has_problems else response.status_code
                    statuses[name, bool(change)] = "accepted" if status < 300 else status
    assert predicted == observed
    assert len(set(observed.values())) > 1, "no obstacle had an effect"
