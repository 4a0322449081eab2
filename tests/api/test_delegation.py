"""Tests that users and API keys cannot grant more permissions, or a longer lifetime, than they have."""

import ast
import inspect
import sys
from typing import Any

import jwt
import pytest
import trio
import trio.testing
from msgspec.structs import replace

from api.auth import login_tokens
from api.catalog import all_routes
from consensus import commands
from consensus.log.feature_levels import LEVEL
from consensus.model.request_origin import Origin
from consensus.model.user import Role
from consensus.model.volume_copies import Comparison
from tests.api.conftest import Client, World, user
from tests.api.seeding import Seeded
from tests.api.test_access import make_basic_auth_header
from tests.api.test_scopes import OURS, scoped

KEYS = "/auth/api-keys"
STRONG = "plough nectar violin"


async def make_key(world: World, maker: Client, name: str, **body: Any) -> tuple[Client, dict[str, Any]]:
    status, made = await maker.send("POST", KEYS, {"name": name, **body})
    assert status == 201, made
    return Client(world, {"Authorization": f"Bearer {made['key']}"}), made


async def get_status(client: Client, path: str = KEYS) -> int:
    return (await client.send("GET", path))[0]


async def list_key_names(client: Client) -> list[str]:
    return [key["name"] for key in (await client.get(KEYS))["api_keys"]]


async def make_tenant(world: World, admin: Client) -> tuple[Client, Client]:
    """The owner `sue` and the operator `joe` of the tenant `ours`. Neither has a role in the cluster."""
    assert (await admin.send("POST", "/tenants", {"name": "ours", "namespaces": ["ours"]}))[0] == 201
    for name in ("sue", "joe"):
        body = {"username": name, "password": f"{name}-password", "role": "operator"}
        assert (await admin.send("POST", "/tenants/ours/members", body))[0] == 200
    assert (await admin.send("PUT", "/tenants/ours", {"owner_id": "sue"}))[0] == 200
    return Client(world, await world.login("sue")), Client(world, await world.login("joe"))


# -- keys that create keys

WITHIN = {
    "viewer": {"viewer"},
    "operator": {"viewer", "operator", "shop"},
    "shop": {"shop"},
    "all": {"viewer", "operator", "shop", "all", "admin"},
    "admin": {"viewer", "operator", "shop", "all", "admin"},
}


@pytest.mark.parametrize("level", [3, LEVEL])
async def test_a_key_creates_only_keys_within_its_role(level: int) -> None:
    world = World()
    await world.found(feature_level=level)
    admin = Client(world, await world.login())
    await scoped(world, OURS, name="shop")
    await scoped(world, ("*", "*", "*"), name="all")
    for role, within in WITHIN.items():
        key, _ = await make_key(world, admin, role, role=role)
        answers = {to: (await key.send("POST", KEYS, {"name": f"{role}-{to}", "role": to}))[0] for to in WITHIN}
        assert answers == {to: 201 if to in within else 403 for to in WITHIN}, role


async def test_a_child_key_is_revoked_with_its_parent(world: World, admin: Client) -> None:
    parent, made = await make_key(world, admin, "parent", role="operator", expires_in="1h")
    child, inherited = await make_key(world, parent, "child")
    grandchild, shortened = await make_key(world, child, "grandchild", role="viewer", expires_in="90d")
    assert inherited["expires_at"] == shortened["expires_at"] == made["expires_at"]
    assert (await make_key(world, parent, "brief", expires_in="1m"))[1]["expires_at"] < made["expires_at"]
    assert inherited["parent_id"] == made["id"]
    _, answer = await admin.send("DELETE", f"{KEYS}/{made['id']}")
    assert answer["message"].endswith("brief, child, grandchild")
    assert (await get_status(child), await get_status(grandchild), await list_key_names(admin)) == (401, 401, [])


async def test_a_child_key_gains_no_permissions_when_its_role_does(world: World, admin: Client) -> None:
    await scoped(world, ("read", "apps", "*"), name="small")
    parent, _ = await make_key(world, admin, "parent", role="viewer")
    child, _ = await make_key(world, parent, "child", role="small")
    await admin.send("PUT", "/roles/small", {"permissions": [{"verb": "*", "resource": "*"}]})
    assert (await get_status(child, "/nodes"), await get_status(child, "/users")) == (200, 403)


async def test_a_key_cannot_see_or_revoke_stronger_or_longer_lived_keys(world: World, admin: Client) -> None:
    lasting, of_lasting = await make_key(world, admin, "lasting")
    brief, _ = await make_key(world, admin, "brief", expires_in="1h")
    viewer, _ = await make_key(world, admin, "viewer", role="viewer")
    await make_key(world, admin, "viewer-too", role="viewer", expires_in="1m")
    _, of_child = await make_key(world, viewer, "viewer-child")
    heir, _ = await make_key(world, lasting, "heir")
    assert await list_key_names(viewer) == ["viewer", "viewer-child"]
    assert await list_key_names(brief) == ["brief", "viewer-too"]
    assert await list_key_names(lasting) == await list_key_names(admin)
    for client in (viewer, brief, heir):
        assert (await client.send("DELETE", f"{KEYS}/{of_lasting['id']}"))[0] == 404
    _, body, _ = await viewer.request("POST", "/graphql", {"query": "{ api_keys { name } }"})
    assert body["data"] == {"api_keys": [{"name": "viewer"}, {"name": "viewer-child"}]}
    assert (await viewer.send("DELETE", f"{KEYS}/{of_child['id']}"))[0] == 200


async def test_a_key_does_not_get_a_secret_by_repeating_a_request(world: World, admin: Client) -> None:
    viewer, _ = await make_key(world, admin, "viewer", role="viewer", expires_in="1h")
    request, header = ("POST", KEYS, {"name": "lasting", "role": "viewer"}), {"Idempotency-Key": "1"}
    first, again = [(await admin.request(*request, **header))[1]["data"]["key"] for _ in range(2)]
    assert first == again
    assert (await viewer.request(*request, **header))[0] == 409


async def test_the_audit_log_names_the_key(world: World, admin: Client) -> None:
    key, made = await make_key(world, admin, "ci", role="operator")
    await key.send("POST", "/deploy", {"name": "web", "image": "x"})
    await key.send("GET", "/users")
    await world.app.journal.flush()
    await key.send("DELETE", f"{KEYS}/{made['id']}")
    records = (await admin.get(f"/audit?key_id={made['id']}"))["records"]
    assert [(r["action"], r["user_id"], r["key_name"]) for r in records] == [
        (action, "admin", "ci") for action in ("DELETE /auth/api-keys/{key_id}", "GET /users", "POST /deploy")
    ]


async def test_names_of_keys_are_unique_for_each_user(world: World, admin: Client) -> None:
    await make_key(world, admin, "ci")
    await make_key(world, Client(world, await world.login("vera")), "ci")
    assert (await admin.send("POST", KEYS, {"name": "ci"}))[0] == 409


async def test_a_join_token_is_revoked_with_the_key_or_user_that_created_it(world: World, admin: Client) -> None:
    key, made = await make_key(world, admin, "machines", expires_in="1h")
    assert (await key.send("POST", "/cluster/join-tokens", {}))[1]["expires_at"] == made["expires_at"]
    await admin.send("DELETE", f"{KEYS}/{made['id']}")
    assert not world.fsm.state.join_tokens
    ada = await scoped(world, ("*", "cluster", "*"), name="ada")
    assert (await ada.send("POST", "/cluster/join-tokens", {}))[0] == 201
    await admin.send("DELETE", "/users/ada")
    assert not world.fsm.state.join_tokens


# -- everything else that hands out access

EVERYTHING = [{"verb": "*", "resource": "*"}]
HANDING_OUT: dict[str, tuple[str, Any]] = {
    "POST /users": ("/users", {"username": "eve", "password": STRONG, "role": "admin"}),
    "PUT /users/{user_id}/password": ("/users/olga/password", {"password": STRONG}),
    "PUT /users/{user_id}/role": ("/users/vera/role", {"role": "admin"}),
    "POST /groups": ("/groups", {"name": "new", "roles": ["admin"], "members": ["vera"]}),
    "PUT /groups/{group_name}": ("/groups/crew", {"roles": ["admin"], "members": ["vera"]}),
    "POST /roles": ("/roles", {"name": "new", "permissions": EVERYTHING}),
    "PUT /roles/{role_name}": ("/roles/clerk", {"permissions": EVERYTHING}),
    "POST /tenants": ("/tenants", {"name": "new", "namespaces": ["default"], "owner_id": "vera"}),
    "PUT /tenants/{tenant_id}": ("/tenants/ours", {"owner_id": "vera"}),
    "POST /tenants/{tenant_id}/namespaces": ("/tenants/ours/namespaces", {"namespace": "default"}),
    "POST /tenants/{tenant_id}/namespaces/{namespace}/grants": (
        "/tenants/ours/namespaces/ours/grants",
        {"ownership": "legacy"},
    ),
    "POST /tenants/{tenant_id}/members": ("/tenants/ours/members", {"username": "vera", "role": "operator"}),
    "POST /cicd/pipelines/{id}/webhook": ("/cicd/pipelines/web/webhook", None),
    "GET /cluster/token": ("/cluster/token", None),
    "POST /cluster/token/rotate": ("/cluster/token/rotate", None),
}
NO_NEW_HOLDER = {
    "POST /roles",
    "POST /tenants/{tenant_id}/namespaces",
    "POST /tenants/{tenant_id}/namespaces/{namespace}/grants",
}
"""These give nobody new access, so a key that expires may do them."""
TESTED_APART = {
    *("POST /auth/api-keys", "POST /cluster/join-tokens"),
    *("PUT /tenants/{tenant_id}/quotas", "DELETE /tenants/{tenant_id}/namespaces/{namespace}"),
    "DELETE /tenants/{tenant_id}/members/{user_id}",
}
"""The first two limit the expiry instead of refusing. The others propose such commands, but give no access."""
GRANTING = {
    *("CreateUser", "UpdateUser", "CreateApiKey", "CreateRole", "UpdateRole", "CreateGroup", "UpdateGroup"),
    *("CreateTenant", "UpdateTenant", "AssignNamespace", "SetMember", "CreateJoinToken", "SetPipelineHook"),
    "join_token",
}


@pytest.mark.slow
def test_the_test_cases_cover_every_route_that_grants_access() -> None:
    def find_calls(function: Any, seen: set[str]) -> set[str]:
        """The names that `function` calls, also through other functions of its module."""
        calls = (node.func for node in ast.walk(ast.parse(inspect.getsource(function))) if isinstance(node, ast.Call))
        for name in {getattr(each, "id", None) or getattr(each, "attr", "") for each in calls} - seen:
            seen.add(name)
            inner = getattr(sys.modules[function.__module__], name, None)
            if inspect.isfunction(inner) and inner.__module__ == function.__module__:
                find_calls(inner, seen)
        return seen

    handlers = {r.name: r.handler for r in all_routes() if "." not in getattr(r.handler, "__qualname__", ".")}
    found = {name for name, handler in handlers.items() if find_calls(handler, set()) & GRANTING}
    assert found == HANDING_OUT.keys() | TESTED_APART


@pytest.mark.parametrize("name", HANDING_OUT)
async def test_granted_access_is_limited_to_the_grantors_permissions_and_lifetime(
    world: World, admin: Client, name: str
) -> None:
    clerk = await scoped(world, *(("*", r, "*") for r in ("users", "groups", "roles", "tenants")), name="clerk")
    await make_tenant(world, admin)
    await admin.send("POST", "/groups", {"name": "crew"})
    await admin.send("POST", "/cicd/pipelines", {"name": "web", "repository_url": "https://example.com/web"})
    request = (name.partition(" ")[0], *HANDING_OUT[name])
    clerk_key, _ = await make_key(world, admin, "clerk", role="clerk")
    brief, _ = await make_key(world, admin, "brief", expires_in="1h")
    lasting, _ = await make_key(world, admin, "lasting")
    for client in (clerk, clerk_key):
        assert (await client.send(*request))[0] == 403
    if name not in NO_NEW_HOLDER:
        code, error = await brief.send(*request)
        assert (code, "would outlast this API key" in error["message"]) == (403, True)
    assert (await (brief if name in NO_NEW_HOLDER else lasting).send(*request))[0] in (200, 201)


async def test_a_user_manager_manages_only_users_within_its_own_permissions(world: World, admin: Client) -> None:
    await scoped(world, OURS, name="shop")
    clerk = await scoped(world, ("*", "users", "*"), OURS, name="clerk")
    assert (await clerk.send("POST", "/users", {"username": "ann", "password": STRONG, "role": "shop"}))[0] == 201
    assert (await clerk.send("DELETE", "/users/ann"))[0] == 200
    assert (await clerk.send("DELETE", "/users/olga"))[0] == 403
    assert (await clerk.send("PUT", "/users/olga/role", {"role": "shop"}))[0] == 403


# -- passwords, and names that are used again


@pytest.mark.parametrize("level", [3, LEVEL])
async def test_a_new_password_revokes_the_keys_unless_they_are_kept(level: int) -> None:
    world = World()
    await world.found(feature_level=level)
    admin = Client(world, await world.login())
    key, _ = await make_key(world, Client(world, await world.login("olga")), "ci")
    await admin.send("PUT", "/users/olga/password", {"password": STRONG, "keep_api_keys": True})
    assert await get_status(key) == 200
    _, answer = await admin.send("PUT", "/users/olga/password", {"password": STRONG})
    assert (await get_status(key), answer["message"].endswith("API keys ci")) == (401, True)


async def test_password_guesses_with_an_api_key_are_limited(world: World, admin: Client) -> None:
    key, _ = await make_key(world, admin, "viewer", role="viewer")
    guess = {"password": STRONG, "current_password": "a guess"}
    assert [(await key.send("PUT", "/users/admin/password", guess))[0] for _ in range(6)] == [403] * 5 + [429]


async def test_credentials_of_a_removed_user_stay_invalid_when_the_name_is_used_again(
    world: World, admin: Client
) -> None:
    await admin.send("POST", "/users", {"username": "eve", "password": "eve-password"})
    token, password = (
        Client(world, await world.login("eve")),
        Client(world, make_basic_auth_header("eve", "eve-password")),
    )
    key, _ = await make_key(world, password, "eve")
    await admin.send("DELETE", "/users/eve")
    assert (await admin.send("POST", "/users", {"username": "eve", "password": STRONG, "role": "admin"}))[0] == 201
    assert [await get_status(client) for client in (token, password, key)] == [401] * 3


async def test_old_tokens_stay_invalid_for_a_reused_user_name_of_a_released_version(world: World) -> None:
    """They gave version 1 to every new user."""
    now_s = int(world.clock())
    await world.propose(commands.CreateUser(user=user("eve", Role.ADMIN)))
    for issued_s, expected in ((now_s - 60, 401), (now_s, 200)):
        claims = {"sub": "eve", "jti": "1", "iat": issued_s, "exp": now_s + 3600, "ver": 1}
        token = jwt.encode(claims, login_tokens._make_key_pair(world.token_key).private, algorithm="EdDSA")
        assert await get_status(Client(world, {"Authorization": f"Bearer {token}"})) == expected


async def test_a_login_works_at_a_node_whose_clock_is_behind(world: World, admin: Client) -> None:
    await admin.send("POST", "/users", {"username": "eve", "password": "eve-password"})
    world.clock.now_s -= 30
    assert await get_status(Client(world, await world.login("eve"))) == 200


async def test_permissions_in_a_deleted_tenant_do_not_apply_to_a_new_tenant_with_its_id(
    world: World, admin: Client
) -> None:
    tenant = {"name": "red", "namespaces": ["red"]}
    await admin.send("POST", "/tenants", tenant)
    rita = await scoped(world, ("*", "*", "tenant/red"), ("read", "nodes", "*"), name="rita")
    assert await get_status(rita, "/apps") == 200
    await admin.send("DELETE", "/tenants/red")
    assert (await admin.send("POST", "/tenants", tenant))[0] == 201
    assert (await get_status(rita, "/apps"), await get_status(rita, "/nodes")) == (403, 200)


# -- requests that are under way


async def test_a_command_is_refused_if_its_credentials_are_revoked_in_flight(world: World, admin: Client) -> None:
    olga = Client(world, await world.login("olga"))
    key, made = await make_key(world, olga, "ci")
    propose = world.proposer.propose
    for client, revocation in ((key, commands.DeleteApiKey(made["id"])), (olga, commands.UpdateUser("olga", "x"))):

        async def revoke_first(command: Any, origin: Origin, revocation: Any = revocation, **more: Any) -> Any:
            await propose(revocation)
            return await propose(command, origin=origin, **more)

        world.proposer.propose = revoke_first  # type: ignore[method-assign,assignment]
        code, error = await client.send("POST", KEYS, {"name": "survivor"})
        assert (code, error["message"]) == (403, "the credentials of this request were revoked meanwhile")
    assert not world.fsm.state.api_keys


async def test_a_blocking_read_returns_no_data_after_revocation(world: World, admin: Client) -> None:
    key, made = await make_key(world, admin, "ci")
    answers = []

    async def wait() -> None:
        answers.append(await get_status(key, f"/apps?wait={world.fsm.index}"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        await world.propose(commands.DeleteApiKey(made["id"]))
    assert answers == [401]


async def test_a_download_is_aborted_on_revocation(world: World, admin: Client) -> None:
    key, made = await make_key(world, admin, "ci")
    backup = world.upkeep.stream_state_backup

    def revoke_and_back_up() -> Any:
        world.fsm.state = replace(world.fsm.state, api_keys=world.fsm.state.api_keys.delete(made["id"]))
        return backup()

    world.upkeep.stream_state_backup = revoke_and_back_up  # type: ignore[method-assign]
    with pytest.raises(BaseException) as caught:  # noqa: PT011
        await world.app.test_client().get("/api/cluster/backup", headers=key.headers)
    assert "revoked meanwhile" in repr(caught.value)


async def test_a_self_authorizing_stream_ends_when_its_permissions_are_revoked(world: World, admin: Client) -> None:
    """The logs of a stack and GraphQL's socket are open to every user, and show what the user's rights allow."""
    _, joe = await make_tenant(world, admin)
    authenticator = world.app.dispatcher.services.authenticator
    token = joe.headers["Authorization"].removeprefix("Bearer ")
    route = next(route for route in all_routes() if route.name == "GET /stacks/{stack_name}/logs")
    still_allowed = authenticator.watch(authenticator.identify_token(token), token, route.required_permission)
    assert still_allowed()
    await world.propose(commands.SetMember(tenant_id="ours", user_id="joe"))
    assert not still_allowed()


async def test_downloads_and_reads_of_the_join_token_are_audited() -> None:
    world = World()
    await world.found()
    admin = Client(world, await world.login())
    seeded = await Seeded(world, "ours").make()
    await world.propose(commands.BindVolume(seeded.key(seeded.volume), None, "node-1"))
    routes = [r for r in all_routes() if r.reads and not r.media_type.startswith(("text/", "application/json"))]
    routes += [route for route in all_routes() if route.name == "GET /cluster/token"]
    world.containers.read_files = lambda *_, **__: world.upkeep.stream_state_backup()  # type: ignore[attr-defined]
    stored = "v-20260101T030000Z-1.tar.zst"
    world.volumes.backups[seeded.key(seeded.schedule)] = {stored: b"archive"}
    copies = world.fsm.state.kept_copies
    compared = replace(copies[seeded.kept_copy], comparison=Comparison(missing=1))
    world.fsm.state = replace(world.fsm.state, kept_copies=copies.set(compared.id, compared))
    for route in routes:
        query = "?namespace=ours" if route.takes_namespace_parameter else ""
        query += "&path=/data" if route.path.endswith(("/files", "/file")) else ""
        path = seeded.path(route).replace("/backups/backup", f"/backups/{stored}")
        answer = await world.app.test_client().head(f"/api{path}{query}", headers=admin.headers)
        assert answer.status_code == 200, route.name
    await world.app.journal.flush()
    assert {route.name for route in routes} <= {record.action for record in world.fsm.state.audit.values()}


# -- tenants


async def test_users_of_a_tenant_create_keys_for_their_own_permissions(world: World, admin: Client) -> None:
    sue, joe = await make_tenant(world, admin)
    await world.deploy("theirs")
    deploy = ("POST", "/deploy", {"name": "web", "image": "x", "namespace": "ours"})
    own, _ = await make_key(world, joe, "own")
    reader, _ = await make_key(world, joe, "reader", role="viewer")
    operator, _ = await make_key(world, joe, "operator", role="operator")
    assert [(await client.send(*deploy))[0] for client in (reader, own, operator)] == [403, 201, 409]
    assert [app["name"] for app in (await reader.get("/apps"))["apps"]] == ["web"]
    assert (await joe.send("POST", KEYS, {"name": "admin", "role": "admin"}))[0] == 403
    assert (await reader.send("POST", KEYS, {"name": "more", "role": "operator"}))[0] == 403
    await make_key(world, own, "child")
    member = ("POST", "/tenants/ours/members", {"username": "vera"})
    assert (await (await make_key(world, sue, "limited", role="operator"))[0].send(*member))[0] == 403
    assert (await (await make_key(world, sue, "own"))[0].send(*member))[0] == 200
    await admin.send("PUT", "/users/joe/role", {"role": "admin"})
    assert await get_status(own, "/users") == 403


async def test_an_owner_cannot_take_a_namespace_that_a_role_refers_to(world: World, admin: Client) -> None:
    sue, _ = await make_tenant(world, admin)
    await scoped(world, ("*", "*", "namespace/shop"))
    code, error = await sue.send("POST", "/tenants/ours/namespaces", {"namespace": "shop"})
    assert (code, error["message"].partition(":")[0]) == (403, "namespace 'shop' is in use")
    assert (await admin.send("POST", "/tenants/ours/namespaces", {"namespace": "shop"}))[0] == 200


@pytest.mark.parametrize(("name", "status"), [("billing", 200), ("com", 403), ("de", 403), ("dev", 403), ("lan", 403)])
async def test_an_owner_cannot_take_a_top_level_domain(world: World, admin: Client, name: str, status: int) -> None:
    sue, _ = await make_tenant(world, admin)
    assert (await sue.send("POST", "/tenants/ours/namespaces", {"namespace": name}))[0] == status
    assert (await admin.send("POST", "/tenants/ours/namespaces", {"namespace": name}))[0] == 200


async def test_an_owner_cannot_delete_a_member_who_has_other_permissions(world: World, admin: Client) -> None:
    sue, _ = await make_tenant(world, admin)
    await admin.send("PUT", "/users/joe/role", {"role": "admin"})
    assert (await sue.send("DELETE", "/tenants/ours/members/joe"))[0] == 200
    state = world.fsm.state
    assert (state.users["joe"].role, "joe" in state.tenants["ours"].members) == ("admin", False)
