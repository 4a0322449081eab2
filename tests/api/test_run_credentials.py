"""Tests the permissions and the lifetime of the token with which a pipeline run deploys a stack."""

import re
from contextlib import aclosing
from functools import partial

import httpx2
import msgspec
import pytest
import trio

from api.admission.pipeline_run_limits import _ALLOWED_REQUESTS
from api.auth import pipeline_run_tokens
from api.catalog import all_routes
from api.serve import serve
from consensus import commands as c
from consensus.authorization.access import Access
from consensus.model.app_spec import AppSpec
from consensus.model.request_origin import Origin
from consensus.outcomes import Refusal
from tests.api.conftest import Client, World
from tests.api.test_delegation import make_key
from tests.api.test_routes_stacks import PROJECT, map_object_changes, put_stack, with_service

SPEC = {"name": "shop", "namespace": "shop", "repository_url": "https://example.com/shop", "stack_config": {}}
BIND = {"image": "nginx", "volumes": [{"type": "bind", "source": "/srv", "target": "/srv"}]}


async def begin_run(world, owner):
    """Return the id of a new stack's first run, and a client with its token."""
    assert (await owner.send("POST", "/cicd/pipelines", SPEC))[0] == 201
    _, begun = await owner.send("POST", "/cicd/pipelines/shop/trigger")
    await world.propose(c.AssignPipelineRun(run_id=begun["run_id"], node_id="node-1"))
    (pipeline,) = world.fsm.state.pipelines.values()
    token = pipeline_run_tokens.issue(
        pipeline_run_tokens.RunClaims(begun["run_id"], 1, pipeline.owner), world.deps.run_key
    )
    return begun["run_id"], Client(world, {"Authorization": f"Bearer {token}"})


def make_deployment(name):
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "main", "image": "nginx"}]}}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {"template": template}}


async def apply_manifests(client, *objects, namespace="shop"):
    return await client.send("POST", "/manifests", {"objects": objects, "namespace": namespace})


async def test_a_run_deploys_only_its_own_stack_and_is_named_in_the_audit_log(world, admin):
    run_id, run = await begin_run(world, admin)
    await world.deploy("other")
    assert (await put_stack(run, PROJECT))[0] == 200
    record = max(world.fsm.state.audit.values(), key=lambda each: each.number)
    assert (record.user_id, record.login, record.session_id) == ("admin", "run:shop", run_id)
    assert (await put_stack(run, PROJECT, "blog"))[0] == 403
    assert (await apply_manifests(run, make_deployment("web"), namespace="default"))[0] == 403
    assert {app["namespace"] for app in (await run.get("/apps"))["apps"]} == {"shop"}


@pytest.mark.slow
async def test_every_request_that_is_not_part_of_a_deploy_is_refused(world, admin):
    _, run = await begin_run(world, admin)
    routes = [route for route in all_routes() if route.access is not Access.PUBLIC]
    assert {route.name for route in routes} >= _ALLOWED_REQUESTS
    others = [route for route in routes if route.name not in _ALLOWED_REQUESTS]
    answers = {each.name: await run.request(each.method, re.sub(r"\{[^}]+\}", "shop", each.path)) for each in others}
    assert [name for name, answer in answers.items() if answer[0] != 403] == []


async def test_a_run_deletes_no_volume_of_an_object_removed_from_the_files(world, admin):
    _, run = await begin_run(world, admin)
    await put_stack(run, with_service("cache", image="redis", volumes=[{"type": "volume", "target": "/data"}]))
    before = set(world.fsm.state.volumes)
    _, answer = await put_stack(run, {"services": {"web": {"image": "nginx:1"}}})
    assert (map_object_changes(answer)["app db"], map_object_changes(answer)["app cache"]) == ("delete", "delete")
    assert set(world.fsm.state.volumes) == before != set()
    identity = world.app.dispatcher.services.authenticator.identify_token(run.headers["Authorization"].split()[1])
    (deletion,) = (route for route in all_routes() if route.name == "DELETE /volumes/{volume_name}")
    assert identity.get_allowed_namespaces(deletion.required_permission).nowhere


@pytest.mark.parametrize(("owner", "status"), [("admin", 200), ("olga", 403)])
async def test_host_paths_depend_on_the_owners_permissions(world, owner, status):
    _, run = await begin_run(world, Client(world, await world.login(owner)))
    assert (await put_stack(run, {"services": {"web": BIND}}))[0] == status


async def test_runs_are_limited_to_the_lifetime_and_permissions_of_the_saving_key(world, admin):
    key, made = await make_key(world, admin, "ci", role="operator")
    _, run = await begin_run(world, key)
    assert [(await put_stack(run, each))[0] for each in ({"services": {"web": BIND}}, PROJECT)] == [403, 200]
    await admin.send("DELETE", f"/auth/api-keys/{made['id']}")
    status, error = await put_stack(run, PROJECT)
    assert (status, "saved the stack was revoked" in error["message"]) == (401, True)


async def test_runs_stop_when_the_key_that_saved_the_stack_expires(world, admin):
    key, _ = await make_key(world, admin, "ci", expires_in="1h")
    _, run = await begin_run(world, key)
    world.clock.now_s += 3601
    assert "has expired" in (await put_stack(run, PROJECT))[1]["message"]


@pytest.mark.parametrize(
    ("request_", "status", "reason"),
    [
        (("PUT", "/users/olga/role", {"role": "viewer"}), 403, "olga has role viewer"),
        (("DELETE", "/users/olga"), 401, "owner was deleted"),
        (("PUT", "/cicd/pipelines/shop/owner"), 401, "has ended"),
        (("DELETE", "/cicd/pipelines/shop"), 401, "has ended"),
    ],
)
async def test_a_run_has_the_current_permissions_of_the_owner_that_it_began_with(
    world, admin, request_, status, reason
):
    _, run = await begin_run(world, Client(world, await world.login("olga")))
    changed = await admin.send(*request_)
    assert changed[0] == 200, changed
    answer = await put_stack(run, PROJECT)
    assert (answer[0], reason in answer[1]["message"]) == (status, True), answer


@pytest.mark.parametrize(
    "end", [c.CancelPipelineRun, lambda run_id: c.AssignPipelineRun(run_id=run_id, node_id="node-1")]
)
async def test_a_finished_attempt_cannot_write_even_at_a_lagging_node(world, admin, end):
    run_id, run = await begin_run(world, admin)
    await world.propose(c.AdvancePipelineRun(run_id=run_id, attempt=1, step="deploy"))
    identity = world.app.dispatcher.services.authenticator.identify_token(run.headers["Authorization"].split()[1])
    origin = identity.bind(Origin(user_id="admin", address="", action="late"), world.fsm.state)
    assert not isinstance(await world.propose(end(run_id)), Refusal)
    assert (await put_stack(run, PROJECT))[0] == 401
    assert identity.is_revoked(world.fsm.state)
    late = c.DeployApp(msgspec.convert({"name": "web", "namespace": "shop", "image": "nginx"}, AppSpec))
    assert "the run has ended" in (await world.proposer.propose(late, origin=origin)).outcome.message


async def test_a_token_of_another_daemon_or_with_other_claims_is_refused(world, admin):
    _, run = await begin_run(world, admin)
    token = run.headers["Authorization"].split()[1]
    foreign = pipeline_run_tokens.issue(pipeline_run_tokens.verify(token, world.deps.run_key), b"another daemon")
    assert world.app.is_run_token(f"Bearer {token}")
    for bad in (foreign, token.replace("hmr_", "hmr_00"), token[:-1], "hmr_", "hmr_é_é"):
        assert (await put_stack(Client(world, {"Authorization": f"Bearer {bad}"}), PROJECT))[0] == 401
        assert not world.app.is_run_token(f"Bearer {bad}")
    assert not world.app.is_run_token(admin.headers["Authorization"])


async def test_manifests_adopt_manually_applied_objects_and_prune_only_their_own(world, admin):
    await apply_manifests(admin, make_deployment("web"), make_deployment("tool"))
    _, run = await begin_run(world, admin)
    _, answer = await apply_manifests(run, make_deployment("web"), make_deployment("old"))
    assert map_object_changes(answer) == {"app web": "update", "app old": "create"}
    assert map_object_changes((await apply_manifests(run, make_deployment("web")))[1]) == {
        "app old": "delete",
        "app web": "none",
    }


async def test_a_run_changes_only_the_network_policies_of_its_namespace(world, admin):
    _, run = await begin_run(world, admin)
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "closed"},
        "spec": {"podSelector": {}},
    }
    assert (await apply_manifests(run, make_deployment("web"), policy))[0] == 200
    (name,) = world.fsm.state.network_policies
    assert (await admin.send("PUT", f"/security/network-policies/{name}", {"name": name}))[0] == 200
    status, error = await apply_manifests(run, make_deployment("web"), policy)
    assert (status, "is not in namespace 'shop'" in error["message"]) == (403, True)


@pytest.mark.parametrize(("owner", "status"), [("admin", 403), ("olga", 200)])
async def test_variables_cannot_escalate_to_the_owners_permissions(world, admin, owner, status):
    for name in ("variables", "other"):
        await admin.send(
            "POST", "/security/secrets/create", {"name": name, "namespace": "shop", "value": "DATA=./data"}
        )
    spec = {**SPEC, "stack_config": {"variables_secret": "variables"}}
    assert (await Client(world, await world.login(owner)).send("POST", "/cicd/pipelines", spec))[0] == 201
    olga, change = Client(world, await world.login("olga")), {"value": "DATA=/"}
    assert (await olga.send("PUT", "/security/secrets/variables", change))[0] == status
    assert (await olga.send("PUT", "/security/secrets/other", change))[0] == 200
    assert (await admin.send("PUT", "/security/secrets/variables", {"value": "DATA=/srv"}))[0] == 200
    if (await olga.send("DELETE", "/security/secrets/variables"))[0] == 200:
        again = await olga.send(
            "POST", "/security/secrets/create", {"name": "variables", "namespace": "shop", **change}
        )
        assert (again[0] == 403) is (status == 403)


async def test_the_port_for_runs_accepts_only_run_tokens_and_has_no_rate_limit():
    world = World(requests_per_ip_per_minute=5, requests_per_user_per_hour=5)
    await world.found()
    admin = Client(world, await world.login())
    _, run = await begin_run(world, admin)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def accept():
        while True:
            yield await listener.accept()

    shutdown = trio.Event()
    async with listener, aclosing(accept()) as streams, trio.open_nursery() as nursery:
        await nursery.start(partial(serve, world.app, bind=[], shutdown=shutdown, from_runs=streams))
        async with httpx2.AsyncClient(
            base_url=f"http://127.0.0.1:{listener.socket.getsockname()[1]}", trust_env=False
        ) as client:
            assert {(await client.get("/api/apps", headers=run.headers)).status_code for _ in range(8)} == {200}
            assert (await client.get("/api/apps", headers=admin.headers)).status_code == 403
            assert (await client.post("/api/auth/login", json={})).status_code == 403
        shutdown.set()


async def test_a_chart_is_deployed_as_a_stack_and_deleted_with_it(world, admin):
    _, run = await begin_run(world, admin)
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "closed"},
        "spec": {"podSelector": {}},
    }
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "rows"}, "spec": {}}
    body = {
        "name": "shop",
        "namespace": "shop",
        "chart": "oci://charts.invalid/shop",
        "values": {"objects": [policy, claim]},
    }
    status, answer = await run.send("POST", "/helm/releases", body)
    assert status < 300, answer
    assert ((await admin.get("/stacks/shop"))["apps"], len(world.fsm.state.network_policies)) == (1, 1)
    assert (await admin.send("DELETE", "/stacks/shop"))[0] == 200
    assert (await admin.get("/helm/releases"))["releases"] == []
    assert [len(getattr(world.fsm.state, table)) for table in ("apps", "network_policies", "volumes")] == [0, 0, 1]
