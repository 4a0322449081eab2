"""Tests that objects that act later, such as schedules, use their owner's current permissions. Runs for every kind."""

import random
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import pytest
import trio
import trio.testing
from msgspec.structs import replace

import api
from api.auth import pipeline_run_tokens
from api.dispatch.audit_objects import list_audit_objects
from consensus import commands as c
from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.log.feature_levels import LEVEL
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.cluster_image import ImageVersion
from consensus.model.image import ImageFound
from consensus.model.image_update import NewImage
from consensus.model.ownership import OWNED_TABLES, DelegateKind
from consensus.model.pipeline_run import IMAGE, PipelineRunStatus
from consensus.model.request_origin import Origin
from consensus.outcomes import Refusal
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import list_delegates
from consensus.store.tables import TABLES
from hivemind.alerting.pending_notifications import build_notification
from hivemind.exports.reconfiguration import run_export_unless_suspended
from hivemind.orchestrator.alerts.owner_alerts import OwnerPermissionWatcher
from hivemind.orchestrator.scheduled.backups import BackupPlanner
from tests.api.conftest import Client, World
from tests.api.test_delegation import make_key
from tests.api.test_host_fields import find_nested_structs
from tests.consensus.making import Feed
from tests.consensus.random_commands import random_command

URL = "https://git.test/team/shop"
DIGEST = "sha256:" + "a" * 64
BIND = {"binds": [{"host_path": "/etc", "mount_path": "/host"}]}
S3 = {"type": "s3", "bucket": "store", "access_key_id": "id", "secret_access_key": "key"}
MOUNTING = {"image": "nginx", "volumes": [{"type": "bind", "source": "/srv", "target": "/srv"}]}


async def send_expecting_success(client: Client, method: str, path: str, body: Any = None) -> Any:
    status, data = await client.send(method, path, body)
    assert status < 300, data
    return data


async def begin_run(world: World) -> Any:
    started = await world.propose(c.TriggerPipeline("shop/shop", ""))
    await world.propose(c.AssignPipelineRun(started.run_id, "node-1"))
    return world.fsm.state.pipeline_runs[started.run_id]


async def run_pipeline(world: World) -> bool:
    run = await begin_run(world)
    await world.propose(c.CancelPipelineRun(run.id))
    return run.status is PipelineRunStatus.RUNNING


async def run_job(world: World) -> bool:
    before = world.fsm.state.jobs["shop/shop"]
    await world.propose(c.ScheduleRun(job=before.name, scheduled_at_s=before.scheduled_until_s + 1))
    return world.fsm.state.jobs[before.name].next_number > before.next_number


async def run_backup(world: World) -> bool:
    before = world.fsm.state.backup_schedules["shop/shop"]
    for command in BackupPlanner().plan(world.fsm.state, before.scheduled_until_s + 86_400):
        await world.propose(command)
    if (running := world.fsm.state.backup_schedules[before.name].running) is not None:
        await world.propose(c.EndBackup(name=before.name, number=running.number))
    return running is not None


async def run_update(world: World) -> bool:
    """In a draft, because the rollout would be in the way of the next one."""
    draft = Draft(world.fsm.state, index=world.fsm.index + 1, time_s=world.clock(), command_id=CommandId("test", 1))
    draft.put_app(replace(draft.state.apps["shop/shop"], rollout=""))
    new = NewImage(image="web:1", replaces=DIGEST, found=ImageFound("sha256:" + "b" * 64, []))
    apply_command(draft, c.RecordImageCheck("shop/shop", (new,)))
    return not isinstance(apply_command(draft, c.DeployNewImages("shop/shop")), Refusal)


async def run_receiver(world: World) -> bool:
    alert = Alert(id="news", severity=Severity.WARNING, resource="node/node-1", message="private", created_at_s=0)
    await world.propose(c.RaiseAlert(alert))
    return alert in build_notification(world.fsm.state, world.fsm.state.alert_receivers["shop"], world.clock()).begun


async def run_export(world: World) -> bool:
    sent = []

    async def send(settings: None) -> None:
        sent.append(settings)

    def explain() -> str:
        return owner_authorization.explain_stopped_delegate(world.fsm.state, "export", "logging", world.clock())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_export_unless_suspended, world.fsm, lambda: None, explain, send)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return bool(sent)


@dataclass
class OwnedResource:
    """`save` is the request that creates the object, `edit` one that changes it. `acts` tries what it does later."""

    kind: str
    path: str
    save: tuple[str, str]
    edit: tuple[str, str]
    body: dict[str, Any]
    acts: Callable[[World], Awaitable[bool]]
    role: str = "operator"
    stops_with_owner: bool = True

    @property
    def owner_path(self) -> str:
        return f"{self.path}/owner" + ("?namespace=shop" if self.role == "operator" else "")


def make_owned_resource(kind: str, many: str, body: dict[str, Any], acts: Any, **more: Any) -> OwnedResource:
    place = "" if more.get("role") else "?namespace=shop"
    body = {"name": "shop", **body}
    return OwnedResource(
        kind, f"{many}/shop", ("POST", many + place), ("PUT", f"{many}/shop{place}"), body, acts, **more
    )


APP = {"name": "shop", "image": "web:1", "image_digest": DIGEST, "image_updates": {"mode": "auto"}}
CONFIGURE = ("POST", "/observability/logging/configure")
NOUNS = {
    "pipeline": make_owned_resource("pipeline", "/cicd/pipelines", {"repository_url": URL}, run_pipeline),
    "stack": make_owned_resource(
        "pipeline", "/cicd/pipelines", {"repository_url": URL, "stack_config": {}}, run_pipeline
    ),
    "job": make_owned_resource("job", "/jobs", {"image": "x", "schedule": "@daily"}, run_job, stops_with_owner=False),
    "backups": make_owned_resource(
        "backup-schedule", "/backup-schedules", {"volume": "data", "schedule": "@daily", "target": S3}, run_backup
    ),
    "updates": OwnedResource(
        "image-updates",
        "/apps/shop/image-updates",
        ("POST", "/deploy?namespace=shop"),
        ("PUT", "/apps/shop?namespace=shop"),
        APP,
        run_update,
    ),
    "receiver": make_owned_resource(
        "alert-receiver", "/alert-receivers", {"webhook": {"url": "https://chat.test"}}, run_receiver, role="admin"
    ),
    "export": OwnedResource(
        "export", "/observability/logging", CONFIGURE, CONFIGURE, {"endpoint": "https://a.test"}, run_export, "admin"
    ),
}
every_noun = pytest.mark.parametrize("noun", NOUNS.values(), ids=list(NOUNS))


async def make_world(level: int) -> World:
    world = World()
    await world.found(feature_level=level)
    admin = Client(world, await world.login())
    await send_expecting_success(admin, "POST", "/volumes/create", {"name": "data", "namespace": "shop"})
    await world.propose(c.BindVolume(name="shop/data", expected=None, node_id="node-1"))
    return world


@pytest.fixture
async def world() -> World:
    return await make_world(LEVEL)


async def add_user(world: World, admin: Client, name: str, role: str) -> Client:
    await send_expecting_success(
        admin, "POST", "/users", {"username": name, "password": f"{name}-password", "role": role}
    )
    return Client(world, await world.login(name))


async def create_owned_object(world: World, admin: Client, noun: OwnedResource, role: str = "", **more: Any) -> Client:
    mona = await add_user(world, admin, "monika", role or noun.role)
    await send_expecting_success(mona, *noun.save, noun.body | more)
    assert await noun.acts(world)
    return mona


async def get_object(admin: Client, noun: OwnedResource) -> Any:
    (row,) = (row for row in (await admin.get("/owners"))["objects"] if row["kind"] == noun.kind)
    return row


async def list_alerts(world: World) -> list[str]:
    keys = [(each.kind, each.key) for each in list_delegates(world.fsm.state)]
    await OwnerPermissionWatcher(world.fsm, world.proposer, None, wall_s=world.clock)._sync_alerts(
        world.fsm.state, keys
    )
    return [alert.message for alert in world.fsm.state.list_alerts(AlertKind.OWNER_LOST)]


NEVER_FOR_A_PERSON = {
    "nodes": "reports of machines",
    "pool_reports": "likewise",
    "provider_users": "people",
    "volumes": "mounted only for a container",
    "kept_copies": "their migration records hold only the digest of a command",
    "databases": "likewise",
    "last_deploys": "specs to which a request can return",
    "stack_states": "likewise",
    "volume_policies": "they only tune the replication of a volume",
    "namespace_owners": "they hold only the hashes of deleted schedules",
    "clones": "only restricts a namespace",
    "restores": "a request that goes on, whose swap checks its author's permissions again",
    "stack_deploys": "a request that goes on, whose steps check its author's permissions again",
    "tasks": "what apps and jobs have asked for",
    "runs": "likewise",
    "deployments": "a request that goes on",
    "reboots": "likewise",
    "upgrades": "likewise",
    "previews": "they act for the owner of their stack",
    "backup_policies": "the cluster's own, which must not stop when an admin leaves",
    "stack_backups": "they only tune the cluster's backup policy",
    "pipeline_runs": "they act for the owner of their pipeline",
    "pipeline_notices": "likewise",
    "services": "their checks run in containers that exist anyway",
    "certificates": "renewals keep a site up, and send nothing but its name",
    "acme_accounts": "likewise",
    "login_providers": "the cluster's own way in, which a colleague's leaving must not close",
    "catalog_sources": "fetched only by a request",
    "cloud_providers": "the cluster's own machines",
    "cloud_machines": "likewise",
    "node_pools": "likewise",
}
"""The tables whose rows name a schedule, a command or another server, and that have no owner; with the reason."""


def test_every_stored_resource_type_that_can_act_later_has_a_case_or_a_reason() -> None:
    acts = re.compile(r"schedule|interval|command|url|endpoint|issuer|server$")
    acting = {
        name
        for name, table in TABLES.items()
        if any(acts.search(field) for kind in find_nested_structs(table.row) for field in kind.__struct_fields__)
    }
    assert acting - set(NEVER_FOR_A_PERSON) - set(OWNED_TABLES.values()) == set()
    assert {noun.kind for noun in NOUNS.values()} == set(OWNED_TABLES) == set(get_args(DelegateKind))


@every_noun
async def test_an_owned_object_stops_with_an_alert_while_its_owner_lacks_permissions(
    world: World, admin: Client, noun: OwnedResource
) -> None:
    await create_owned_object(world, admin, noun)
    assert ((await get_object(admin, noun))["owner"], await list_alerts(world)) == ("monika", [])
    await send_expecting_success(admin, "PUT", "/users/monika/role", {"role": "viewer"})
    assert not await noun.acts(world)
    assert await list_alerts(world) == [(await get_object(admin, noun))["stopped"]]
    assert "monika lacks permission" in (await get_object(admin, noun))["stopped"]
    await send_expecting_success(admin, "PUT", "/users/monika/role", {"role": noun.role})
    assert await noun.acts(world)
    assert await list_alerts(world) == []


@every_noun
async def test_an_object_stops_or_is_transferred_when_its_owner_is_deleted(
    world: World, admin: Client, noun: OwnedResource
) -> None:
    await create_owned_object(world, admin, noun)
    assert (await get_object(admin, noun))["stops_with_owner"] == noun.stops_with_owner
    (fate,) = (await send_expecting_success(admin, "DELETE", "/users/monika"))["warnings"]
    await add_user(world, admin, "monika", "admin")
    assert ("has stopped" in fate, len(await list_alerts(world))) == (noun.stops_with_owner,) * 2
    assert await noun.acts(world) != noun.stops_with_owner
    assert (await get_object(admin, noun))["owner"] == (None if noun.stops_with_owner else "admin")
    assert (await send_expecting_success(admin, "PUT", noun.owner_path))["owner"] == "admin"
    assert await noun.acts(world)
    assert await list_alerts(world) == []


@every_noun
async def test_ownership_is_transferred_only_to_a_user_with_the_required_permissions(
    world: World, admin: Client, noun: OwnedResource
) -> None:
    await create_owned_object(world, admin, noun)
    await add_user(world, admin, "henrike", noun.role)
    for heir, status in (("vera", 409), ("nobody", 400), ("monika", 400), ("henrike", 200)):
        assert (await admin.send("DELETE", f"/users/monika?hand_to={heir}"))[0] == status
    assert (await get_object(admin, noun))["owner"] == "henrike"
    assert await noun.acts(world)


@every_noun
async def test_an_edit_by_an_admin_does_not_change_the_owner_or_its_permissions(
    world: World, admin: Client, noun: OwnedResource
) -> None:
    mona = await create_owned_object(world, admin, noun)
    before = await get_object(admin, noun)
    await send_expecting_success(admin, *noun.edit, noun.body)
    assert await get_object(admin, noun) == before
    await send_expecting_success(mona, *noun.edit, noun.body)


@every_noun
async def test_only_a_user_manager_can_assign_another_owner(world: World, admin: Client, noun: OwnedResource) -> None:
    await create_owned_object(world, admin, noun)
    for name in ("olga", "vera"):
        client = Client(world, await world.login(name))
        assert (await client.send("PUT", noun.owner_path, {"owner": "admin"}))[0] == 403
        assert (await client.send("PUT", noun.owner_path, {"node_power": True}))[0] == 403
    assert (await admin.send("PUT", noun.owner_path, {"owner": "vera"}))[0] == 409
    assert (await get_object(admin, noun))["owner"] == "monika"


@every_noun
async def test_an_object_of_a_released_version_continues_and_can_be_adopted(noun: OwnedResource) -> None:
    world = await make_world(4)
    admin = Client(world, await world.login())
    await create_owned_object(world, admin, noun)
    facts = replace(world.fsm.state.nodes["node-1"].facts, feature_level=LEVEL)
    await world.propose(c.StartNode(node_id="node-1", boot_id="b1", facts=facts))
    await world.propose(c.RaiseFeatureLevel(LEVEL))
    is_stack = "stack_config" in noun.body
    await send_expecting_success(admin, *noun.edit, noun.body)
    assert (await get_object(admin, noun))["owner"] == ("monika" if is_stack else None)
    await send_expecting_success(admin, "DELETE", "/users/monika")
    assert await noun.acts(world) != is_stack
    assert (await send_expecting_success(admin, "PUT", noun.owner_path))["owner"] == "admin"
    assert await noun.acts(world)


POWERFUL = {"job": BIND, "updates": BIND, "backups": {"target": {"type": "directory", "path": "/mnt"}}}


@pytest.mark.parametrize("name", POWERFUL)
@pytest.mark.parametrize("loss", [("PUT", "/users/monika/role", {"role": "operator"}), ("DELETE", "/users/monika")])
async def test_node_access_ends_with_the_users_who_granted_it(
    world: World, admin: Client, name: str, loss: Any
) -> None:
    noun, olga = NOUNS[name], Client(world, await world.login("olga"))
    await create_owned_object(world, admin, noun, "admin", **POWERFUL[name])
    await send_expecting_success(admin, *loss)
    assert not await noun.acts(world)
    assert "--node-power" in (await get_object(admin, noun))["stopped"]
    assert (await olga.send("PUT", noun.owner_path))[0] == 403
    assert (await admin.send("PUT", noun.owner_path))[0] == 409
    assert (await send_expecting_success(admin, "PUT", noun.owner_path, {"node_power": True}))["granted_by"] == "admin"
    assert await noun.acts(world)


async def test_a_members_job_keeps_running_after_an_admin_grants_it_node_access(world: World, admin: Client) -> None:
    noun = NOUNS["job"]
    await create_owned_object(world, admin, noun)
    await send_expecting_success(admin, *noun.edit, noun.body | BIND)
    row = await get_object(admin, noun)
    assert (row["owner"], row["granted_by"], await noun.acts(world)) == ("monika", "admin", True)


async def test_image_updates_that_a_rollout_turns_on_belong_to_its_author(world: World, admin: Client) -> None:
    await send_expecting_success(admin, "POST", "/deploy?namespace=shop", {"name": "shop", "image": "web:0"})
    olga = Client(world, await world.login("olga"))
    await send_expecting_success(olga, "PUT", "/apps/shop?namespace=shop", APP)
    assert world.fsm.state.ownerships["image-updates/shop/shop"].owner.user_id == "olga"


async def test_the_expiry_of_a_stacks_key_raises_the_alert_without_any_write(
    world: World, admin: Client, nursery: trio.Nursery, autojump_clock: Any
) -> None:
    key, _ = await make_key(world, admin, "ci", expires_in="1h")
    await send_expecting_success(key, *NOUNS["stack"].save, NOUNS["stack"].body)
    start_s = world.clock() - trio.current_time()
    nursery.start_soon(
        OwnerPermissionWatcher(
            world.fsm, world.proposer, None, wall_s=lambda: start_s + trio.current_time()
        )._watch_as_leader
    )
    await trio.sleep(3500)
    assert list(world.fsm.state.list_alerts(AlertKind.OWNER_LOST)) == []
    await trio.sleep(200)
    (alert,) = world.fsm.state.list_alerts(AlertKind.OWNER_LOST)
    assert "has expired" in alert.message


async def test_a_stopped_receiver_gets_only_the_alert_that_it_was_stopped(world: World, admin: Client) -> None:
    await create_owned_object(world, admin, NOUNS["receiver"])
    await send_expecting_success(admin, "DELETE", "/users/monika")
    (message,) = await list_alerts(world)
    notice = build_notification(world.fsm.state, world.fsm.state.alert_receivers["shop"], world.clock())
    assert [alert.message for alert in notice.begun] == [message]


# -- power over nodes of stacks


async def push(world: World, services: dict[str, Any]) -> tuple[int, Any]:
    """Deploy `services` by a run, as its node would."""
    run = await begin_run(world)
    claims = pipeline_run_tokens.RunClaims(
        run.id, 1, owner_authorization.find_owner(world.fsm.state, "pipeline", run.pipeline)
    )
    client = Client(world, {"Authorization": f"Bearer {pipeline_run_tokens.issue(claims, world.deps.run_key)}"})
    status, data = await client.send("PUT", "/stacks/shop", {"compose": {"services": services}})
    await world.propose(c.EndPipelineRun(run.id, 1, "" if status == 200 else data["message"]))
    return status, data


STACK = NOUNS["stack"]


async def test_a_teams_push_gets_node_access_only_by_an_explicit_grant(world: World, admin: Client) -> None:
    await create_owned_object(world, admin, STACK)
    await send_expecting_success(
        admin, *STACK.edit, STACK.body | {"stack_config": {"previews": {"domain": "preview.test"}}}
    )
    status, error = await push(world, {"web": MOUNTING})
    assert (status, "hivemind owner set pipeline shop -n shop --node-power" in error["message"]) == (403, True)
    granted = await send_expecting_success(admin, "PUT", STACK.owner_path, {"node_power": True})
    assert (granted["owner"], granted["granted_by"]) == ("monika", "admin")
    assert f"push to branch main of {URL}" in granted["warnings"][0]
    assert (await push(world, {"web": MOUNTING}))[0] == 200
    await send_expecting_success(admin, "PUT", STACK.owner_path, {"node_power": False})
    assert (await push(world, {"web": MOUNTING | {"image": "other"}}))[0] == 403


@pytest.mark.parametrize(("first", "status"), [(MOUNTING, 200), ({"image": "nginx"}, 403)])
async def test_an_admins_stack_keeps_node_access_only_if_its_first_deploy_has_used_it(
    world: World, admin: Client, first: Any, status: int
) -> None:
    await send_expecting_success(admin, *STACK.save, STACK.body)
    assert (await push(world, {"web": first}))[0] == 200
    assert (await push(world, {"web": first, "new": MOUNTING}))[0] == status


async def test_a_members_edit_before_the_first_deploy_ends_the_node_access(world: World, admin: Client) -> None:
    await send_expecting_success(admin, *STACK.save, STACK.body)
    await send_expecting_success(Client(world, await world.login("olga")), *STACK.edit, STACK.body | {"branch": "mine"})
    assert (await push(world, {"web": MOUNTING}))[0] == 403


async def test_an_edit_only_role_does_not_gain_the_owners_other_permissions(world: World, admin: Client) -> None:
    await create_owned_object(world, admin, STACK)
    await send_expecting_success(
        admin, "POST", "/roles", {"name": "editor", "permissions": [{"verb": "*", "resource": "apps"}]}
    )
    status, error = await (await add_user(world, admin, "eduard", "editor")).send(*STACK.edit, STACK.body)
    assert (status, "hivemind owner set pipeline shop" in error["message"]) == (403, True)


SECRETS = "/security/secrets"
INPUTS = {
    "settings": (*STACK.edit, STACK.body | {"branch": "mine"}),
    "source": ("PUT", "/stacks/shop/source", {"repository_url": "https://git.test/mine/shop"}),
    "variables": ("PUT", f"{SECRETS}/variables?namespace=shop", {"value": "PATH=/"}),
    "mounted secret": ("PUT", f"{SECRETS}/mounted?namespace=shop", {"value": "x"}),
    "mounted file": ("PUT", "/config-files/mounted?namespace=shop", {"content": "x"}),
    "built image": ("POST", "/images/build?namespace=shop&image=registry.test/library/next:2", {}),
    "owner": ("PUT", STACK.owner_path, {}),
}


@pytest.fixture
async def member(world: World, admin: Client) -> Client:
    """An operator of the namespace in which an admin's stack mounts a path of its node."""
    for name in ("variables", "mounted"):
        await send_expecting_success(
            admin, "POST", f"{SECRETS}/create", {"name": name, "namespace": "shop", "value": "A=1"}
        )
    await send_expecting_success(
        admin, "POST", "/config-files", {"name": "mounted", "namespace": "shop", "content": "a"}
    )
    await send_expecting_success(admin, *STACK.save, STACK.body | {"stack_config": {"variables_secret": "variables"}})
    data = {"secrets": [{"name": "mounted"}], "configs": [{"name": "mounted"}]}
    await send_expecting_success(
        admin, "POST", "/deploy", {"name": "web", "namespace": "shop", "image": "x", **BIND, **data}
    )
    await send_expecting_success(admin, "PUT", STACK.owner_path, {"node_power": True})
    await send_expecting_success(admin, "POST", "/tenants", {"name": "red", "namespaces": ["shop"]})
    await send_expecting_success(
        admin, "POST", "/tenants/red/members", {"username": "tina", "password": "tina-password", "role": "operator"}
    )
    return Client(world, await world.login("tina"))


@pytest.mark.parametrize("request_", INPUTS.values(), ids=list(INPUTS))
async def test_a_member_cannot_change_any_input_of_a_stack_with_node_access(member: Client, request_: Any) -> None:
    status, error = await member.send(*request_)
    assert (status, "nodes:update" in error["message"]) == (403, True), error


async def test_a_member_cannot_push_or_build_the_images_of_a_privileged_stack(world: World, member: Client) -> None:
    version = ImageVersion(digest=DIGEST, size_bytes=1, blobs=[], holders=["node-1"])
    command = c.PushImage(namespace="shop", image="registry.test/library/app:1", version=version)
    for user, is_refused in (("tina", True), ("admin", False)):
        origin = Origin(user_id=user, address="", action="push image")
        assert isinstance((await world.proposer.propose(command, origin=origin)).outcome, Refusal) == is_refused
    await send_expecting_success(member, "POST", "/cicd/pipelines", {"name": "app", "repository_url": URL})
    run_id = (await send_expecting_success(member, "POST", "/cicd/pipelines/app/trigger"))["run_id"]
    await world.propose(c.AssignPipelineRun(run_id, "node-1"))
    assert "has node access" in (await world.propose(c.AdvancePipelineRun(run_id, 1, IMAGE))).message


@pytest.mark.parametrize(
    "request_",
    [
        (
            "/login-providers",
            {"name": "id", "issuer": "https://id.test", "client_id": "a", "dashboard_url": "https://a.test"},
        ),
        ("/cloud/providers", {"name": "it", "provider_type": "hetzner", "region": "fsn1"}),
        ("/observability/logging/configure", {"endpoint": "https://logs.test"}),
        ("/observability/tracing/configure", {"endpoint": "https://traces.test"}),
    ],
    ids=lambda request: request[0],
)
async def test_an_operator_cannot_overwrite_the_secret_of_an_admins_object(
    world: World, admin: Client, request_: Any
) -> None:
    olga = Client(world, await world.login("olga"))
    await send_expecting_success(olga, "POST", f"{SECRETS}/create", {"name": "login", "value": "first"})
    await send_expecting_success(admin, "POST", request_[0], request_[1] | {"secret": "login"})
    assert (await olga.send("PUT", f"{SECRETS}/login", {"value": "second"}))[0] == 403
    await send_expecting_success(admin, "PUT", f"{SECRETS}/login", {"value": "second"})


@every_noun
async def test_the_audit_log_records_the_saved_object(world: World, admin: Client, noun: OwnedResource) -> None:
    await send_expecting_success(admin, *noun.save, noun.body)
    (named,) = (await admin.get("/audit?limit=1"))["records"][0]["objects"]
    assert named.endswith("logging.endpoint" if noun.kind == "export" else "shop")


@pytest.mark.slow
def test_the_audit_log_names_the_object_of_every_command_that_a_route_proposes() -> None:
    routes = "".join(file.read_text() for file in Path(api.__file__).parent.glob("routes/*.py"))
    rng, feed, unnamed = random.Random(1), Feed(), set()
    for _ in range(3000):
        command = random_command(rng, feed.state)
        feed(command)
        name = type(command).__name__
        is_bare = list_audit_objects(command) == (re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower(),)
        if is_bare and re.search(rf"\b{name}\(", routes):
            unnamed.add(name)
    assert unnamed <= {"EncryptOverlay", "ExtendOverlay", "RotateJoinSecret", "RotateTokenKey"}, "of the whole cluster"
