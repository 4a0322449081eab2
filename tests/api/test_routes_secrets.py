"""Tests the secret routes: the operations of the API reference, versions, permissions, and leaks of values."""

import json
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from consensus import commands
from consensus.model.secret import SecretUnavailable
from tests.api.test_scopes import scoped

VALUE = "correct horse battery staple"
PATH = "/security/secrets"


async def test_the_secret_operations_of_the_api_reference_work(admin: Any) -> None:
    body = {
        "name": "db-password",
        "description": "Database password",
        "value": "my-secure-password",
        "labels": {"app": "db", "env": "prod"},
    }
    made = {"id": "db-password", "name": "db-password", "message": "Secret created successfully"}
    assert await admin.send("POST", f"{PATH}/create", body) == (201, made)
    (item,) = (await admin.get(PATH))["secrets"]
    expected = {
        "id": "db-password",
        "name": "db-password",
        "description": "Database password",
        "version": 1,
        "created_at": "2025-06-15T15:06:40Z",
        "created_by": "admin",
        "last_accessed": None,
    }
    assert {name: item[name] for name in expected} == expected
    status, error = await admin.send("POST", f"{PATH}/create", body)
    assert (status, "PUT /security/secrets/db-password" in error["message"]) == (409, True)


async def test_secret_values_are_versioned_readable_and_stored_encrypted(world: Any, admin: Any) -> None:
    body = {"name": "shop/db-password", "value": VALUE}
    assert (await admin.send("POST", f"{PATH}/create", body))[0] == 201
    path = f"{PATH}/db-password"
    assert (await admin.send("PUT", path, {"value": VALUE}))[1]["version"] == 1
    assert (await admin.send("PUT", path, {"value": VALUE + "!"}))[1]["version"] == 2
    assert (await admin.send("PUT", path, {"description": "new"}))[1]["version"] == 2
    state, values = world.fsm.state, world.deps.secret_values
    assert values.open(state, "shop/db-password", 1) == VALUE.encode()
    assert values.open(state, "shop/db-password", 2) == VALUE.encode() + b"!"
    assert VALUE.encode() not in world.fsm.freeze()()
    shown = json.dumps([await admin.get(each) for each in (PATH, path, f"{path}/versions", "/events", "/audit")])
    assert "db-password" in shown
    assert VALUE not in shown


async def test_a_secret_in_use_cannot_be_deleted_and_records_its_last_use(world: Any, admin: Any) -> None:
    await admin.send("POST", f"{PATH}/create", {"name": "token", "value": VALUE, "namespace": "shop"})
    await world.deploy("web", namespace="shop", replicas=1, secrets=[{"name": "token"}])
    detail = await admin.get(f"{PATH}/token")
    assert (detail["used_by"], detail["last_accessed"]) == (["web"], "2025-06-15T15:06:40Z")
    status, error = await admin.send("DELETE", f"{PATH}/token")
    assert (status, error["message"]) == (409, "secret 'shop/token' is used by shop/web")
    await world.propose(commands.DeleteApp("shop/web"))
    gone = list(world.fsm.state.tasks)
    await world.propose(commands.ReportTasks("node-1", [], gone))
    assert (await admin.send("DELETE", f"{PATH}/token"))[0] == 200
    state = world.fsm.state
    assert [*state.secrets, *state.secret_versions, *state.secret_accesses] == []


async def test_ten_secret_versions_are_kept_plus_those_used_by_a_revision(world: Any, admin: Any) -> None:
    await admin.send("POST", f"{PATH}/create", {"name": "token", "value": "0"})
    await admin.send("PUT", f"{PATH}/token", {"value": "1"})
    await world.deploy("web", secrets=[{"name": "token", "version": 2}])
    for number in range(11):
        await admin.send("PUT", f"{PATH}/token", {"value": f"v{number}"})
    listed = (await admin.get(f"{PATH}/token/versions"))["versions"]
    assert [one["version"] for one in listed] == [*range(13, 3, -1), 2]
    assert [one["version"] for one in listed if one["in_use"]] == [2]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"value": ""}, "value: expected at least 1 byte, got none"),
        ({"value": VALUE * 20_000}, "value: expected 500 KiB at most, got 547 KiB"),
        ({"value": VALUE, "encoding": "base64"}, "value: expected base64, as `encoding` says"),
        ({"type": "registry"}, "host: required for type registry, but missing"),
        ({"host": "ghcr.io"}, "host: only secrets of type registry have it"),
    ],
)
async def test_invalid_values_are_refused_without_being_echoed(
    world: Any, admin: Any, change: dict[str, str], message: str
) -> None:
    status, error = await admin.send("POST", f"{PATH}/create", {"name": "x", "value": VALUE, **change})
    assert (status, error["message"]) == (400, message)
    assert not world.fsm.state.secrets


async def test_using_a_secret_needs_the_permission_to_read_it(world: Any, admin: Any) -> None:
    await admin.send("POST", f"{PATH}/create", {"name": "shop/token", "value": VALUE})
    client = await scoped(world, ("*", "apps", "namespace/shop"))
    app = {"name": "web", "image": "x", "namespace": "shop", "secrets": [{"name": "token"}]}
    status, error = await client.send("POST", "/deploy", app)
    assert (status, error["message"].partition(",")[0]) == (
        403,
        "this needs permission secrets:read in namespace/shop",
    )
    assert (await admin.send("POST", "/deploy", app))[0] == 201
    # Whoever changes the program can read the secrets, too.
    assert (await client.send("PUT", "/apps/web", {**app, "image": "y"}))[0] == 403


async def test_mounting_secrets_in_containers_needs_permission_to_read_them(
    admin: Any, make_client: Any, world: Any
) -> None:
    await admin.send("POST", f"{PATH}/create", {"name": "token", "value": VALUE})
    permissions = [
        {"verb": verb, "resource": noun} for noun in ("apps", "jobs", "deployments") for verb in ("create", "update")
    ]
    await admin.send("POST", "/roles", {"name": "deployer", "permissions": permissions})
    await admin.send("POST", "/users", {"username": "sam", "password": "sam-password", "role": "deployer"})
    deployer = make_client(world, await world.login("sam"))
    body = {"name": "web", "image": "nginx", "secrets": [{"name": "token", "env": "TOKEN"}]}
    for method, path, sent in (("POST", "/deploy", body), ("POST", "/jobs", {**body, "name": "job"})):
        status, error = await deployer.send(method, path, sent)
        assert status == 403
        assert "secrets:read in namespace/default" in error["message"]
    status, answer = await admin.send("POST", "/deploy", body)
    assert status == 201
    assert "secret 'token' is an environment variable" in answer["warnings"][0]
    assert "pinned" not in str(await admin.get("/apps/web"))
    for path, sent in (("/apps/web", body), ("/deployments", {"app_name": "web", "image": "other"})):
        assert (await deployer.send("PUT" if path == "/apps/web" else "POST", path, sent))[0] == 403
    status, error = await admin.send("POST", "/deploy", {**body, "name": "b", "secrets": [{"name": "nothing"}]})
    assert (status, error["message"]) == (400, "secrets: secret 'nothing' does not exist in namespace 'default'")


async def test_concurrent_updates_become_separate_versions(world: Any, admin: Any) -> None:
    """Each is sealed for a number, and the second one is sealed again."""
    await admin.send("POST", f"{PATH}/create", {"name": "token", "value": "first"})
    answers: list[Any] = []

    async def change(value: str) -> None:
        answers.append(await admin.send("PUT", f"{PATH}/token", {"value": value}))

    async with trio.open_nursery() as nursery:
        for value in ("a", "b", "c"):
            nursery.start_soon(change, value)
    assert sorted((status, answer["version"]) for status, answer in answers) == [(200, 2), (200, 3), (200, 4)]
    state, values = world.fsm.state, world.deps.secret_values
    assert sorted(values.open(state, "token", version) for version in (2, 3, 4)) == [b"a", b"b", b"c"]


async def test_an_atomic_batch_creates_and_changes_a_secret(world: Any, admin: Any) -> None:
    operations = [
        {"method": "POST", "path": f"{PATH}/create", "body": {"name": "token", "value": "first"}},
        {"method": "PUT", "path": f"{PATH}/token", "body": {"value": "second"}},
    ]
    assert (await admin.send("POST", "/batch", {"operations": operations, "atomic": True}))[0] == 200
    assert world.deps.secret_values.open(world.fsm.state, "token", 2) == b"second"


async def test_a_value_cannot_be_passed_off_as_that_of_another_secret(world: Any, admin: Any) -> None:
    for name in ("mine", "yours"):
        await admin.send("POST", f"{PATH}/create", {"name": name, "value": name})
    state = world.fsm.state
    stolen = replace(state.secret_versions["yours/1"], id="mine/1")
    state = replace(state, secret_versions=state.secret_versions.set("mine/1", stolen))
    with pytest.raises(SecretUnavailable):
        world.deps.secret_values.open(state, "mine", 1)
