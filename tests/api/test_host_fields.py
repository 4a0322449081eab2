"""Tests that every spec field has a rule about who may set it, and that every endpoint enforces the rule."""

from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
import trio
from quart.testing.connections import WebsocketResponseError

from api.admission.host_access.admission import CHECKS, authorise_command_host_access
from api.admission.host_access.field_rules import RULES
from api.admission.host_access.privileged_containers import RequestAuthor
from api.auth.identity import Identity
from api.catalog import all_routes
from api.http.errors import Conflict
from consensus import commands
from consensus.authorization.namespace_scope import EVERYWHERE
from consensus.log.struct_fields import find_struct_types, list_fields
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSpec
from consensus.model.job import JobSpec
from consensus.model.pipeline import PipelineSpec
from consensus.model.pipeline_run import BuiltImage
from consensus.model.service import ServiceChange
from consensus.model.side_container import SideContainer
from consensus.model.volume import Volume
from consensus.outcomes import Done
from hivemind.orchestrator.placing.dry_run import dry_run
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from runtime.engine.image_build import BuildOptions

ROOTS = (AppSpec, JobSpec, Volume, BackupSpec, ServiceChange, PipelineSpec, BuildOptions)
ON_NODES = (
    "deploy apps scale restart stacks manifests helm cicd jobs containers services volumes kept-copies backup-schedules"
    " images security/scan catalog"
)
APP = {"name": "web", "namespace": "shop", "image": "nginx"}
SIDE = {"name": "side", "image": "busybox"}
RESTRICTED = {
    "privileged": True,
    "devices": ["/dev/sda"],
    "gpus": 1,
    "binds": [{"host_path": "/etc", "mount_path": "/host"}],
    "cap_add": ["SYS_ADMIN"],
    "security_opt": ["no-new-privileges=false"],
    "ulimits": {"rtprio": 99},
    "oom_score_adj": -1000,
    "network_mode": "host",
    "pid": "host",
    "ipc": "host",
    "networks": ["blog_back"],
    "labels": {"hivemind.address": "10.0.0.1"},
    "ports": [{"container_port": 80, "host_port": 4483}],
}
PRIVILEGED = {**SIDE, "securityContext": {"privileged": True}}
RESTRICTED_PODS: list[tuple[str, dict[str, Any]]] = [
    ("privileged", {"containers": [PRIVILEGED]}),
    ("privileged", {"containers": [SIDE, {**PRIVILEGED, "name": "second"}]}),
    ("privileged", {"initContainers": [{**PRIVILEGED, "name": "first"}]}),
    ("cap_add", {"containers": [{**SIDE, "securityContext": {"capabilities": {"add": ["SYS_ADMIN"]}}}]}),
    ("network_mode", {"hostNetwork": True}),
    ("gpus", {"containers": [{**SIDE, "resources": {"limits": {"nvidia.com/gpu": 1}}}]}),
    ("pid", {"hostPID": True}),
    ("ipc", {"hostIPC": True}),
    (
        "binds",
        {
            "containers": [{**SIDE, "volumeMounts": [{"name": "etc", "mountPath": "/host"}]}],
            "volumes": [{"name": "etc", "hostPath": {"path": "/etc"}}],
        },
    ),
]
"""Fields of apps and jobs, each with a pod of Kubernetes that sets it."""
NFS = {"name": "shop/v", "type": "nfs", "server": "nas.test", "path": "/export/shop"}
CIFS = {**NFS, "type": "network", "filesystem": "cifs"}


def find_nested_structs(*roots: type) -> set[type]:
    found, waiting = set(roots), list(roots)
    while waiting:
        new = {kind for field in list_fields(waiting.pop()) for kind in field.structs} - found
        found |= new
        waiting += new
    return found


def test_every_field_has_a_decision() -> None:
    fields = {f"{kind.__name__}.{name}" for kind in find_nested_structs(*ROOTS) for name in kind.__struct_fields__}
    decided = {f"{kind.__name__}.{name}" for kind, rules in RULES.items() for name in rules}
    assert fields == decided, "decide in api/admission/host_access/field_rules.py who may set these"


def test_every_command_with_a_spec_is_checked() -> None:
    kinds = set(get_args(commands.AnyCommand)) - {commands.Batch}
    with_spec = {kind for kind in kinds if issubclass(kind, ROOTS) or find_nested_structs(kind) & set(ROOTS)}
    assert commands.DeployApp in with_spec
    assert with_spec <= CHECKS.keys(), "add a check in api/admission/host_access/admission.py"


def test_every_field_of_a_request_has_a_decision() -> None:
    """Requests for operations on nodes, as far as they are no specs. Their fields are in host_requests.txt."""
    prefixes = tuple(f"/{word}" for word in ON_NODES.split())
    bodies = [route.body for route in all_routes() if route.body is not None and route.path.startswith(prefixes)]
    kinds = find_nested_structs(*(kind for body in bodies for kind in find_struct_types(body))) - RULES.keys()
    found = {f"{kind.__module__}.{kind.__name__}: {' '.join(sorted(kind.__struct_fields__))}" for kind in kinds}
    lines = Path(__file__).with_name("host_requests.txt").read_text().splitlines()
    decided = {line for line in lines if line and not line.startswith("#")}
    assert found == decided, "decide who may set the new fields, and list them under their reason in host_requests.txt"


def test_every_restricted_field_has_a_sample() -> None:
    rules = {**RULES[AppSpec], **RULES[JobSpec], **RULES[SideContainer]}
    assert {name for name, rule in rules.items() if rule.power or rule.reserved} == RESTRICTED.keys()


class Shop:
    """A cluster with `sue`, a member of namespace `shop`, and an app of namespace `blog`."""

    world: Any
    admin: Any
    sue: Any

    async def refuses(self, field: str, method: str, path: str, body: Any = None, status: int = 403) -> None:
        before = self.world.fsm.state
        got, error = await self.sue.send(method, path, body)
        assert (got, field in error.get("message", "")) == (status, True), (path, body, error)
        after = self.world.fsm.state
        for table in ("apps", "jobs", "volumes", "services", "deployments", "backup_schedules", "pipelines"):
            assert getattr(after, table) == getattr(before, table)

    async def add_process_node(self, node_id: str) -> None:
        known = self.world.fsm.state.nodes["node-1"].facts
        facts = msgspec.structs.replace(known, engine="process", address="10.0.0.1" + node_id[-1])
        await self.world.propose(commands.AddNode(node_id=node_id, facts=facts))
        await self.world.propose(commands.StartNode(node_id=node_id, boot_id="b2", facts=facts))


async def send_expecting_success(client: Any, method: str, path: str, body: Any = None) -> Any:
    status, data = await client.send(method, path, body)
    assert status < 300, (path, data)
    return data


@pytest.fixture
async def shop(make_world: Any, make_client: Any) -> Shop:
    made = Shop()
    world = made.world = make_world()
    await world.found()
    made.admin = make_client(world, await world.login())
    everything = {"resource": "*", "verb": "*", "scope": "namespace/shop"}
    await send_expecting_success(made.admin, "POST", "/roles", {"name": "shop", "permissions": [everything]})
    await world.propose(commands.UpdateUser(user_id="vera", role="shop"))
    made.sue = make_client(world, await world.login("vera"))
    await send_expecting_success(
        made.admin, "POST", "/deploy", {"name": "blog/db", "image": "db", "networks": ["blog_back"]}
    )
    return made


@pytest.mark.parametrize("name", RESTRICTED)
async def test_every_endpoint_refuses_every_restricted_field(shop: Shop, name: str) -> None:
    await send_expecting_success(shop.sue, "POST", "/deploy", APP)
    await send_expecting_success(shop.sue, "POST", "/jobs", {**APP, "name": "job"})
    given = {name: RESTRICTED[name]}
    places = [given]
    if name in RULES[SideContainer]:
        places += [{kind: [{**SIDE, **given}]} for kind in ("sidecars", "init_containers")]
    for place in places:
        app, new = {**APP, **place}, {**APP, **place, "name": "new"}
        doors = [("PUT", "/apps/web", app)]
        doors += [("POST", f"/deploy{query}", new) for query in ("", "?dry_run=true")]
        doors += [("POST", f"/deploy?update=true{query}", app) for query in ("", "&dry_run=true")]
        if name in RULES[JobSpec]:
            doors += [("POST", "/jobs", new), ("PUT", "/jobs/job", {**app, "name": "job"})]
        for method, path, body in doors:
            await shop.refuses(name, method, path, body)
            if "dry_run" not in path:
                operations = [{"method": method, "path": path, "body": body}]
                await shop.refuses(name, "POST", "/batch", {"operations": operations, "atomic": True})
    await send_expecting_success(shop.admin, "POST", "/deploy", {**APP, **given, "name": "new"})


@pytest.mark.parametrize("dry", [False, True])
async def test_stacks_and_manifests_refuse_in_dry_runs_too(shop: Shop, dry: bool) -> None:
    service = {"image": "nginx", "privileged": True}
    await shop.refuses("privileged", "PUT", "/stacks/shop", {"compose": {"services": {"web": service}}, "dry_run": dry})
    container = {"name": "web", "image": "nginx", "securityContext": {"privileged": True}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {"containers": [container]}}
    await shop.refuses("privileged", "POST", "/manifests", {"objects": [pod], "namespace": "shop", "dry_run": dry})
    await send_expecting_success(
        shop.admin, "POST", "/services", {"name": "blog/s", "ports": [{"port": 80, "host_port": 8080}]}
    )
    compose = {"services": {"web": {"image": "nginx", "ports": [{"target": 80, "published": "8080"}]}}}
    await shop.refuses("8080", "PUT", "/stacks/shop", {"compose": compose, "dry_run": dry}, 409)


def chart_object(kind: str, pod: dict[str, Any], hook: str = "") -> dict[str, Any]:
    metadata = {"name": "more", "annotations": {"helm.sh/hook": hook} if hook else {}}
    spec: dict[str, Any] = {"containers": [SIDE], **pod}
    if kind != "Pod":
        spec = {"template": {"spec": spec}}
    if kind == "CronJob":
        spec = {"schedule": "@daily", "jobTemplate": {"spec": spec}}
    return {"kind": kind, "metadata": metadata, "spec": spec}


def chart(*objects: Any, **more: Any) -> dict[str, Any]:
    return {"chart": "charts/nginx", "values": {"objects": objects}, "detach": True, **more}


@pytest.fixture
async def helm(shop: Shop, nursery: trio.Nursery) -> Shop:
    """With a repository, and the member's release `web`."""
    nursery.start_soon(shop.world.app.background.run)
    await trio.testing.wait_all_tasks_blocked()
    await send_expecting_success(
        shop.admin, "POST", "/helm/repositories", {"name": "charts", "url": "https://charts.test"}
    )
    await send_expecting_success(shop.sue, "POST", "/helm/releases", chart(name="web", namespace="shop"))
    return shop


@pytest.mark.parametrize(("field", "pod"), RESTRICTED_PODS)
async def test_charts_cannot_set_restricted_fields(helm: Shop, field: str, pod: dict[str, Any]) -> None:
    secrets = helm.world.fsm.state.secrets
    places = (("Deployment", ""), ("CronJob", ""), ("Job", "pre-{}"), ("Pod", "post-{}"))
    for kind, hook in places:
        for dry in (False, True) if field == "privileged" else (False,):
            install, upgrade = (chart_object(kind, pod, hook.format(event)) for event in ("install", "upgrade"))
            await helm.refuses(
                field, "POST", "/helm/releases", chart(install, name="new", namespace="shop", dry_run=dry)
            )
            await helm.refuses(field, "PUT", "/helm/releases/web?namespace=shop", chart(upgrade, dry_run=dry))
    after_a_hook = chart(
        chart_object("Job", {}, "pre-upgrade"), chart_object("Deployment", pod) | {"metadata": {"name": "app"}}
    )
    await helm.refuses(field, "PUT", "/helm/releases/web?namespace=shop", after_a_hook)
    assert helm.world.fsm.state.secrets == secrets
    await send_expecting_success(
        helm.admin, "PUT", "/helm/releases/web?namespace=shop", chart(chart_object("Deployment", pod))
    )


@pytest.mark.parametrize(("field", "pod"), RESTRICTED_PODS)
async def test_later_chart_hooks_cannot_set_restricted_fields(helm: Shop, field: str, pod: dict[str, Any]) -> None:
    """As in Helm, these hooks are only stored at first. They are refused when they would run."""
    hook = chart_object("Pod", pod, "test,pre-rollback,post-delete")
    for _ in range(2):
        await send_expecting_success(helm.sue, "PUT", "/helm/releases/web?namespace=shop", chart(hook))
    await helm.refuses(field, "POST", "/helm/releases/web/test?namespace=shop", {"detach": True})
    await helm.refuses(field, "POST", "/helm/releases/web/rollback?namespace=shop", {"revision": 2, "detach": True})
    await helm.refuses(field, "DELETE", "/helm/releases/web?namespace=shop")
    await send_expecting_success(helm.sue, "DELETE", "/helm/releases/web?namespace=shop&no_hooks=true")


async def test_a_member_cannot_roll_back_to_an_admins_privileged_revision(helm: Shop) -> None:
    for objects in ([chart_object("Deployment", RESTRICTED_PODS[0][1])], []):
        await send_expecting_success(helm.admin, "PUT", "/helm/releases/web?namespace=shop", chart(*objects))
    await helm.refuses("privileged", "POST", "/helm/releases/web/rollback?namespace=shop", {"revision": 2})


@pytest.mark.parametrize("source", ["hostPath", "local"])
async def test_a_chart_cannot_mount_a_host_folder_through_a_claim(helm: Shop, source: str) -> None:
    volume = {"kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": {source: {"path": "/etc"}}}
    claim = {"kind": "PersistentVolumeClaim", "metadata": {"name": "v"}, "spec": {"volumeName": "v"}}
    await helm.refuses("volume v: type", "PUT", "/helm/releases/web?namespace=shop", chart(volume, claim))


@pytest.mark.parametrize(
    ("field", "volume"),
    [
        ("filesystem", {**CIFS, "filesystem": "none", "server": "etc", "mount_options": "bind"}),
        ("filesystem", {**CIFS, "filesystem": "ext4", "server": "dev", "path": "/sda1"}),
        ("mount_options", {**CIFS, "mount_options": "password=x,,rbind"}),
        ("mount_options", {**NFS, "mount_options": "addr=127.0.0.1"}),
        ("mount_options", {**NFS, "mount_options": "sec=krb5"}),
        ("server", {**CIFS, "server": "etc/x,bind"}),
        *(("server", {**NFS, "server": host}) for host in ("localhost", "127.1", "10.0.0.1", "::ffff:127.0.0.1")),
        ("path", {**NFS, "path": "/export"}),
        ("type", {"name": "shop/v", "type": "hostpath", "path": "/etc"}),
    ],
)
async def test_only_admins_create_volumes_with_node_access(shop: Shop, field: str, volume: Any) -> None:
    await send_expecting_success(
        shop.admin, "POST", "/volumes/create", {**NFS, "name": "blog/v", "path": "/export/blog"}
    )
    await shop.refuses(field, "POST", "/volumes/create", volume)
    await send_expecting_success(shop.admin, "POST", "/volumes/create", volume)


async def test_members_can_create_ordinary_network_volumes(shop: Shop) -> None:
    await send_expecting_success(
        shop.sue, "POST", "/volumes/create", {**NFS, "mount_options": "nfsvers=4.1,hard,noatime"}
    )
    await send_expecting_success(
        shop.sue, "POST", "/volumes/create", {**CIFS, "name": "w", "mount_options": "username=a,password=b"}
    )


async def test_a_stored_volume_that_is_really_a_bind_mount_cannot_be_newly_mounted(shop: Shop) -> None:
    bind = {"type": "network", "filesystem": "none", "server": "etc", "path": "/ssh", "mount_options": "bind"}
    await shop.world.propose(commands.CreateVolume(Volume(name="v", namespace="shop", created_at_s=0, **bind)))
    await shop.refuses("volumes[0]", "POST", "/jobs", {**APP, "volumes": [{"name": "v", "mount_path": "/v"}]})


async def test_a_hard_isolated_tenant_cannot_create_a_volume_that_is_really_a_bind_mount(shop: Shop) -> None:
    tenant = await send_expecting_success(shop.admin, "POST", "/tenants", {"name": "t", "namespaces": ["shop"]})
    state = shop.world.fsm.state
    hard = msgspec.structs.replace(state.tenants[tenant["id"]], isolation_level="hard")
    author = RequestAuthor(
        Identity(user_id="admin", username="admin", role="admin", grants=(), credentials_version=1), EVERYWHERE
    )
    volume = Volume(
        name="v", namespace="shop", created_at_s=0, type="network", filesystem="none", server="a", path="/b"
    )
    with pytest.raises(Conflict, match=r"filesystem: .* hard"):
        authorise_command_host_access(
            msgspec.structs.replace(state, tenants=state.tenants.set(hard.id, hard)),
            author,
            commands.CreateVolume(volume),
        )


async def test_services_have_the_same_restrictions_as_apps(shop: Shop) -> None:
    service = {"name": "s", "ports": [{"port": 80}]}
    for address in ("127.0.0.1", "169.254.1.1", "10.244.1.2", "10.0.0.1", "172.17.0.1"):
        await shop.refuses("ip_address", "POST", "/services", {**service, "endpoints": [{"ip_address": address}]})
    for port in (80, 4483, 7946):
        await shop.refuses("host_port", "POST", "/services", {"name": "s", "ports": [{"port": 80, "host_port": port}]})
    await send_expecting_success(shop.sue, "POST", "/services", {**service, "endpoints": [{"ip_address": "192.0.2.7"}]})
    await send_expecting_success(shop.admin, "PUT", "/services/s", {"endpoints": [{"ip_address": "127.0.0.1"}]})
    await send_expecting_success(shop.sue, "PUT", "/services/s", {"prefer": "local"})
    await shop.refuses("ip_address", "PUT", "/services/s", {"ports": [{"port": 5432, "host_port": 9000}]})
    site = {"name": "blog/site", "image": "a", "ports": [{"container_port": 80}], "routes": [{"domain": "blog.test"}]}
    await send_expecting_success(shop.admin, "POST", "/deploy", site)
    status, error = await shop.admin.send("POST", "/services", {"name": "t", "ports": [{"port": 1, "host_port": 80}]})
    assert (status, "serves domains" in error["message"]) == (409, True)


async def test_backups_cannot_use_the_credentials_or_sockets_of_a_node(shop: Shop) -> None:
    await send_expecting_success(shop.sue, "POST", "/volumes/create", {"name": "v"})
    schedule, s3 = {"name": "b", "volume": "v", "schedule": "@daily"}, {"type": "s3", "bucket": "backups"}
    key = {"access_key_id": "a", "secret_access_key": "b"}
    await shop.refuses("credentials", "POST", "/backup-schedules", {**schedule, "target": s3})
    local = {**s3, **key, "endpoint": "http://127.0.0.1:9000"}
    await shop.refuses("endpoint", "POST", "/backup-schedules", {**schedule, "target": local})
    await send_expecting_success(shop.sue, "POST", "/backup-schedules", {**schedule, "target": {**s3, **key}})
    moved = {**schedule, "target": {**s3, "bucket": "others", "access_key_id": "a"}}
    await shop.refuses("secret_access_key", "PUT", "/backup-schedules/b", moved, 400)


async def test_a_member_cannot_choose_what_a_privileged_app_runs(shop: Shop) -> None:
    await send_expecting_success(shop.admin, "POST", "/config-files", {"name": "shop/run", "content": "a"})
    app = {**APP, "privileged": True, "configs": [{"name": "run"}], "volumes": [{"name": "v", "mount_path": "/v"}]}
    task = (await send_expecting_success(shop.admin, "POST", "/deploy", app))["container_ids"][0]
    await shop.world.run([task])
    for name, value in {"image": "other", "command": ["sh"], "env": {"A": "b"}, "sidecars": [SIDE]}.items():
        await shop.refuses(name, "PUT", "/apps/web", {**app, name: value})
    hooks = {"type": "rolling-update", "hooks": {"rollback": {"command": "sh"}}}
    await shop.refuses("hooks", "PUT", "/apps/web", {**APP, "update_strategy": hooks})
    for name, change in {
        "image": {"image": "b"},
        "env": {"environment": {"A": "b"}},
        "hooks": {"strategy": hooks},
    }.items():
        await shop.refuses(name, "POST", "/deployments", {"app_name": "web", **change})
    await shop.refuses(
        "delegated", "POST", "/deployments", {"app_name": "web", "labels": {"hivemind.delegated": "true"}}
    )
    await shop.refuses("content", "PUT", "/config-files/run", {"content": "b"})
    await shop.refuses(
        "health_check", "PUT", "/services/web", {"health_check": {"protocol": "command", "command": "a"}}
    )
    await shop.refuses("privileged", "GET", f"/containers/{task}/files?path=/etc")
    pipeline = {"name": "web", "repository_url": "https://git.test/a/b", "deployment_config": {}}
    await shop.refuses("deployment_config", "POST", "/cicd/pipelines", pipeline)
    await send_expecting_success(shop.sue, "POST", "/scale", {"name": "web", "replicas": 2})
    await send_expecting_success(shop.sue, "POST", "/restart", {"name": "web"})
    await send_expecting_success(shop.sue, "PUT", "/apps/web", {**app, "replicas": 3})
    await send_expecting_success(shop.sue, "DELETE", "/apps/web")


async def test_an_admin_admits_a_namespace_to_a_network(shop: Shop) -> None:
    await shop.refuses("networks", "POST", "/deploy", {**APP, "networks": ["blog_not_yet"]})
    await send_expecting_success(shop.admin, "POST", "/deploy", {**APP, "name": "first", "networks": ["blog_back"]})
    await send_expecting_success(shop.sue, "POST", "/deploy", {**APP, "networks": ["blog_back", "my_own"]})


async def test_the_process_engine_runs_commands_of_members_only_if_it_trusts_them(shop: Shop) -> None:
    await shop.add_process_node("node-2")
    app = {**APP, "command": ["id"], "replicas": 4}

    def nodes() -> set[str | None]:
        spec = msgspec.convert(app, AppSpec)
        plan: Any = dry_run(shop.world.fsm.state, spec, NodeLoadAndCoordinates(), 0.0, reach=frozenset({"shop"}))
        return {each.placement.node_id for each in plan.replicas}

    assert nodes() == {"node-1"}
    role = {"name": "more", "permissions": [{"resource": "*", "verb": "*", "scope": "namespace/shop"}]}
    assert "hivemind.trusts=shop" in (await send_expecting_success(shop.admin, "POST", "/roles", role))["message"]
    await send_expecting_success(shop.admin, "DELETE", "/nodes/node-1?force=true")
    await shop.refuses("hivemind.trusts=shop", "POST", "/jobs", {**APP, "command": ["id"]})
    await send_expecting_success(
        shop.admin, "PATCH", "/nodes/node-2/labels", {"labels": {"hivemind.trusts": "blog+shop"}}
    )
    assert nodes() == {"node-2"}
    await send_expecting_success(shop.sue, "POST", "/jobs", {**APP, "command": ["id"]})


async def test_volumes_of_replicas_count_for_the_quota(shop: Shop) -> None:
    tenant = {"name": "t", "namespaces": ["shop"], "resource_quotas": {"storage_limit": "2G"}}
    await send_expecting_success(shop.admin, "POST", "/tenants", tenant)
    app = {**APP, "volumes": [{"name": "data", "mount_path": "/data", "per_replica": True}]}
    await shop.refuses("storage", "POST", "/deploy", {**app, "replicas": 5}, 409)
    await send_expecting_success(shop.sue, "POST", "/deploy", {**app, "replicas": 2})
    await shop.refuses("storage", "POST", "/scale", {"name": "web", "replicas": 3}, 409)
    await send_expecting_success(shop.sue, "POST", "/scale", {"name": "web", "replicas": 1})


async def test_a_member_cannot_exec_into_a_privileged_container(shop: Shop) -> None:
    (task,) = await shop.world.deploy("shop/web", replicas=1, privileged=True)
    token = shop.sue.headers["Authorization"].removeprefix("Bearer ")
    for action in ("exec?command=sh", "port-forward?port=22"):
        with pytest.RaisesGroup(
            pytest.RaisesExc(WebsocketResponseError, match="403"), allow_unwrapped=True, flatten_subgroups=True
        ):
            async with shop.world.app.test_client().websocket(
                f"/api/containers/{task}/{action}&token={token}"
            ) as socket:
                await socket.receive()


async def test_a_pipeline_does_not_deploy_an_app_that_has_since_gained_node_access(shop: Shop) -> None:
    pipeline = {"name": "web", "repository_url": "https://git.test/a/b", "deployment_config": {}}
    await send_expecting_success(shop.sue, "POST", "/cicd/pipelines", pipeline)
    await send_expecting_success(shop.admin, "POST", "/deploy", {**APP, "privileged": True})
    await send_expecting_success(shop.sue, "POST", "/cicd/pipelines/web/trigger")
    (run,) = shop.world.fsm.state.pipeline_runs
    await shop.world.propose(commands.AssignPipelineRun(run_id=run, node_id="node-1"))
    image = BuiltImage(name="web:main", digest="sha256:" + "a" * 64, architectures=[])
    deploy = commands.DeployPipelineRun(run_id=run, attempt=1, image=image)
    assert "privileged" in (await shop.world.propose(deploy)).message
    await send_expecting_success(shop.admin, "PUT", "/cicd/pipelines/web", pipeline)
    assert "--node-power" in (await shop.world.propose(deploy)).message
    await send_expecting_success(shop.admin, "PUT", "/cicd/pipelines/web/owner", {"node_power": True})
    assert "has ended" in (await shop.world.propose(deploy)).message
    run = (await shop.sue.send("POST", "/cicd/pipelines/web/trigger"))[1]["run_id"]
    await shop.world.propose(commands.AssignPipelineRun(run_id=run, node_id="node-1"))
    assert await shop.world.propose(commands.DeployPipelineRun(run_id=run, attempt=1, image=image)) == Done()
