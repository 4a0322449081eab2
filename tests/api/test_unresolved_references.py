"""Tests that no request passes an unresolved secret reference to a container, and that the suggested fixes work."""

import base64
import json
import re
from collections.abc import Iterator
from typing import Any, get_args
from urllib.parse import quote

import pytest
import trio
import trio.testing
from msgspec import inspect

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.secret_substitution import replace_and_mount_secret_values
from api.formats.helm.charts.model import RenderedChart
from consensus import commands
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.deployment_hook import Hook
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.secret import SecretUnavailable
from consensus.queries.apps.unresolved_secret_references import find_unresolved_in_fields
from hivemind.orchestrator.alerts.secret_reference_alerts import SecretReferenceWatcher
from tests.api.conftest import Client, World
from tests.api.test_owners import send_expecting_success
from tests.api.test_previews import Shop, make_github_event
from tests.consensus.test_row_encoding import walk_structs

REFERENCE = "$(HIVEMIND_SECRET_KEY)"
ENV = {"PASSWORD": REFERENCE}
MOUNT = {"secrets": [{"name": "key", "env": "HIVEMIND_SECRET_KEY"}]}
HOOKED = {"type": "simple", "hooks": {"pre": {"command": ["migrate", REFERENCE]}}}
WEB, JOB, NEW = ({"name": name, "image": "x"} for name in ("web", "job", "new"))
PIPELINE = {"name": "web", "repository_url": "https://a.test/b"}
Request = tuple[str, str, Any]


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found(feature_level=LEVEL)
    return made


async def send_expecting_refusal(world: World, admin: Client, method: str, path: str, body: Any = None) -> str:
    """Return the message of a refusal, which must name the reference and change nothing."""
    before = world.fsm.state
    status, answer = await admin.send(method, path, body)
    assert status == 400, answer
    assert f"unresolved secret reference {REFERENCE} in " in answer["message"]
    for table in ("apps", "jobs", "specs", "deployments", "secrets", "config_files", "pipelines"):
        assert getattr(world.fsm.state, table) is getattr(before, table)
    return answer["message"]


async def create_secret(admin: Client, name: str, value: str, namespace: str = "default") -> None:
    await send_expecting_success(
        admin, "POST", "/security/secrets/create", {"name": name, "namespace": namespace, "value": value}
    )


async def complete_rollouts(world: World) -> None:
    for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
        for key in [app.rollout for app in world.fsm.state.apps.values() if app.rollout]:
            await world.propose(commands.AdvanceDeployment(key, world.fsm.state.deployments[key].version, move))


def place_reference(kind: inspect.Type) -> Iterator[Any]:
    """Yield a value of `kind` for each text in it, with the reference in only that text."""
    match kind:
        case inspect.Metadata():
            yield from place_reference(kind.type)
        case inspect.StrType():
            yield f"a{REFERENCE}b"
        case inspect.UnionType():
            for each in kind.types:
                yield from place_reference(each)
        case inspect.CollectionType():
            yield from ([item] for item in place_reference(kind.item_type))
        case inspect.DictType():
            yield {REFERENCE: ""}
            yield from ({"key": item} for item in place_reference(kind.value_type))
        case inspect.StructType():
            required = {field.name: "x" for field in kind.fields if field.required}
            for field in kind.fields:
                yield from (kind.cls(**required | {field.name: item}) for item in place_reference(field.type))


@pytest.mark.parametrize("kind", [AppSpec, JobSpec])
def test_references_are_found_in_every_field_and_the_suggested_fix_resolves_them(kind: Any) -> None:
    expandable = []
    for spec in place_reference(inspect.type_info(kind)):
        if any(REFERENCE.lower() in route.domain for route in getattr(spec, "routes", ())):
            # A domain is stored in lowercase, and is invalid with a reference.
            assert "routes[0].domain" in dict(spec.problems())
            continue
        (found,) = find_unresolved_in_fields(spec)
        assert found.variable == "KEY"
        wanted = DesiredObjects(apps={"x": spec}, volumes={}, secrets={}, configs={}, unsized=frozenset(), notes=())
        left = list(find_unresolved_in_fields(replace_and_mount_secret_values(wanted, [("KEY", "value")]).apps["x"]))
        assert left == ([] if found.is_expandable else [found])
        expandable.append(found.is_expandable)
    assert expandable.count(True) > 20
    assert expandable.count(False) > 100


def test_every_command_with_a_spec_or_a_hook_is_covered() -> None:
    """A new one needs a case in `api.admission.secret_references`, and a request in DIRECT."""
    found = {
        each.__name__ for each in get_args(commands.AnyCommand) if {AppSpec, JobSpec, Hook} & set(walk_structs(each))
    }
    checked = {"Batch", "DeployApp", "CreateDeployment", "CreateJob", "UpdateJob", "CreatePipeline", "UpdatePipeline"}
    # The specs of a checkpoint or a deploy's row run only by the commands of a later step.
    records = {"SetStackCheckpoint", "SetStackRendering", "BeginStackDeploy", "BeginRestore", "FinishSwap"}
    assert found == checked | records


DIRECT: dict[str, Request] = {
    "new app": ("POST", "/deploy", NEW | {"env": ENV}),
    "dry run": ("POST", "/deploy?dry_run=true", NEW | {"env": ENV}),
    "redeploy": ("POST", "/deploy?update=true", WEB | {"env": ENV}),
    "dry run of a redeploy": ("POST", "/deploy?update=true&dry_run=true", WEB | {"env": ENV}),
    "update": ("PUT", "/apps/web", WEB | {"env": ENV}),
    "sidecar without the secret": ("POST", "/deploy", NEW | MOUNT | {"sidecars": [JOB | {"env": ENV}]}),
    "field without expansion": ("POST", "/deploy", NEW | MOUNT | {"working_dir": f"/{REFERENCE}"}),
    "deployment's variables": ("POST", "/deployments", {"app_name": "web", "environment": ENV}),
    "deployment's labels": ("POST", "/deployments", {"app_name": "web", "labels": ENV}),
    "deployment's hook": ("POST", "/deployments", {"app_name": "web", "image": "y", "strategy": HOOKED}),
    "rollback's hook": ("POST", "/apps/web/rollback", {"to": 1, "strategy": HOOKED}),
    "new job": ("POST", "/jobs", NEW | {"env": ENV}),
    "job update": ("PUT", "/jobs/job", JOB | {"env": ENV}),
    "batch": (
        "POST",
        "/batch",
        {"atomic": True, "operations": [{"method": "POST", "path": "/deploy", "body": NEW | {"env": ENV}}]},
    ),
    "mounted secret": ("POST", "/deploy", NEW | {"secrets": [{"name": "unused"}]}),
    "mounted config file": ("POST", "/jobs", NEW | {"configs": [{"name": "unused"}]}),
    "new version of a secret": ("PUT", "/security/secrets/key", {"value": REFERENCE}),
    "new version of a config file": ("PUT", "/config-files/key", {"content": REFERENCE}),
    "new pipeline": ("POST", "/cicd/pipelines", PIPELINE | {"name": "new", "deployment_config": {"strategy": HOOKED}}),
    "pipeline update": ("PUT", "/cicd/pipelines/web", PIPELINE | {"deployment_config": {"strategy": HOOKED}}),
    "pipeline's build": ("PUT", "/cicd/pipelines/web", PIPELINE | {"build_config": {"build_args": ENV}}),
    "build": ("POST", f"/images/build?image=x&options={quote(json.dumps({'args': ENV}))}", None),
    "dry run of a build": (
        "PUT",
        "/stacks/shop",
        {"compose": {"services": {"web": {"image": "x", "build": {"args": ENV}}}}, "dry_run": True},
    ),
}


@pytest.mark.parametrize("way", DIRECT)
async def test_a_request_with_an_unresolved_reference_is_refused(world: World, admin: Client, way: str) -> None:
    for name, text in (("key", "value"), ("unused", REFERENCE)):
        await create_secret(admin, name, text)
        await send_expecting_success(admin, "POST", "/config-files", {"name": name, "content": text})
    await send_expecting_success(
        admin, "POST", "/deploy", WEB | {"secrets": [{"name": "key"}], "configs": [{"name": "key"}]}
    )
    await send_expecting_success(admin, "POST", "/jobs", JOB)
    await send_expecting_success(admin, "POST", "/cicd/pipelines", PIPELINE)
    await send_expecting_refusal(world, admin, *DIRECT[way])


async def test_a_secret_that_cannot_be_checked_is_not_mounted(world: World, admin: Client, monkeypatch: Any) -> None:
    def fail(*_: Any) -> bytes:
        raise SecretUnavailable("its key is missing")

    await create_secret(admin, "key", "value")
    await send_expecting_success(admin, "POST", "/deploy", WEB | MOUNT)
    monkeypatch.setattr(world.deps.secret_values, "open", fail)
    assert (await admin.send("POST", "/deploy", NEW | MOUNT))[0] == 503
    await send_expecting_success(admin, "PUT", "/apps/web", WEB | MOUNT | {"replicas": 2})


def make_stack(service: dict[str, Any], **more: Any) -> Request:
    return "PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "x", **service}}, **more}}


def make_object(kind: str, annotations: dict[str, str] | None = None, **container: Any) -> dict[str, Any]:
    return {
        "apiVersion": "batch/v1" if kind == "Job" else "apps/v1",
        "kind": kind,
        "metadata": {"name": kind.lower(), "annotations": annotations or {}},
        "spec": {"template": {"spec": {"containers": [WEB | container]}}},
    }


def make_manifests(*objects: dict[str, Any]) -> Request:
    return "POST", "/manifests", {"namespace": "shop", "objects": objects}


ENCODED = base64.b64encode(REFERENCE.encode()).decode()
DATA = {"apiVersion": "v1", "metadata": {"name": "data"}}
FILES: dict[str, Request] = {
    "variable": make_stack({"environment": ENV}),
    "health check": make_stack({"healthcheck": {"test": ["CMD", "ping", REFERENCE]}}),
    "config": make_stack({"configs": [{"source": "a"}]}, configs={"a": {"content": REFERENCE}}),
    "secret": make_stack({"secrets": [{"source": "a"}]}, secrets={"a": {"content": ENCODED, "encoding": "base64"}}),
    "Deployment": make_manifests(make_object("Deployment", env=[{"name": "A", "value": REFERENCE}])),
    "Job": make_manifests(make_object("Job", args=[REFERENCE])),
    "ConfigMap": make_manifests(DATA | {"kind": "ConfigMap", "data": ENV}),
    "Secret": make_manifests(DATA | {"kind": "Secret", "data": {"a": ENCODED}}),
}


@pytest.mark.parametrize("way", FILES)
async def test_files_are_refused_until_the_advice_is_followed(world: World, admin: Client, way: str) -> None:
    method, path, body = FILES[way]
    message = await send_expecting_refusal(world, admin, method, path, body)
    assert await send_expecting_refusal(world, admin, method, path, body | {"dry_run": True}) == message
    ((name, namespace),) = re.findall(r"KEY=VALUE .*`hivemind secret create (\S+) FILE -n (\S+)`", message)
    await create_secret(admin, name, "KEY=abc", namespace)
    assert re.search(
        f"at least 4 characters.*secret update {name} ", await send_expecting_refusal(world, admin, method, path, body)
    )
    await send_expecting_success(admin, "PUT", f"/security/secrets/{name}?namespace={namespace}", {"value": "KEY=abcd"})
    await send_expecting_success(admin, method, path, body)
    state = world.fsm.state
    assert b"abcd" in [world.deps.secret_values.open(state, key, row.version) for key, row in state.secrets.items()]


async def test_a_reference_is_not_accepted_as_a_variable_value(world: World, admin: Client) -> None:
    await create_secret(admin, "hivemind.variables", f"KEY='{REFERENCE}'", "shop")
    await send_expecting_refusal(world, admin, *FILES["variable"])


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize("event", ["pre-install", "post-install"])
@pytest.mark.parametrize("kind", ["Deployment", "Job"])
async def test_a_chart_is_refused_before_its_first_step(
    world: World, admin: Client, nursery: trio.Nursery, monkeypatch: Any, kind: str, event: str, dry_run: bool
) -> None:
    async def render(_: Any) -> RenderedChart:
        objects = [
            make_object(each, annotations, args=[REFERENCE if each == kind else "a"])
            for each, annotations in (("Deployment", {}), ("Job", {"helm.sh/hook": event}))
        ]
        return RenderedChart(chart="web", version="1", app_version="1", objects=objects, sources=["", ""], notes="")

    nursery.start_soon(world.app.background.run)
    await trio.testing.wait_all_tasks_blocked()
    monkeypatch.setattr(world.charts, "render", render)
    body = {"name": "chart", "chart": "web", "repo": "https://a.test", "dry_run": dry_run}
    await send_expecting_refusal(world, admin, "POST", "/helm/releases", body)


async def test_a_preview_needs_its_own_value(world: World, admin: Client) -> None:
    shop = await Shop(world, admin).open()
    await send_expecting_success(
        admin, "PUT", "/security/secrets/production?namespace=shop", {"value": "KEY=production"}
    )
    await send_expecting_success(admin, *FILES["variable"])
    await shop.send(make_github_event())
    await shop.settle()
    request = "PUT", "/stacks/shop-pr-7", FILES["variable"][2]
    assert "`hivemind stack previews enable shop --variables-secret NAME`" in await send_expecting_refusal(
        world, admin, *request
    )
    await create_secret(admin, "previews", "KEY=preview", "shop")
    await shop.configure(variables_secret="previews")
    await shop.send(make_github_event(commit="b" * 40, after_s=1))
    await shop.settle()
    await send_expecting_success(admin, *request)


async def test_a_template_with_an_unresolved_reference_is_refused(world: World, admin: Client) -> None:
    text = json.dumps({"services": {"web": {"image": "x", "environment": {"PASSWORD": f"${REFERENCE}"}}}})
    await send_expecting_refusal(
        world, admin, "POST", "/catalog/install", {"template_files": {"book.yaml": f"# slogan: a\n{text}"}}
    )


async def test_an_existing_app_keeps_its_reference_but_gets_no_other(world: World, admin: Client) -> None:
    await world.deploy("web", env=ENV)
    await send_expecting_success(admin, "POST", "/scale", {"name": "web", "replicas": 3})
    await send_expecting_success(admin, "POST", "/restart", {"name": "web"})
    await send_expecting_refusal(world, admin, "PUT", "/apps/web", WEB | {"env": ENV | {"OTHER": REFERENCE}})
    updated = await send_expecting_success(admin, "PUT", "/apps/web", WEB | {"env": ENV})
    assert f"web keeps the unresolved secret reference {REFERENCE}" in str(updated["warnings"])


async def test_a_deployment_that_an_earlier_version_accepted_does_not_start(world: World, admin: Client) -> None:
    await world.deploy("web")
    pending = await world.propose(commands.CreateDeployment("web", Change(environment=ENV)))
    await send_expecting_refusal(world, admin, "POST", f"/deployments/{pending.deployment_id}/execute")


async def test_only_the_rollback_of_a_failed_deploy_brings_a_reference_back(world: World, admin: Client) -> None:
    await world.deploy("web", namespace="shop", env=ENV, labels={"hivemind.stack": "shop"})
    await send_expecting_refusal(world, admin, *FILES["variable"])
    await create_secret(admin, "hivemind.variables", "KEY=value", "shop")
    await send_expecting_success(admin, *FILES["variable"])
    await complete_rollouts(world)
    (deployment,) = world.fsm.state.deployments
    for path in ("/apps/web/rollback", f"/deployments/{deployment}/rollback", "/stacks/shop/revert"):
        await send_expecting_refusal(world, admin, "POST", path)
    await send_expecting_success(admin, "POST", "/stacks/shop/revert", {"failed": ["web"]})
    await complete_rollouts(world)
    assert any(find_unresolved_in_fields(world.fsm.state.apps["shop/web"].spec))


@pytest.mark.parametrize("level", [5, LEVEL])
async def test_the_alerts_of_a_stack_name_all_its_variables_also_during_an_upgrade(
    level: int, nursery: trio.Nursery, autojump_clock: Any
) -> None:
    world = World()
    await world.found(feature_level=level)
    for name, text in (("web", REFERENCE), ("db", "$(HIVEMIND_SECRET_DB)"), ("cache", "$(OTHER)")):
        await world.deploy(name, namespace="shop", env={"A": text}, labels={"hivemind.stack": "shop"})
    watcher = SecretReferenceWatcher(world.fsm, world.proposer, None, world.deps.secret_values.open, wall_s=world.clock)
    nursery.start_soon(watcher._watch_as_leader)
    await trio.sleep(5)
    alerts = world.fsm.state.alerts
    assert {alert.resource for alert in alerts.values()} == {"app/shop/web", "app/shop/db"}
    assert all("DB=VALUE, KEY=VALUE" in alert.message for alert in alerts.values())
    await trio.sleep(60)
    assert world.fsm.state.alerts is alerts
    await world.propose(commands.DeleteApp("shop/db"))
    await trio.sleep(5)
    assert [alert.resource for alert in world.fsm.state.alerts.values()] == ["app/shop/web"]


async def test_a_secret_is_checked_when_its_key_arrives(
    world: World, admin: Client, nursery: trio.Nursery, autojump_clock: Any
) -> None:
    def open_secret(*arguments: Any) -> bytes:
        if trio.current_time() < 100:
            raise SecretUnavailable("its key is missing")
        return world.deps.secret_values.open(*arguments)

    await create_secret(admin, "key", REFERENCE)
    for name in "abc":
        await world.propose(commands.DeployApp(AppSpec(name=name, image="x", secrets=[DataMount(name="key")])))
    nursery.start_soon(
        SecretReferenceWatcher(world.fsm, world.proposer, None, open_secret, wall_s=world.clock)._watch_as_leader
    )
    await trio.sleep_until(99)
    assert not world.fsm.state.alerts
    await trio.sleep(40)
    assert len(world.fsm.state.alerts) == 3
