"""Tests that a secret variable's value appears only in its container, however it enters a stack's files."""

import base64
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.secret_substitution import replace_and_mount_secret_values
from api.formats.helm.charts.model import RenderedChart
from consensus.model.app_spec import AppSpec
from consensus.model.secret_references import expand_references
from consensus.store.tables import TABLES
from tests.api.conftest import Client, World
from tests.api.test_marked_secrets import find_leaking_requests, read_everything
from tests.api.test_owners import send_expecting_success

SINGLE, LISTED = "MARKED-single", "MARKED-listed"
TEXT = f"a {SINGLE} and {LISTED}"
SERVICE = {
    "image": "x",
    "command": ["serve", f"--password={TEXT}"],
    "entrypoint": ["run", TEXT],
    "environment": {"URL": f"db://{TEXT}"},
    "labels": {"backup.password": TEXT},
    "healthcheck": {"test": ["CMD-SHELL", f"ping '{TEXT}'"]},
    "post_start": [{"command": ["init", TEXT]}],
    "pre_stop": [{"command": ["flush", TEXT]}],
    "configs": [{"source": "settings", "target": "/etc/web.toml"}],
}
COMPOSE = {
    "compose": {"services": {"it": SERVICE}, "configs": {"settings": {"content": f"password = {TEXT}"}}},
    "source": {"file": "services: {}", "environment": {"ONE": SINGLE, "TWO": LISTED}},
}
PROBE = {"httpGet": {"port": 80, "path": f"/?key={SINGLE}", "httpHeaders": [{"name": "Key", "value": TEXT}]}}
CONTAINER = {
    "name": "main",
    "image": "x",
    "command": [TEXT],
    "args": [TEXT],
    "env": [{"name": "URL", "value": TEXT}],
    "envFrom": [{"configMapRef": {"name": "settings"}}],
    "volumeMounts": [{"name": "files", "mountPath": "/etc/web"}],
}
PROBED = {**CONTAINER, "livenessProbe": PROBE, "readinessProbe": {"exec": {"command": [TEXT]}}, "startupProbe": PROBE}
VOLUMES = [{"name": "files", "configMap": {"name": "settings"}}]
POD = {"containers": [PROBED, {**CONTAINER, "name": "side"}], "initContainers": [{**CONTAINER, "name": "first"}]}
OBJECTS = [
    {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"KEY": TEXT, "B": "plain"}},
    {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "it"},
        "spec": {"template": {"metadata": {"labels": {"key": SINGLE}}, "spec": {**POD, "volumes": VOLUMES}}},
    },
    {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "job"},
        "spec": {"template": {"spec": {"containers": [CONTAINER], "volumes": VOLUMES}}},
    },
]
WAYS = {
    "compose": ("PUT", "/stacks/stack", COMPOSE),
    "manifests": ("POST", "/manifests", {"objects": OBJECTS, "namespace": "stack"}),
    "helm": (
        "POST",
        "/helm/releases",
        {"name": "chart", "namespace": "stack", "chart": "web", "repo": "https://a.test", "values": {"url": TEXT}},
    ),
}


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> World:
    made = World()
    await made.found()
    admin = Client(made, await made.login())
    for name, value in (("one", f"{SINGLE}\n"), ("list", f"TWO={LISTED}\nPORT=80")):
        await send_expecting_success(
            admin, "POST", "/security/secrets/create", {"name": name, "namespace": "stack", "value": value}
        )
    config = {"secret_variables": {"ONE": "one"}, "variables_secret": "list"}
    await send_expecting_success(
        admin, "PUT", "/stacks/stack/source", {"repository_url": "https://a.test/b", "stack_config": config}
    )

    async def render(request: Any) -> RenderedChart:
        notes = f"Log in with {TEXT}, or {base64.b64encode(SINGLE.encode()).decode()}"
        return RenderedChart(
            chart="web", version="1", app_version="1", objects=OBJECTS, sources=[""] * len(OBJECTS), notes=notes
        )

    monkeypatch.setattr(made.charts, "render", render)
    return made


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
async def test_a_secret_variable_appears_in_no_response_and_no_row(world: World, admin: Client, way: str) -> None:
    method, path, body = WAYS[way]
    answers = {"plan": await send_expecting_success(admin, method, path, body | {"dry_run": True})}
    answers["deploy"] = await send_expecting_success(admin, method, path, body)
    assert "shows the secret" not in str(answers)
    # The history of a release, and the stored files, still have the earlier value.
    await send_expecting_success(admin, "PUT", "/security/secrets/one?namespace=stack", {"value": "another value"})
    if way == "helm":
        answers["release"] = await admin.get("/helm/releases/chart?namespace=stack")
        again = {"chart": "web", "repo": "https://a.test", "reuse_values": True, "dry_run": True}
        answers["upgrade"] = await send_expecting_success(admin, "PUT", "/helm/releases/chart?namespace=stack", again)
    answers |= await read_everything(world, "admin")
    assert "HIVEMIND_SECRET_ONE" in answers["/apps/it"]
    # The key of these tests seals nothing.
    rows = {name: list(getattr(world.fsm.state, name).values()) for name in (*TABLES, "specs")}
    del rows["secret_versions"]
    assert (
        find_leaking_requests({name: str(found) for name, found in (answers | rows).items()}, SINGLE, LISTED) == set()
    )


async def test_the_stored_files_can_be_deployed_again_with_their_references(world: World, admin: Client) -> None:
    await send_expecting_success(admin, *WAYS["compose"])
    hidden = (await admin.get("/stacks/stack/file"))["environment"]
    text = (
        msgspec.json.encode(COMPOSE["compose"]).decode().replace(SINGLE, hidden["ONE"]).replace(LISTED, hidden["TWO"])
    )
    again = await send_expecting_success(
        admin, "PUT", "/stacks/stack", {"compose": msgspec.json.decode(text), "dry_run": True}
    )
    assert {each["change"] for each in again["objects"]} == {"none"}


async def test_a_field_that_cannot_hide_a_value_is_reported(admin: Client) -> None:
    compose = {"services": {"web": {"image": "x", "working_dir": f"/{SINGLE}"}}}
    warnings = (await send_expecting_success(admin, "PUT", "/stacks/stack", {"compose": compose}))["warnings"]
    assert "web: working_dir: shows the secret variable ONE to all who may see the stack" in warnings


_WORDS = st.lists(st.sampled_from(["HIVE", "SECRET", "$(", ")", "abcd", "abcde", "_A", " "]), max_size=6).map("".join)


@pytest.mark.slow
@given(values=st.lists(_WORDS, min_size=1, max_size=3), word=_WORDS)
def test_a_container_gets_the_text_of_the_files(values: list[str], word: str) -> None:
    apps = {"web": AppSpec(name="web", image="x", command=["run", word])}
    wanted = DesiredObjects(apps=apps, volumes={}, secrets={}, configs={}, unsized=frozenset(), notes=())
    concealed = replace_and_mount_secret_values(wanted, list(zip("ABC", values, strict=False)))
    spec = concealed.apps["web"]
    variables = {mount.env: concealed.secrets[mount.name].content for mount in spec.secrets}
    assert expand_references(spec.command[1], variables) == word


@pytest.mark.parametrize("way", ["compose", "manifests"])
async def test_a_reference_is_filled_into_a_field_that_cannot_hide_it(admin: Client, way: str) -> None:
    reference = "$(HIVEMIND_SECRET_ONE)"
    service = {"image": "x", "working_dir": f"/{reference}", "command": [reference]}
    container = {"name": "main", "image": "x", "workingDir": f"/{reference}", "args": [reference]}
    deployment = OBJECTS[1] | {"spec": {"template": {"spec": {"containers": [container]}}}}
    body = {"compose": {"services": {"it": service}}} if way == "compose" else {"objects": [deployment]}
    answer = await send_expecting_success(
        admin, *WAYS[way][:2], body | ({} if way == "compose" else {"namespace": "stack"})
    )
    app = await admin.get("/apps/it?namespace=stack")
    assert (app["working_dir"], app["args"]) == (f"/{SINGLE}", [reference])
    field = "services.it.working_dir" if way == "compose" else "containers[0].workingDir"
    assert f"{field}: shows the secret variable ONE" in str(answer["warnings"])
    assert SINGLE not in str(answer)
