"""Tests authentication and permissions. The matrix covers the whole route table, and so every new route."""

import base64
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from api.auth import api_keys, login_tokens
from api.catalog import all_routes
from api.resources.route import Route, RouteTableError, check
from consensus import commands
from consensus.authorization.access import NAMESPACED, Access
from consensus.model.access import OwnRole, Permission
from consensus.model.user import ApiKey, Role
from tests.api.conftest import World, user

ROUTES = all_routes()
LEVEL = {"vera": Access.VIEW, "olga": Access.OPERATE, "admin": Access.ADMIN}
SCOPED = OwnRole(name="scoped", permissions=[Permission("*", "*", "namespace/ours")], created_at_s=0.0)


def make_concrete_path(route: Route) -> str:
    return route.path.replace("{", "").replace("}", "")


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.name)
async def test_each_route_enforces_its_access_level_for_each_role(world: Any, make_client: Any, route: Route) -> None:
    world.containers.lines = []
    public = route.access is Access.PUBLIC
    body: dict[str, Any] | None = None if route.body is None else {}

    async def status(headers: dict[str, str]) -> int:
        # HEAD gets the same status as GET without starting a stream.
        method = "HEAD" if route.method == "GET" else route.method
        answer = await world.app.test_client().open(
            "/api" + make_concrete_path(route),
            method=method,
            headers=headers,
            **({} if body is None else {"json": body}),
        )
        assert answer.headers["X-Hivemind-Leader"] == world.cluster.leader_id
        assert answer.headers["X-Hivemind-Index"].isdecimal()
        return int(answer.status_code)

    expired = await world.login("admin")
    world.clock.now_s += 25 * 3600
    revoked = await world.login("admin")
    assert (await make_client(world, revoked).send("POST", "/auth/logout"))[0] == 200
    for headers in ({}, {"Authorization": "Bearer nonsense"}, {"Authorization": "Nonsense x"}, expired, revoked):
        assert public or await status(headers) == 401
    for name, access in LEVEL.items():
        got = await status(await world.login(name))
        assert got != 401 or public
        assert (got == 403) is (access < route.access and not public), (name, got)
    # test_scopes.py tests permissions of one namespace on objects of another.
    await world.propose(commands.CreateRole(SCOPED))
    await world.propose(commands.UpdateUser(user_id="vera", role=SCOPED.name))
    got = await status(await world.login("vera"))
    assert (got == 403) is (route.access > Access.SELF and route.required_permission.resource not in NAMESPACED), got


def test_a_route_without_an_access_level_is_refused() -> None:
    route = ROUTES[0]
    with pytest.raises(RouteTableError, match="does not say"):
        check([replace(route, access=None)])
    with pytest.raises(RouteTableError, match="twice"):
        check([route, route])
    with pytest.raises(RouteTableError, match="without authentication"):
        check([replace(route, access=Access.PUBLIC)])


def make_basic_auth_header(name: str, password: str) -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()}


async def test_a_node_without_leader_contact_returns_503_for_unknown_credentials(world: Any, make_client: Any) -> None:
    """A daemon that has just started has an empty or outdated replica, and a 401 would make clients log out."""
    world.cluster.last_leader_contact_s = None
    good = await world.login("vera")
    assert (await make_client(world, good).send("GET", "/apps"))[0] == 200
    for headers in (
        make_basic_auth_header("vera", "wrong"),
        make_basic_auth_header("nobody", "x"),
        {"Authorization": "Bearer nonsense"},
    ):
        assert (await make_client(world, headers).send("GET", "/apps"))[0] == 503
    assert (await make_client(world, {}).send("GET", "/apps"))[0] == 401


async def test_an_empty_replica_accepts_no_credentials(make_client: Any) -> None:
    """That of a daemon that hears from a leader again, but has not yet got the log."""
    assert (await make_client(World(), make_basic_auth_header("vera", "vera-password")).send("GET", "/apps"))[0] == 503


async def test_basic_auth_costs_one_slow_hash_until_the_password_changes(world: Any, make_client: Any) -> None:
    client = make_client(world, make_basic_auth_header("vera", "vera-password"))
    for _ in range(5):
        await client.get("/apps")
    assert world.hasher.verified == 1
    await world.propose(commands.UpdateUser(user_id="vera", password_hash="plain:other"))
    assert (await client.send("GET", "/apps"))[0] == 401
    world.clock.now_s += 61
    assert (await make_client(world, make_basic_auth_header("vera", "wrong")).send("GET", "/apps"))[0] == 401
    assert (await make_client(world, make_basic_auth_header("nobody", "wrong")).send("GET", "/apps"))[0] == 401
    assert world.hasher.verified == 4


@pytest.mark.parametrize("credentials", ["dmVyYQ==", "no base64", "ü", "/w=="])
async def test_malformed_basic_credentials_are_refused(world: Any, make_client: Any, credentials: str) -> None:
    status, error = await make_client(world, {"Authorization": f"Basic {credentials}"}).send("GET", "/apps")
    assert (status, error["code"]) == (401, "authentication_failed")


async def test_a_401_names_the_authentication_schemes(make_client: Any, world: Any) -> None:
    status, body, headers = await make_client(world, {}).request("GET", "/apps")
    assert (status, body["error"]["code"]) == (401, "authentication_failed")
    assert "Basic" in headers["WWW-Authenticate"]


async def test_login_and_logout_match_the_api_reference(world: Any, make_client: Any) -> None:
    client = make_client(world, {})
    status, data = await client.send("POST", "/auth/login", {"username": "vera", "password": "vera-password"})
    assert status == 200
    assert data["user_id"] == data["username"] == "vera"
    assert data["expires_at"] == "2025-06-16T15:06:40Z"
    signed_in = make_client(world, {"Authorization": f"Bearer {data['token']}"})
    await signed_in.get("/apps")
    assert await signed_in.send("POST", "/auth/logout") == (200, {"message": "Logged out successfully"})
    assert (await signed_in.send("GET", "/apps"))[0] == 401
    status, error = await client.send("POST", "/auth/login", {"username": "vera", "password": "wrong"})
    assert (status, error["code"]) == (401, "authentication_failed")


async def test_api_keys_are_created_used_expired_and_deleted(world: Any, make_client: Any) -> None:
    olga = make_client(world, await world.login("olga"))
    status, made = await olga.send("POST", "/auth/api-keys", {"name": "ci", "role": "viewer", "expires_in": "1h"})
    assert status == 201
    assert made["key"].startswith(api_keys.PREFIX)
    assert made["key"].encode() not in world.fsm.freeze()()
    by_key = make_client(world, {"Authorization": f"Bearer {made['key']}"})
    await by_key.get("/apps")
    assert (await by_key.send("POST", "/restart", {"name": "x"}))[0] == 403
    assert (await olga.send("POST", "/auth/api-keys", {"name": "more", "role": "admin"}))[0] == 403
    assert [key["name"] for key in (await olga.get("/auth/api-keys"))["api_keys"]] == ["ci"]
    vera = make_client(world, await world.login("vera"))
    assert (await vera.get("/auth/api-keys"))["total"] == 0
    assert (await vera.send("DELETE", f"/auth/api-keys/{made['id']}"))[0] == 404
    broken = make_client(world, {"Authorization": f"Bearer {made['key']}x"})
    assert (await broken.send("GET", "/apps"))[0] == 401
    world.clock.now_s += 3601
    assert (await by_key.send("GET", "/apps"))[0] == 401
    olga = make_client(world, await world.login("olga"))
    assert (await olga.send("DELETE", f"/auth/api-keys/{made['id']}"))[0] == 200


async def test_an_api_key_has_at_most_the_current_permissions_of_its_creator(world: Any, make_client: Any) -> None:
    key_id, shown, secret_hash = api_keys.create_key()
    key = ApiKey(id=key_id, name="k", secret_hash=secret_hash, role=Role.OPERATOR, created_by="olga", created_at_s=0.0)
    await world.propose(commands.CreateApiKey(key=key))
    client = make_client(world, {"Authorization": f"Bearer {shown}"})
    assert (await client.send("POST", "/restart", {"name": "x"}))[0] == 404
    await world.propose(commands.UpdateUser(user_id="olga", role=Role.VIEWER))
    assert (await client.send("POST", "/restart", {"name": "x"}))[0] == 403


async def test_users_are_created_updated_and_deleted(world: Any, make_client: Any, admin: Any) -> None:
    body = {"username": "nina", "password": "nina-password", "role": "operator"}
    status, made = await admin.send("POST", "/users", body)
    assert (status, made["id"]) == (201, "nina")
    assert (await admin.send("POST", "/users", body))[0] == 409
    assert (await admin.send("POST", "/users", {**body, "username": "x", "password": "short"}))[0] == 400
    listed = (await admin.get("/users?role=operator"))["users"]
    assert [user["id"] for user in listed] == ["nina", "olga"]
    assert "password" not in str(listed)
    nina = make_client(world, await world.login("nina"))
    change = {"password": "another-password", "current_password": "nina-password"}
    assert (await nina.send("PUT", "/users/olga/password", change))[0] == 403
    assert (await nina.send("PUT", "/users/nina/password", {**change, "current_password": "no"}))[0] == 403
    assert (await nina.send("PUT", "/users/nina/password", change))[0] == 200
    assert (await nina.send("GET", "/apps"))[0] == 401
    assert (await admin.send("PUT", "/users/nina/role", {"role": "admin"}))[0] == 200
    assert (await admin.get("/users/nina"))["role"] == "admin"
    assert (await admin.send("DELETE", "/users/nina"))[0] == 200
    status, error = await admin.send("DELETE", "/users/admin")
    assert (status, error["code"]) == (409, "resource_conflict")


@pytest.mark.parametrize("by_token", [False, True])
async def test_credentials_created_on_another_node_are_valid_immediately(
    world: Any, make_client: Any, by_token: bool
) -> None:
    """This node hears of the new user only when it asks the leader."""
    ann = user("ann", Role.VIEWER)
    token = login_tokens.issue(ann, key=world.token_key, token_id="t1", now_s=world.clock(), lifetime_s=60)[0]
    headers = {"Authorization": f"Bearer {token}"} if by_token else make_basic_auth_header("ann", "ann-password")
    client = make_client(world, headers)
    world.cluster.leader_id = "node-2"
    assert (await client.send("GET", "/apps"))[0] == 401
    assert world.cluster.catch_ups == 1

    async def catch_up() -> None:
        if "ann" not in world.fsm.state.users:
            await world.propose(commands.CreateUser(user=ann))

    world.cluster.lag(catch_up)
    assert (await client.send("GET", "/apps"))[0] == 200


async def test_a_user_replicated_during_the_password_check_can_log_in(world: Any, make_client: Any) -> None:
    check = world.hasher.verify

    async def verify(password_hash: str, password: str) -> bool:
        if "ann" not in world.fsm.state.users:
            await world.propose(commands.CreateUser(user=user("ann", Role.VIEWER)))
        return bool(await check(password_hash, password))

    world.hasher.verify = verify
    assert (await make_client(world, make_basic_auth_header("ann", "ann-password")).send("GET", "/apps"))[0] == 200


async def test_rejected_credentials_share_one_call_to_the_leader(world: Any, make_client: Any) -> None:
    asked, answer = 0, trio.Event()

    async def barrier() -> None:
        nonlocal asked
        asked += 1
        await answer.wait()

    world.cluster.lag(trio.lowlevel.checkpoint)
    world.cluster.catch_up = barrier
    client = make_client(world, {"Authorization": "Bearer nonsense"})
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(client.send, "GET", "/apps")
        await trio.testing.wait_all_tasks_blocked(0.01)
        answer.set()
    assert asked in (1, 2)
