"""Tests that a stack's settings are the only store of its variables, and its pipeline's fields a view of them."""

import itertools
import json

import pytest
from msgspec.structs import replace

from api.deploy_engine.model.secret_substitution import derive_secret_name
from api.deploy_engine.settings.store import SettingsStore, read_settings_with_secret_values
from consensus import commands as c
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.log.feature_levels import LEVEL
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.stack_settings import SETTINGS_SECRET
from tests.api.conftest import Client, World
from tests.api.test_owners import send_expecting_success

PIPELINE, SETTINGS = "/cicd/pipelines/shop?namespace=shop", "/stacks/shop/settings"
SPEC = {"name": "shop", "namespace": "shop", "repository_url": "https://example.com/shop"}
SECRETS = {
    "one": "value-of-one\r\n",
    "two": "value-of-two",
    "list": "\ufeffKEY=from-the-list\nOTHER.NAME='two words'\n",
}
REFERENCE = "$(HIVEMIND_SECRET_KEY)"
KINDS = {
    "none": ({}, None, None),
    "plain": ({"variables": {"KEY": "plain"}}, None, "plain"),
    "named": ({"secret_variables": {"KEY": "one"}}, None, "value-of-one"),
    "shared": ({"variables_secret": "list"}, None, "from-the-list"),
    "secret": ({}, {"value": "stored-secret", "secret": True}, "stored-secret"),
}
"""The pipeline's fields, the change of the settings, and the resulting value of KEY."""


async def make_world(level=LEVEL):
    world = World()
    await world.found(feature_level=level)
    admin = Client(world, await world.login())
    for name, value in SECRETS.items():
        await send_expecting_success(
            admin, "POST", "/security/secrets/create", {"name": name, "namespace": "shop", "value": value}
        )
    return world, admin


async def connect_repository(client, fields):
    await send_expecting_success(
        client, "PUT", "/stacks/shop/source", {"repository_url": SPEC["repository_url"], "stack_config": fields}
    )


async def start_world(kind, level=LEVEL):
    world, admin = await make_world(level)
    fields, change, _ = KINDS[kind]
    await connect_repository(admin, fields)
    if change is not None:
        await send_expecting_success(admin, "PATCH", SETTINGS, {"variables": {"KEY": change}})
    return world, admin


async def upgrade(world):
    facts = replace(world.fsm.state.nodes["node-1"].facts, feature_level=LEVEL)
    await world.propose(c.StartNode(node_id="node-1", boot_id="b1", facts=facts))
    await world.propose(c.RaiseFeatureLevel(LEVEL))
    assert world.fsm.state.feature_level == LEVEL


def read_stack_settings(world):
    return read_settings_with_secret_values(world.fsm.state, world.deps.secret_values.open, "shop")


def read_value(world):
    found = read_stack_settings(world).all_variables.get("KEY")
    return found and found.value


def open_store(world):
    return SettingsStore(world.fsm.state, world.deps.secret_values.open, "shop")


def read_raw(world):
    row = open_store(world).row
    return {} if row is None else json.loads(world.deps.secret_values.open(world.fsm.state, row.name, row.version))


async def get_view(client):
    return (await client.get(PIPELINE))["stack_config"]


async def make_deployer(world, admin):
    """Return a client with the role of the manual, which has no permission on secrets."""
    permissions = [{"resource": "apps", "verb": "*", "scope": "namespace/shop"}]
    await send_expecting_success(admin, "POST", "/roles", {"name": "deployer", "permissions": permissions})
    key = await send_expecting_success(admin, "POST", "/auth/api-keys", {"name": "ci", "role": "deployer"})
    return Client(world, {"Authorization": f"Bearer {key['key']}"})


@pytest.mark.parametrize("levels", [(LEVEL, LEVEL), (7, LEVEL), (7, 7)])
@pytest.mark.parametrize("kind", KINDS)
async def test_a_new_value_keeps_a_variable_secret_and_earlier_settings_stay_intact(kind, levels):
    world, admin = await start_world(kind, levels[0])
    if levels[1] > levels[0]:
        await upgrade(world)
    fields, _, value = KINDS[kind]
    is_secret, before = kind not in ("none", "plain"), open_store(world)
    assert (read_value(world), await get_view(admin)) == (value, fields)
    assert (await admin.get("/stacks/shop/variables"))["variables"].get("KEY") == (REFERENCE if is_secret else value)

    await send_expecting_success(admin, "PATCH", SETTINGS, {"variables": {"KEY": "changed"}})
    assert (read_value(world), read_stack_settings(world).variables["KEY"].is_secret) == ("changed", is_secret)
    shown = {"variables_secret": "list"} if kind == "shared" else {} if is_secret else {"variables": {"KEY": "changed"}}
    assert await get_view(admin) == shown
    assert ("changed" in str(await admin.get(SETTINGS))) != is_secret
    assert not any(text in str(read_raw(world)) for text in ("value-of", "from-the-list"))
    if levels[1] == LEVEL:
        earlier = open_store(world).read(0 if before.row is None else before.row.version)
        assert earlier.git_variables == before.read_newest().git_variables
    else:
        assert read_raw(world).keys() <= {"variables", "first_git_variables", "former_secret_variables"}
        assert read_raw(world)["variables"]["KEY"].keys() <= {"value", "is_secret"}


@pytest.mark.parametrize("level", [7, LEVEL])
@pytest.mark.parametrize(("old", "new"), list(itertools.product(KINDS, ["none", "plain", "named", "shared"])))
async def test_pipeline_fields_write_to_the_variable_store_which_outlives_the_pipeline(old, new, level):
    world, admin = await start_world(old, level)
    if level < LEVEL:
        await upgrade(world)
    fields, _, value = KINDS[new]
    # The view does not show a secret value, so only a variable of the same name replaces it.
    expected = KINDS[old][2] if old == "secret" and new in ("none", "shared") else value
    await send_expecting_success(admin, "PUT", PIPELINE, SPEC | {"stack_config": fields})
    assert (read_value(world), await get_view(admin)) == (expected, fields)
    await send_expecting_success(admin, "DELETE", "/stacks/shop/source")
    assert read_value(world) == expected
    await connect_repository(admin, {})
    assert (read_value(world), await get_view(admin)) == (expected, fields)


async def test_the_pipeline_variable_view_needs_no_secret_permission_and_works_in_atomic_batches():
    world, admin = await make_world()
    deployer = await make_deployer(world, admin)
    await connect_repository(deployer, {"variables": {"KEY": "first"}})
    assert read_raw(world)["variables"] == {"KEY": {"value": "first"}}
    assert (await deployer.send("PUT", PIPELINE, SPEC | {"stack_config": KINDS["named"][0]}))[0] == 403
    assert (await deployer.send("PUT", f"/security/secrets/{SETTINGS_SECRET}", {"value": "{}"}))[0] == 403

    def put(value):
        return {"method": "PUT", "path": PIPELINE, "body": SPEC | {"stack_config": {"variables": {"KEY": value}}}}

    missing = {"method": "DELETE", "path": "/apps/missing?namespace=shop"}
    status, error = await deployer.send("POST", "/batch", {"operations": [put("lost"), missing], "atomic": True})
    assert (status, read_value(world)) == (404, "first")
    assert "operation 1" in str(error)
    await send_expecting_success(
        deployer, "POST", "/batch", {"operations": [put("second"), put("third")], "atomic": True}
    )
    assert read_raw(world)["variables"] == {"KEY": {"value": "third"}}


async def test_a_change_of_variables_does_not_count_as_editing_the_pipeline():
    world, _ = await start_world("plain")
    (before,) = world.fsm.state.pipelines.values()
    world.clock.now_s += 10
    await send_expecting_success(
        Client(world, await world.login("olga")), "PATCH", SETTINGS, {"variables": {"KEY": "new"}}
    )
    (after,) = world.fsm.state.pipelines.values()
    assert (after.updated_at_s, after.owner) == (before.updated_at_s, before.owner)
    assert after.spec.stack_config.variables == {"KEY": "new"}


async def test_every_name_of_a_shared_secret_gets_a_reference_that_has_its_value():
    world, admin = await start_world("shared")
    await send_expecting_success(
        admin, "PATCH", SETTINGS, {"variables": {"OTHER_NAME": {"value": "similar", "secret": True}}}
    )
    given = (await admin.get("/stacks/shop/variables"))["variables"]
    await send_expecting_success(
        admin, "PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "x", "environment": given}}}}
    )
    (spec,) = (app.spec for app in world.fsm.state.apps.values())
    state = world.fsm.state
    mounted = {f"$({each.env})": world.deps.secret_values.open(state, each.name, 1) for each in spec.secrets}
    expected = {"KEY": b"from-the-list", "OTHER.NAME": b"two words", "OTHER_NAME": b"similar"}
    assert {name: mounted[text] for name, text in spec.env.items()} == expected


@pytest.mark.parametrize("value", ["/w==", "QT0naHVzaA=="], ids=["binary", "open quote"])
async def test_an_unreadable_shared_secret_refuses_deploys_without_showing_its_value(value):
    _, admin = await start_world("shared")
    await send_expecting_success(
        admin, "PUT", "/security/secrets/list?namespace=shop", {"value": value, "encoding": "base64"}
    )
    status, error = await admin.send("PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "x"}}}})
    assert (status, "variables_secret: expected" in str(error), "hush" in str(error)) == (409, True, False)
    await send_expecting_success(admin, "PUT", PIPELINE, SPEC | {"stack_config": {}})
    await send_expecting_success(admin, "PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "x"}}}})


async def test_a_deleted_secret_never_becomes_an_empty_variable():
    _, admin = await start_world("named")
    await send_expecting_success(admin, "DELETE", "/stacks/shop/source")
    await send_expecting_success(admin, "DELETE", "/security/secrets/one?namespace=shop")
    given = (await admin.get("/stacks/shop/variables"))["variables"]
    body = {"compose": {"services": {"web": {"image": "x", "environment": given}}}, "variables": given}
    status, error = await admin.send("PUT", "/stacks/shop", body)
    assert (status, "KEY" in str(error)) == (400, True)
    await send_expecting_success(admin, "PATCH", SETTINGS, {"variables": {"KEY": None}})
    assert (await admin.get("/stacks/shop/variables"))["variables"] == {}


@pytest.mark.parametrize("kind", ["named", "shared", "plain"])
async def test_a_deleted_stack_keeps_its_values_but_not_the_names_of_secrets(kind):
    world, admin = await start_world(kind)
    await send_expecting_success(admin, "PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "x"}}}})
    await send_expecting_success(admin, "DELETE", "/stacks/shop")
    assert read_value(world) == ("plain" if kind == "plain" else None)


async def test_a_deploy_without_permission_on_secrets_gets_only_the_values_of_the_settings():
    world, admin = await make_world()
    deployer = await make_deployer(world, admin)

    async def deploy(defined=None, **web):
        given = (await deployer.get("/stacks/shop/variables"))["variables"]
        compose = {"services": {"web": {"image": "x", "environment": given} | web}, "secrets": defined or {}}
        return await deployer.send("PUT", "/stacks/shop", {"compose": compose, "variables": given})

    for value in ("first-value", "second-value"):
        secret = {"value": value, "secret": True}
        change = {
            "variables": {"KEY": secret, "SOPS_AGE_KEY": secret},
            "services": {"web": {"variables": {"A": secret}}},
        }
        await send_expecting_success(admin, "PATCH", SETTINGS, change)
        status, answer = await deploy()
        assert status == 200, answer
        state = world.fsm.state
        rows = [state.secrets[each.name] for each in state.apps["shop/web"].spec.secrets]
        assert [world.deps.secret_values.open(state, row.name, row.version) for row in rows] == [value.encode()] * 2
        await send_expecting_success(admin, "DELETE", "/stacks/shop")

    own, other = derive_secret_name("variable", "HIVEMIND_SECRET_KEY"), "variable.other-123456"
    for status, error in (
        await deploy({own: {"content": "chosen"}}, environment={}, secrets=[{"source": own}]),
        await deploy({other: {"content": "chosen"}}, secrets=[{"source": other}]),
        await deploy({"one": {"external": True}}, secrets=[{"source": "one"}]),
        await deploy(environment={"STOLEN": "$(HIVEMIND_SECRET_SOPS_AGE_KEY)"}),
    ):
        assert (status, "secrets:" in str(error)) == (403, True), error


async def test_a_deploy_without_permission_on_secrets_keeps_an_added_database_connected():
    world, admin = await make_world()
    await send_expecting_success(
        admin, "PATCH", SETTINGS, {"services": {"postgres": {"database": {"engine": "postgres"}}}}
    )
    body = {"compose": {"services": {"web": {"image": "x"}}}}
    await send_expecting_success(await make_deployer(world, admin), "PUT", "/stacks/shop", body)
    assert "DATABASE_URL" in world.fsm.state.apps["shop/web"].spec.env


@pytest.mark.parametrize("origin", ["template", "decrypted"])
async def test_a_secret_variable_from_the_files_stays_secret_when_its_value_changes(origin):
    world, admin = await make_world()
    value, body = "files-secret", {}
    if origin == "template":
        stored = {"name": "hivemind.variables", "namespace": "shop", "value": f"KEY={value}"}
        await send_expecting_success(admin, "POST", "/security/secrets/create", stored)
        text = REFERENCE
    else:
        body, text = {"decrypted": [{"name": "KEY", "value": value}]}, "$(HIVEMIND_SECRET_DECRYPTED_KEY)"
    file = "services: {web: {image: x, environment: {KEY: '${KEY}'}}}"
    compose = {"services": {"web": {"image": "x", "environment": {"KEY": value}}}}
    source = {"file": file, "variables": f"KEY='{text}'"}
    await send_expecting_success(admin, "PUT", "/stacks/shop", {"compose": compose, "source": source} | body)
    await send_expecting_success(
        admin,
        "PATCH",
        SETTINGS,
        {"variables": {"KEY": "changed"}, "services": {"web": {"variables": {"KEY": "changed"}}}},
    )
    assert read_stack_settings(world).variables["KEY"].is_secret
    assert "changed" not in str([await admin.get(SETTINGS), world.fsm.state.specs])


@pytest.mark.parametrize("change", ["flags", "rotation"])
async def test_a_settings_change_deploys_all_pending_variable_changes(change):
    world, admin = await make_world()
    await connect_repository(admin, {"variables": {"PLAIN": "old"}, "secret_variables": {"KEY": "one"}})
    web = {"image": "x", "environment": {"KEY": "${KEY}"}, "configs": ["plain", "secret"]}
    configs = {"plain": {"content": "${PLAIN}"}, "secret": {"content": "key=${KEY}"}}
    source = {"file": json.dumps({"services": {"web": web}, "configs": configs})}
    compose = (await send_expecting_success(admin, "POST", "/stacks/shop/compose", source))["compose"]
    given = (await admin.get("/stacks/shop/variables"))["variables"]
    await send_expecting_success(
        admin, "PUT", "/stacks/shop", {"compose": compose, "source": source, "variables": given}
    )
    if change == "flags":
        fields = {"variables": {"PLAIN": "new"}, "secret_variables": {"KEY": "two"}}
        await send_expecting_success(admin, "PUT", PIPELINE, SPEC | {"stack_config": fields})
    else:
        await send_expecting_success(admin, "PUT", "/security/secrets/one?namespace=shop", {"value": "value-of-two"})
    await send_expecting_success(admin, "PATCH", SETTINGS, {"services": {"web": {"variables": {"OTHER": "1"}}}})
    state = world.fsm.state
    spec = find_target_spec(state, state.apps["shop/web"])
    values = {world.deps.secret_values.open(state, each.name, each.used_version) for each in spec.secrets}
    values |= {
        state.config_versions[make_version_row_key(each.name, each.used_version)].content for each in spec.configs
    }
    assert values == {b"value-of-two", b"key=value-of-two", b"new" if change == "flags" else b"old"}


@pytest.mark.parametrize("kind", ["named", "shared"])
@pytest.mark.parametrize("end", ["detached before the upgrade", "replaced after it"])
async def test_a_value_that_an_earlier_run_has_stored_with_the_files_stays_hidden(kind, end):
    world, admin = await start_world(kind, 7)
    value = KINDS[kind][2]
    environment = {"KEY": "${KEY}", "OTHER": "${OTHER:-none}"}
    source = {"file": json.dumps({"services": {"web": {"image": "x", "environment": environment}}})}
    given = (await admin.get("/stacks/shop/variables"))["variables"]
    compose = (await send_expecting_success(admin, "POST", "/stacks/shop/compose", source))["compose"]
    body = {"compose": compose, "source": source | {"environment": {"KEY": value}}, "variables": given}
    await send_expecting_success(admin, "PUT", "/stacks/shop", body)
    if end.startswith("detached"):
        await send_expecting_success(admin, "DELETE", "/stacks/shop/source")
    await upgrade(world)
    if end.startswith("replaced"):
        await send_expecting_success(
            admin, "PUT", PIPELINE, SPEC | {"stack_config": {"secret_variables": {"KEY": "two"}}}
        )
    await send_expecting_success(admin, "PATCH", SETTINGS, {"variables": {"OTHER": "set"}})
    state = world.fsm.state
    assert find_target_spec(state, state.apps["shop/web"]).env == {"KEY": REFERENCE, "OTHER": "set"}
    assert value not in str([await admin.get(SETTINGS), await admin.get("/stacks/shop/file")])


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_earlier_settings_keep_a_reference_that_was_replaced_during_the_upgrade(is_upgraded):
    world, admin = await start_world("named", 7)
    await send_expecting_success(admin, "PATCH", SETTINGS, {"variables": {"OTHER": {"value": "x" * 9, "secret": True}}})
    version = open_store(world).row.version
    await send_expecting_success(
        admin, "PATCH", SETTINGS, {"variables": {"KEY": {"value": "replaced", "secret": True}}}
    )
    if is_upgraded:
        await upgrade(world)
    await send_expecting_success(admin, "PATCH", SETTINGS, {"variables": {"KEY": None}})
    store = open_store(world)
    assert "KEY" not in store.read_newest().variables
    for earlier in (store.read(version), store.read(0), store.read_from_backup(None)):
        assert earlier.variables["KEY"].secret == "one"
