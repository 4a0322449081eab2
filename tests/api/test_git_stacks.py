"""Tests stacks that track a git repository: settings, owner, commit, drift, rollback and removal."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.mounts import DataMount
from consensus.model.operation import OperationStage
from consensus.model.pipeline import PipelineSpec
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.side_container import SideContainer
from consensus.outcomes import Refusal
from consensus.queries.operations.operation_claims import OperationClaim
from consensus.queries.stacks.stack_drift import Drift, compare_fingerprints, fingerprint_stack_objects, list_drift
from tests.api.conftest import Client
from tests.api.git_stacks import SERVICES, URL, execute, get_pipeline, list_runs, push

_SWAP = OperationStage.RESTORE_SWAP


async def connect_repository(client: Any, stack: str = "shop", **settings: Any) -> tuple[int, Any]:
    return await client.send("PUT", f"/stacks/{stack}/source", {"repository_url": URL, **settings})


async def read_source(client: Any) -> Any:
    return (await client.get("/stacks/shop"))["source"]


async def test_a_stack_is_listed_once_its_first_run_starts(admin: Any, world: Any) -> None:
    status, answer = await connect_repository(admin)
    assert (status, answer["run_id"]) == (200, list_runs(world)[0].id)
    (stack,) = (await admin.get("/stacks"))["stacks"]
    assert (stack["name"], stack["status"], stack["source"]["commit_hash"]) == ("shop", "deploying", None)
    await execute(world, failure="deploy: no YAML")
    stack = await admin.get("/stacks/shop")
    assert (stack["status"], stack["source"]["last_run"]["message"]) == ("failed", "deploy: no YAML")
    await push(world, "b", services=SERVICES)
    await push(world, "c", failure="deploy: no YAML")
    source = await read_source(admin)
    assert (source["commit_hash"], source["drifted"], source["last_run"]["commit_hash"]) == ("b" * 40, False, "c" * 40)


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"stack_config": {"path": "../other"}}, "stack_config.path"),
        ({"stack_config": {"path": "/etc"}}, "stack_config.path"),
        ({"stack_config": {"path": "a", "files": ["../../b.yaml"]}}, "stack_config.files[0]"),
        ({"stack_config": {"format": "helm", "profiles": ["debug"]}}, "stack_config.profiles"),
        ({"stack_config": {"variables": {"A": "<hidden>"}}}, "stack_config.variables"),
        ({"stack_config": {"variables": {"A": ""}, "secret_variables": {"A": "a"}}}, "secret_variables.A"),
        ({"stack_config": {"variables_secret": "none"}}, "stack_config.variables_secret"),
        ({"stack_config": None}, "stack_config"),
        ({"deployment_config": {}}, "deployment_config"),
        ({"repository_url": "file:///etc"}, "repository_url"),
    ],
)
async def test_bad_settings_name_their_field_and_change_nothing(
    admin: Any, world: Any, settings: Any, field: str
) -> None:
    status, error = await connect_repository(admin, **settings)
    assert (status, field in error["message"], dict(world.fsm.state.pipelines)) == (400, True, {}), error


async def test_older_nodes_or_an_app_pipeline_block_a_git_stack(admin: Any, make_world: Any) -> None:
    older = make_world()
    await older.found(feature_level=3)
    assert (await connect_repository(Client(older, await older.login())))[0] == 409
    await admin.send("POST", "/cicd/pipelines", {"name": "shop/shop", "repository_url": URL})
    assert (await connect_repository(admin))[0] == 409
    body = {"name": "shop", "repository_url": URL, "stack_config": {}}
    assert (await admin.send("PUT", "/cicd/pipelines/shop?namespace=shop", body))[0] == 400
    assert (await admin.send("POST", "/cicd/pipelines", {**body, "name": "other"}))[0] == 400


async def test_the_user_who_connects_a_repository_owns_the_stack_and_viewers_cannot_change_it(
    admin: Any, world: Any
) -> None:
    await connect_repository(admin, stack_config={"variables": {"TOKEN": "t0ken"}})
    await execute(world, services=SERVICES)
    await push(world, "b")
    olga, vera = [Client(world, await world.login(name)) for name in ("olga", "vera")]
    assert "t0ken" not in str(await vera.get("/cicd/pipelines/shop"))
    assert (await connect_repository(vera))[0] == 403
    for method, path in (("DELETE", "/source"), ("POST", "/rollback"), ("DELETE", "")):
        assert (await vera.send(method, f"/stacks/shop{path}"))[0] == 403
    assert (await olga.send("POST", "/stacks/shop/rollback"))[0] == 200
    assert (await olga.send("POST", "/cicd/pipelines/shop/trigger", {"tag": "mine"}))[0] == 400
    assert (await read_source(vera))["owner"] == "admin"
    settings = await olga.get("/cicd/pipelines/shop")
    assert (await olga.send("PUT", "/cicd/pipelines/shop", {**settings, "stack_config": None}))[0] == 400
    assert (await olga.send("PUT", "/stacks/shop/source", settings))[0] == 200
    assert (await read_source(vera))["owner"] == "admin"
    assert (await olga.send("PUT", "/cicd/pipelines/shop/owner"))[0] == 200
    assert (await read_source(vera))["owner"] == "olga"


async def test_a_rollback_targets_a_commit_that_was_deployed(admin: Any, world: Any) -> None:
    async def roll_back(commit: str = "") -> tuple[int, str]:
        status, answer = await admin.send("POST", "/stacks/shop/rollback", {"commit": commit})
        if status == 200:
            await execute(world)
        return status, answer.get("commit_hash", "")[:1]

    await connect_repository(admin)
    await execute(world, "a", services=SERVICES)
    assert await roll_back() == (409, "")
    await push(world, "b")
    await push(world, "c", failure="deploy: it crashes")
    assert [await roll_back(each) for each in ("cccc", "dddd", "a")] == [(400, "")] * 3
    assert [await roll_back(each) for each in ("", "", "BBBB")] == [(200, "b"), (200, "a"), (200, "b")]
    # Polling compares the branch with `newest`, so the rollback stays.
    assert (get_pipeline(world).newest, (await read_source(admin))["rolled_back"]) == ("c" * 40, True)
    await push(world, "d")
    assert not (await read_source(admin))["rolled_back"]


async def test_the_deployed_commit_outlives_its_run(admin: Any, world: Any) -> None:
    await connect_repository(admin, run_config={"history": 1})
    await execute(world, "a", services=SERVICES)
    await push(world, "b", failure="deploy: it crashes")
    assert len(list_runs(world)) == 1
    assert (await admin.send("POST", "/stacks/shop/rollback"))[1]["commit_hash"] == "a" * 40


async def test_changes_since_the_deployed_commit_are_reported_as_drift(admin: Any, world: Any) -> None:
    await connect_repository(admin)
    await execute(world, services=SERVICES)
    await admin.send("POST", "/stacks/shop/restart")
    await admin.send("POST", "/deploy", {"name": "shop/neighbour", "image": "x"})
    assert (await read_source(admin))["drifted"] is False
    await admin.send("POST", "/scale", {"name": "shop/web", "replicas": 3})
    assert (await read_source(admin))["drift"] == [
        {"kind": "app", "name": "web", "change": "changed", "fields": ["replicas"]}
    ]
    _, answer = await admin.send(
        "PUT", "/stacks/shop", {"compose": {"services": {"new": {"image": "x"}}}, "prune": True}
    )
    assert any("next push undoes" in warning for warning in answer["warnings"])
    drift = {each["name"]: each["change"] for each in (await read_source(admin))["drift"]}
    assert drift == {"db": "deleted", "new": "added", "web": "deleted"}
    await connect_repository(admin)
    await world.propose(c.AssignPipelineRun(list_runs(world)[-1].id, "node-1"))
    assert (await read_source(admin))["drifted"] is None


async def test_a_changed_config_file_is_drift(admin: Any, world: Any) -> None:
    await admin.send("POST", "/config-files", {"name": "shop/site", "content": "a"})
    app = {"name": "shop/web", "image": "x", "labels": {STACK_LABEL: "shop"}, "configs": [{"name": "site"}]}
    assert (await admin.send("POST", "/deploy", app))[0] < 300
    await connect_repository(admin)
    await execute(world)
    await admin.send("PUT", "/config-files/site", {"content": "b"})
    assert [(each["kind"], each["name"]) for each in (await read_source(admin))["drift"]] == [("config-file", "site")]


async def test_a_change_of_any_field_is_drift_unless_the_cluster_made_it(admin: Any, world: Any) -> None:
    await admin.send("PUT", "/stacks/shop", {"compose": {"services": SERVICES}})
    state = world.fsm.state
    app, ignored, sides = state.apps["shop/web"], set(), [SideContainer(name="other", image="other")]
    lists = {"sidecars": sides, "init_containers": sides, "secrets": [DataMount(name="other")]}

    def find(before: Any, **fields: Any) -> list[Drift]:
        specs = before, replace(before, **fields)
        states = [replace(state, apps=state.apps.set(app.name, replace(app, spec=spec))) for spec in specs]
        return compare_fingerprints(*(fingerprint_stack_objects(each, "shop") for each in states))

    for name in set(AppSpec.__struct_fields__) - {"name", "namespace", "labels", "configs"}:
        other = lists.get(name, "other")
        if not (drift := find(app.spec, **{name: other})):
            ignored.add(name)
        assert all(name in each.fields for each in drift)
    assert ignored == {"image_digest", "image_architectures", "anonymous_volumes", "data_directories"}
    assert not find(replace(app.spec, mode="global"), replicas=7)
    mounting = replace(app.spec, secrets=[DataMount(name="key", pinned=1)])
    assert not find(mounting, secrets=[DataMount(name="key", pinned=2)])
    assert find(mounting, secrets=[DataMount(name="key", version=1)])


@pytest.mark.parametrize("path", ["", "/source"])
async def test_no_push_revives_a_stack_after_its_removal_or_detachment(admin: Any, world: Any, path: str) -> None:
    await connect_repository(admin)
    await execute(world, services=SERVICES)
    await admin.send("POST", "/jobs", {"name": "shop/report", "image": "x", "labels": {STACK_LABEL: "shop"}})
    key = get_pipeline(world).name
    assert (await admin.send("DELETE", f"/stacks/shop{path}"))[0] == 200
    state = world.fsm.state
    assert (len(state.apps), len(state.jobs)) == ((2, 1) if path else (0, 0))
    assert [each["source"] for each in (await admin.get("/stacks"))["stacks"]] == ([None] if path else [])
    assert isinstance((await world.proposer.propose(c.PushToPipeline(key, "", Commit("b" * 40)))).outcome, Refusal)
    assert (await admin.send("DELETE", "/stacks/shop/source"))[0] == 404


async def test_a_stack_without_apps_can_be_removed(admin: Any, world: Any) -> None:
    await connect_repository(admin)
    assert (await admin.send("DELETE", "/stacks/shop?volumes=true"))[0] == 200
    assert not world.fsm.state.pipeline_runs


@given(st.text("ab *?[]!#\\.", min_size=1, max_size=5).filter(lambda name: name not in (".", "..")))
def test_the_folder_is_the_default_filter_whatever_its_name(folder: str) -> None:
    stack = PipelineStack(path=f"./{folder}/", files=["compose.yaml", "../base.yaml"])
    spec = PipelineSpec(repository_url=URL, stack_config=stack)
    assert not list(spec.problems())
    paths = [f"{folder}/x/y", "base.yaml", f"{folder}x/y", "a/y" if folder != "a" else "b/y", f"x/{folder}/y"]
    assert [spec.effective_triggers.matches_changes([path]) for path in paths] == [True, True, False, False, False]


def test_explicit_path_filters_win_and_the_root_folder_filters_nothing() -> None:
    settings = {"repository_url": URL, "stack_config": {"path": "a"}, "trigger_config": {"paths": ["b"]}}
    assert msgspec.convert(settings, PipelineSpec).effective_triggers.paths == ["b"]
    assert not PipelineSpec(repository_url=URL, stack_config=PipelineStack(path=".")).effective_triggers.paths


async def test_viewers_do_not_see_the_token_in_the_url_of_a_webhook(admin: Any, world: Any) -> None:
    url = "https://chat.example.com/hooks/t0ken"
    await admin.send("POST", "/cicd/pipelines", {"name": "web", "repository_url": URL, "webhook_url": url})
    viewer = Client(world, await world.login("vera"))
    shown = [(await each.get("/cicd/pipelines/web"))["webhook_url"] for each in (admin, viewer)]
    assert shown == [url, "https://chat.example.com/…"]


async def test_the_new_image_of_an_added_database_is_not_drift(admin: Any, world: Any) -> None:
    await connect_repository(admin)
    added = {"services": {"postgres": {"database": {"engine": "postgres"}}}}
    assert (await admin.send("PATCH", "/stacks/shop/settings", added))[0] == 200
    state = world.fsm.state
    deployed = fingerprint_stack_objects(state, "shop")
    (app,) = state.apps.values()
    upgraded = replace(app, spec=replace(app.spec, image="postgres:99", stop_grace_period="2m"))
    state = replace(state, apps=state.apps.set(app.name, upgraded))
    assert [each.fields for each in list_drift(state, "shop", deployed)] == [["stop_grace_period"]]


@pytest.mark.parametrize(
    ("reason", "stage"),
    [
        ("compose.yaml: line 3: services.web.image: expected a string", "config"),
        *(
            (OperationClaim(activity=_SWAP, id="1", stack="shop", title="x", **ways).explain_refusal(), "conflict")
            for ways in ({}, {"wait": "a"}, {"cancel": "b"}, {"wait": "a", "cancel": "b"})
        ),
    ],
)
async def test_a_push_blocked_by_another_operation_is_not_reported_as_a_file_error(admin, world, reason, stage):
    await connect_repository(admin)
    await execute(world, failure=f"deploy: {reason}")
    cause = (await admin.get("/stacks/shop"))["cause"]
    assert (cause["stage"], "files" in cause["next_step"]["text"]) == (stage, stage == "config")
    assert "pipeline trigger" in cause["next_step"]["text"]
