"""Tests the tenant routes: the permissions of owners and members, quotas, and deletion."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands
from consensus.log.feature_levels import HISTORY_STARTS, LEVEL
from consensus.model.namespace_ownership import BEGINNING
from consensus.model.node import NodeStatus
from consensus.queries.namespace_ownership import find_history_start
from runtime.logs.removed_container import FormerContainer

FINANCE = {
    "name": "Finance",
    "namespaces": ["finance"],
    "resource_quotas": {"cpu_limit": 2, "max_containers": 3},
}


@pytest.fixture
async def owner(world: Any, admin: Any, make_client: Any) -> Any:
    """The owner of the tenant `finance`, who has no role in the cluster but viewer of nothing."""
    await admin.send("POST", "/roles", {"name": "nothing", "permissions": []})
    await admin.send("POST", "/users", {"username": "sue", "password": "sue-password", "role": "nothing"})
    status, made = await admin.send("POST", "/tenants", {**FINANCE, "owner_id": "sue"})
    assert (status, made["id"], made["status"]) == (201, "finance", "active")
    return make_client(world, await world.login("sue"))


async def test_an_owner_manages_the_namespaces_and_the_members(
    world: Any, admin: Any, owner: Any, make_client: Any
) -> None:
    await world.deploy("web")
    assert (await owner.send("POST", "/deploy", {"name": "api", "image": "x", "namespace": "finance"}))[0] == 201
    assert (await owner.send("POST", "/deploy", {"name": "api", "image": "x", "namespace": "default"}))[0] == 403
    assert [app["name"] for app in (await owner.get("/apps"))["apps"]] == ["api"]

    joe = {"username": "joe", "password": "joe-password", "role": "viewer"}
    assert (await owner.send("POST", "/tenants/finance/members", joe))[0] == 200
    member = make_client(world, await world.login("joe"))
    assert [app["name"] for app in (await member.get("/apps"))["apps"]] == ["api"]
    assert (await member.send("POST", "/scale?namespace=finance", {"name": "api", "replicas": 2}))[0] == 403
    assert (await member.send("POST", "/tenants/finance/members", {"username": "joe", "role": "operator"}))[0] == 403
    assert (await owner.send("POST", "/tenants/finance/members", {"username": "joe", "role": "operator"}))[0] == 200
    assert (await member.send("POST", "/scale?namespace=finance", {"name": "api", "replicas": 2}))[0] == 200

    assert (await owner.send("DELETE", "/tenants/finance/members/joe"))[0] == 200
    assert "joe" not in world.fsm.state.users, "the account was made for the tenant"
    assert (await owner.send("DELETE", "/tenants/finance/members/joe"))[0] == 404
    assert (await admin.send("DELETE", "/users/sue"))[0] == 409


async def test_an_owner_gets_no_permissions_beyond_the_tenant(admin: Any, owner: Any) -> None:
    for method, path, body in (
        ("PUT", "/tenants/finance/quotas", {"cpu_limit": 100}),
        ("PUT", "/tenants/finance", {"isolation_level": "soft"}),
        ("POST", "/tenants", FINANCE),
        ("POST", "/tenants/finance/namespaces", {"namespace": "default"}),
        ("DELETE", "/tenants/finance/namespaces/finance", None),
        ("POST", "/users", {"username": "x", "password": "x-password-x", "role": "admin"}),
    ):
        assert (await owner.send(method, path, body))[0] == 403, path
    assert (await owner.send("POST", "/tenants/finance/namespaces", {"namespace": "finance-dev"}))[0] == 200
    assert (await admin.send("POST", "/tenants", {"name": "Red", "namespaces": ["red"]}))[0] == 201
    assert [tenant["id"] for tenant in (await owner.get("/tenants"))["tenants"]] == ["finance"]
    assert (await owner.send("GET", "/tenants/red"))[0] == 404
    binds = [{"host_path": "/", "mount_path": "/host"}]
    body = {"name": "evil", "image": "x", "namespace": "finance", "binds": binds}
    assert (await owner.send("POST", "/deploy", body))[0] == 403


async def test_the_reported_usage_is_the_value_checked_against_the_quota(admin: Any, owner: Any) -> None:
    body = {"name": "api", "image": "x", "namespace": "finance", "replicas": 3, "resources": {"cpu": 0.5}}
    assert (await owner.send("POST", "/deploy", body))[0] == 201
    usage = await owner.get("/tenants/finance/usage")
    assert (usage["cpu_usage"], usage["memory_usage"], usage["container_count"]) == (1.5, 3 * (128 << 20), 3)
    status, error = await owner.send("POST", "/scale?namespace=finance", {"name": "api", "replicas": 4})
    assert status == 409
    assert error["message"] == ("this exceeds a quota of tenant 'finance': containers: 3 of 3 in use, 1 more needed")
    quotas = {"max_containers": None, "cpu_limit": 10}
    assert (await admin.send("PUT", "/tenants/finance/quotas", quotas))[0] == 200
    shown = await owner.get("/tenants/finance")
    assert shown["resource_quotas"] == {"cpu_limit": 10}
    assert (await owner.send("POST", "/scale?namespace=finance", {"name": "api", "replicas": 4}))[0] == 200
    status, error = await admin.send("PUT", "/tenants/finance/quotas", {"memory_limit": "lots"})
    assert (status, error["message"].partition(":")[0]) == (400, "memory_limit")


async def test_a_tenant_is_deleted_with_its_content_on_request(world: Any, admin: Any, owner: Any) -> None:
    body = {"name": "db", "image": "x", "namespace": "finance", "volumes": [{"name": "data", "mount_path": "/data"}]}
    assert (await owner.send("POST", "/deploy", body))[0] == 201
    value = {"name": "password", "value": "secret", "namespace": "finance"}
    assert (await owner.send("POST", "/security/secrets/create", value))[0] == 201
    await world.deploy("web")
    status, error = await admin.send("DELETE", "/tenants/finance")
    assert (status, "still has" in error["message"]) == (409, True)
    # The command line sends such a header with each change.
    headers = {"Idempotency-Key": "k"}
    assert (await admin.request("DELETE", "/tenants/finance?cascade=true", **headers))[0] == 200
    state = world.fsm.state
    assert (list(state.apps), list(state.secrets), list(state.volumes)) == (["web"], [], ["finance/data"])
    assert not state.tenants


async def test_a_refused_deletion_ends_a_cascade_at_once_and_changes_nothing(
    world: Any, admin: Any, owner: Any
) -> None:
    await owner.send("POST", "/deploy", {"name": "db", "image": "x", "namespace": "finance"})
    hook = {"name": "hook", "value": "https://hooks.test/a", "namespace": "finance"}
    assert (await owner.send("POST", "/security/secrets/create", hook))[0] == 201
    receiver = {"name": "ops", "slack": {"secret": "finance/hook"}}
    assert (await admin.send("POST", "/alert-receivers", receiver))[0] == 201
    status, error = await admin.send("DELETE", "/tenants/finance?cascade=true")
    assert (status, "alert receiver" in error["message"], "ops" in error["message"]) == (409, True, True)
    assert (list(world.fsm.state.apps), list(world.fsm.state.tenants)) == (["finance/db"], ["finance"])


async def test_the_maximum_quota_is_unlimited(admin: Any, owner: Any) -> None:
    assert (await admin.send("PUT", "/tenants/finance/quotas", {"cpu_limit": 1e308}))[0] == 200
    body = {"name": "db", "image": "x", "namespace": "finance", "resources": {"cpu": 1}}
    assert (await owner.send("POST", "/deploy", body))[0] == 201


async def test_a_reused_namespace_does_not_show_its_earlier_history(world: Any, admin: Any, owner: Any) -> None:
    """Logs, events, requests and metrics are retained by the namespace's name."""
    (old,) = await world.deploy("db", namespace="shop", replicas=1)
    task = world.fsm.state.tasks[old]
    task = replace(task, app="db", created_at_s=task.created_at_s - 1)
    world.containers.removed["node-1"] = [FormerContainer(task=task, namespace="shop")]
    await world.propose(commands.DeleteApp("shop/db"))
    await world.propose(commands.ReportTasks("node-1", [], [old]))
    assert (await admin.send("POST", "/tenants/finance/namespaces", {"namespace": "shop"}))[0] == 200
    (new,) = await world.deploy("db", namespace="shop", replicas=1)

    for client, is_shown in ((owner, False), (admin, True)):
        assert (await client.send("GET", f"/containers/{old}/logs"))[0] == (200 if is_shown else 404)
        assert (old in (await client.get("/apps/db/logs?previous=true&namespace=shop"))["logs"]) is is_shown
        events = str(await client.get("/events"))
        assert (old in events, new in events) == (is_shown, True)
        assert bool((await client.get("/history?by=app"))["series"]) is is_shown
        await client.get("/apps/db/requests?namespace=shop")
        assert (world.requests.asked[-1].since_s == 0) is is_shown


@pytest.mark.parametrize("level", [HISTORY_STARTS, LEVEL])
async def test_a_namespace_reused_within_a_batch_shows_no_earlier_events(
    world: Any, admin: Any, owner: Any, level: int
) -> None:
    """All events of an atomic batch have the same log index."""
    assert (await admin.send("POST", "/tenants", {"name": "sales", "namespaces": ["shop"]}))[0] == 201
    await world.deploy("zebra", namespace="shop", replicas=int(level == LEVEL))
    operations = [
        {"method": "DELETE", "path": "/tenants/sales?cascade=true"},
        {"method": "POST", "path": "/tenants/finance/namespaces", "body": {"namespace": "shop"}},
        {"method": "POST", "path": "/deploy", "body": {"name": "okapi", "image": "x", "namespace": "shop"}},
    ]
    status, answer = await admin.send("POST", "/batch", {"atomic": True, "operations": operations})
    assert status == 200, answer
    events = str(await owner.get("/events"))
    assert ("zebra" in events, "okapi" in events) == (False, level == LEVEL)
    assert "zebra" in str(await admin.get("/events?types=app_deleted"))


async def test_a_former_owners_open_stream_has_no_events_of_the_next_owner(world: Any, admin: Any, owner: Any) -> None:
    async with world.app.test_client().websocket("/api/ws?types=app_created", headers=owner.headers) as socket:
        while not world.app.closing.waiting:
            await trio.testing.wait_all_tasks_blocked(0.01)
        await world.deploy("zebra", namespace="finance", replicas=0)
        assert "zebra" in await socket.receive()
        assert (await admin.send("DELETE", "/tenants/finance?cascade=true"))[0] == 200
        assert (await admin.send("POST", "/tenants", {"name": "sales", "namespaces": ["finance"]}))[0] == 201
        await world.deploy("okapi", namespace="finance", replicas=0)
        received = []

        async def receive() -> None:
            received.append(await socket.receive())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            await trio.testing.wait_all_tasks_blocked(0.01)
            nursery.cancel_scope.cancel()
    assert received == []
    assert "okapi" in str(await admin.get("/events?types=app_created"))


async def test_a_namespace_with_contents_is_handed_over_with_its_history(world: Any, admin: Any, owner: Any) -> None:
    (task,) = await world.deploy("db", namespace="shop", replicas=1)
    assert (await admin.send("POST", "/tenants/finance/namespaces", {"namespace": "shop"}))[0] == 200
    assert task in str(await owner.get("/events"))

    start = find_history_start(world.fsm.state, "finance")
    await world.deploy("api", namespace="finance")
    assert (await admin.send("POST", "/tenants", {"name": "sales"}))[0] == 201
    assert (await admin.send("POST", "/tenants/sales/namespaces", {"namespace": "finance", "move": True}))[0] == 200
    assert find_history_start(world.fsm.state, "finance") == start != BEGINNING


async def test_revoking_access_warns_of_lost_nodes(world: Any, admin: Any, owner: Any) -> None:
    async def add_and_remove_member():
        joe = {"username": "joe", "password": "joe-password", "role": "viewer"}
        assert (await owner.send("POST", "/tenants/finance/members", joe))[0] == 200
        return (await owner.send("DELETE", "/tenants/finance/members/joe"))[1].get("warnings", [])

    assert await add_and_remove_member() == []
    await world.add_node("node-2")
    await world.propose(commands.SetNodeStatus("node-2", NodeStatus.READY, NodeStatus.LOST))
    (warning,) = await add_and_remove_member()
    # A tenant's owner may not see the names of nodes.
    assert warning.startswith("1 node has not confirmed this change. ")


def before_next_proposal(world: Any, monkeypatch: Any, change: Callable[[], Awaitable[object]]) -> None:
    """Commit `change` between the next request's planning and its commit."""
    propose = world.proposer.propose

    async def overtake(command: Any, **options: Any) -> Any:
        monkeypatch.setattr(world.proposer, "propose", propose)
        await change()
        return await propose(command, **options)

    monkeypatch.setattr(world.proposer, "propose", overtake)


async def add_database(admin: Any, name: str, namespace: str = "finance") -> None:
    body = {"name": name, "image": "x", "namespace": namespace, "volumes": [{"name": name, "mount_path": "/data"}]}
    assert (await admin.send("POST", "/deploy", body))[0] == 201


@pytest.mark.parametrize("is_empty", [True, False])
@pytest.mark.parametrize("volumes", [True, False])
async def test_a_cascade_includes_objects_that_are_created_meanwhile(
    world: Any, admin: Any, owner: Any, monkeypatch: Any, is_empty: bool, volumes: bool
) -> None:
    if not is_empty:
        await world.deploy("web", namespace="finance")
    before_next_proposal(world, monkeypatch, lambda: add_database(admin, "late"))
    path = "/tenants/finance?cascade=true" + "&volumes=true" * volumes
    response = await admin.request("DELETE", path, **{"Idempotency-Key": "k"})
    assert response[0] == 200, response
    state = world.fsm.state
    assert (list(state.tenants), list(state.apps), "finance/late" in state.volumes) == ([], [], not volumes)


async def test_a_cascade_skips_objects_that_are_deleted_meanwhile(
    world: Any, admin: Any, owner: Any, monkeypatch: Any
) -> None:
    await world.deploy("web", namespace="finance")
    before_next_proposal(world, monkeypatch, lambda: world.propose(commands.DeleteApp("finance/web")))
    status, answer = await admin.send("DELETE", "/tenants/finance?cascade=true")
    assert (status, list(world.fsm.state.tenants)) == (200, []), answer


@pytest.mark.parametrize("is_added", [True, False])
async def test_a_cascade_spares_a_namespace_that_changes_its_tenant_meanwhile(
    world: Any, admin: Any, owner: Any, monkeypatch: Any, is_added: bool
) -> None:
    assert (await admin.send("POST", "/tenants", {"name": "sales", "namespaces": ["shop"]}))[0] == 201
    await add_database(admin, "db", "shop")
    deleted, body = "finance" if is_added else "sales", {"namespace": "shop", "move": True}
    before_next_proposal(world, monkeypatch, lambda: admin.send("POST", "/tenants/finance/namespaces", body))
    status, answer = await admin.send("DELETE", f"/tenants/{deleted}?cascade=true&volumes=true")
    state = world.fsm.state
    assert (list(state.apps), list(state.volumes)) == (["shop/db"], ["shop/db"])
    assert (status, "namespace shop" in answer["message"]) == ((409, True) if is_added else (200, False)), answer


async def test_an_overtaken_cascade_in_an_atomic_batch_succeeds_when_repeated(
    world: Any, admin: Any, owner: Any, monkeypatch: Any
) -> None:
    before_next_proposal(world, monkeypatch, lambda: add_database(admin, "late"))
    batch = {"atomic": True, "operations": [{"method": "DELETE", "path": "/tenants/finance?cascade=true"}]}
    status, error = await admin.send("POST", "/batch", batch)
    assert (status, "repeat the request" in error["message"], "`cascade`" in error["message"]) == (409, True, False)
    assert (await admin.send("POST", "/batch", batch))[0] == 200


async def test_a_cascade_deletes_a_service_that_outlives_its_apps(world: Any, admin: Any, owner: Any) -> None:
    status, answer = await admin.send("POST", "/services", {"name": "front", "namespace": "finance"})
    assert status == 201, answer
    body = {"name": "web", "image": "x", "namespace": "finance", "service": "front"}
    status, answer = await admin.send("POST", "/deploy", body)
    assert (status, bool(world.fsm.state.apps_by_service.get("finance/front"))) == (201, True), answer
    status, answer = await admin.send("DELETE", "/tenants/finance?cascade=true")
    assert (status, list(world.fsm.state.services)) == (200, []), answer
