"""A successful request for every route, each in a `PopulatedWorld` of its own.

By default, a path names the objects of `_OBJECTS` or else `demo`, and the body is the example of the OpenAPI document.
A noun in `map_creations` is created, replaced and deleted with that body. Any other route needs an entry in `_CASES`.
A string such as ``$id`` stands for that entry of `PopulatedWorld.values`.
"""

import base64
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote, urlencode

import pytest
import trio
from msgspec.structs import force_setattr

from api.interfaces.upgrade import UpgradeStatus
from api.openapi.examples import make_example
from api.resources.route import Route
from consensus import commands
from consensus.model.deployment import DeploymentAction
from consensus.model.mount_source import MountSource, Place, SourceOrigin
from consensus.model.volume_copies import Comparison, make_unique_engine_name
from runtime.ssrf_protection import UserUrlGuard
from runtime.volumes.mounting.host_paths import FIND_PATHS
from tests.api.conftest import NOW_S
from tests.api.populated_world import (
    BACKUP,
    COMPOSE,
    MANIFESTS,
    PASSWORD,
    PULL_REQUEST,
    SOURCE,
    TEMPLATE,
    URL,
    PopulatedWorld,
    map_creations,
)
from tests.api.test_routes_route_logins import make_app, make_ticket
from tests.support.authenticator_app import compute_code
from tests.support.git_server import GitServer
from tests.support.openid_provider import run_provider
from tests.support.repositories import PASSPHRASE

Step = tuple[Any, ...] | Callable[[PopulatedWorld], Awaitable[None]]
"""The method, path and body of a request, or a function."""


@dataclass(frozen=True)
class Case:
    """`name` replaces the first variable of the path. `before` prepares the world."""

    body: Any = None
    name: str = ""
    query: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    before: Sequence[Step] = ()


@dataclass(frozen=True)
class ValidRequest:
    """`variables` are those of the path, in its order. `body` is a JSON value, the bytes of an upload, or None."""

    world: PopulatedWorld
    route: Route[Any]
    variables: list[str]
    query: dict[str, Any]
    headers: dict[str, str]
    body: Any

    @property
    def token(self) -> str:
        return str(self.world.values["admin_token"])

    @property
    def path(self) -> str:
        """The path below ``/api``, without the query."""
        variables = iter(self.variables)
        return re.sub(r"\{\w+\}", lambda _: quote(next(variables), safe=""), self.route.path)

    async def send(self, **headers: str) -> Any:
        """Send it without a server, and return the response of Quart's test client."""
        content = {} if self.body is None else {"data" if self.route.upload else "json": self.body}
        return await self.world.app.test_client().open(
            f"/api{self.path}?{urlencode(self.query)}",
            method=self.route.method,
            headers={"Authorization": f"Bearer {self.token}"} | self.headers | headers,
            **content,
        )


@asynccontextmanager
async def prepare_request(route: Route[Any]) -> AsyncIterator[ValidRequest]:
    world = await PopulatedWorld.create()
    case = _CASES.get(route.name) or _make_default(route)

    def fill(value: Any) -> Any:
        if isinstance(value, Mapping):
            return {key: fill(each) for key, each in value.items()}
        return re.sub(r"\$(\w+)", lambda match: world.values[match[1]], value) if isinstance(value, str) else value

    async with world.cleanup:
        for step in case.before:
            await (step(world) if callable(step) else world.send(*map(fill, step)))
        collections = re.findall(r"([\w-]+)/\{", route.path.replace("{id}/runs", "{id}/pipeline-runs"))
        names = [_OBJECTS.get(each, "demo") for each in collections]
        variables = [fill(each) for each in ([case.name, *names[1:]] if case.name else names)]
        body = b"archive" if route.upload else fill(case.body)
        yield ValidRequest(world, route, variables, fill(case.query), fill(case.headers), body)


def _make_default(route: Route[Any]) -> Case:
    new, collection = map_creations("new"), re.sub(r"/\{\w+\}$", "", route.path)
    if route.method == "POST" and route.path in new:
        return Case(new[route.path])
    if route.method == "PUT" and collection in new:
        body = map_creations("demo")[collection]
        return Case({key: value for key, value in body.items() if key in route.body.__struct_encode_fields__})
    if route.method == "DELETE" and collection in new:
        return Case(name=new[collection].get("name", "new"), before=[("POST", collection, new[collection])])
    if route.path.endswith("/owner"):
        return Case({"owner": "admin"})
    return Case(route.body and make_example(route.body))


async def _complete_update(world: PopulatedWorld) -> None:
    update = (await world.send("PUT", "/apps/web", {"name": "web", "image": "web:3"}))["deployment_id"]
    for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
        await world.propose(commands.AdvanceDeployment(update, world.fsm.state.deployments[update].version, move))


async def _add_helm_test(world: PopulatedWorld) -> None:
    """The test runs in the background, until the world ends."""
    nursery = await world.cleanup.enter_async_context(trio.open_nursery())
    world.cleanup.callback(nursery.cancel_scope.cancel)
    nursery.start_soon(world.app.background.run)
    values = {"hooks": {"check": {"": "test"}}}
    await world.send("PUT", "/helm/releases/demo-release", {"chart": "demo/nginx", "values": values})


async def _replace_data(world: PopulatedWorld) -> None:
    world.volumes.engine_name = make_unique_engine_name("c1", "node-1", "demo", "restored")
    await world.send("POST", "/volumes/demo/rollback", {"snapshot": "before"})


async def _lose_data(world: PopulatedWorld) -> None:
    await world.do(commands.ReportCopies("node-1", absent=(world.choose_copy_name("demo"),)))


async def _write_to_host_path(world: PopulatedWorld) -> None:
    binds = [{"host_path": "/srv/media", "mount_path": "/media"}]
    await world.send("POST", "/deploy", {"name": "media", "image": "media:1", "replicas": 0, "binds": binds})

    async def find_paths(_node_id: str, paths: list[str]) -> list[str]:
        return paths

    world.deps.nodes.handlers[FIND_PATHS] = find_paths


async def _lose_writer(world: PopulatedWorld) -> None:
    world.set_round("data", "node-2", 1.0)
    await world.lose("node-1")


async def _begin_upgrade(world: PopulatedWorld) -> None:
    world.report_upgrade(UpgradeStatus.RUNNING)


async def _begin_totp(world: PopulatedWorld, user: str = "admin") -> None:
    enrolment = await world.send("POST", "/auth/totp", {"password": f"{user}-password"}, **await world.login(user))
    world.values["code"] = compute_code(enrolment["otpauth_url"], NOW_S)


async def _enable_totp(world: PopulatedWorld, user: str = "admin") -> None:
    await _begin_totp(world, user)
    headers = {} if user == "admin" else await world.login(user)
    confirmed = await world.send("POST", "/auth/totp/confirm", {"code": world.values["code"]}, **headers)
    world.values["code"] = confirmed["recovery_codes"][0]


async def _log_in_at_provider(world: PopulatedWorld) -> None:
    provider = world.cleanup.enter_context(run_provider(world.clock))
    await world.send("POST", "/login-providers", map_creations("new")["/login-providers"] | {"issuer": provider.url})
    flow = await world.send("POST", "/auth/sso/start", {"provider": "new"})
    world.values |= provider.authorise(flow["authorization_url"])


async def _serve_repository(world: PopulatedWorld) -> None:
    git = world.cleanup.enter_context(GitServer(Path(world.cleanup.enter_context(TemporaryDirectory()))))
    git.push("One", {"index.html": ""})
    world.cleanup.enter_context(pytest.MonkeyPatch.context()).setenv("GIT_SSL_CAINFO", str(git.certificate))
    force_setattr(world.deps, "urls", UserUrlGuard([ip_network("127.0.0.0/8")]))
    world.values["git"] = git.url
    await trio.lowlevel.checkpoint()


async def _visit_protected_route(world: PopulatedWorld) -> None:
    await world.send("PUT", "/config/domains.api", {"value": "hive.test"})
    await world.send("POST", "/deploy", make_app(login={"groups": ["demo"]}))
    world.values |= make_ticket(world)


def _propose(command: Any) -> Step:
    return lambda world: world.do(command)


_OBJECTS = {
    "addresses": "10.0.0.50",
    "api-keys": "$api_key",
    "apps": "web",
    "backups": BACKUP,
    "config": "images.prune",
    "container": "$container",
    "containers": "$container",
    "databases": "db",
    "deployments": "$deployment",
    "domains": "web.test",
    "jobs": "demo-job",
    "join-tokens": "$join_token",
    "kept-copies": "$copy",
    "keys": "$fingerprint",
    "namespaces": "more",
    "node": "node-1",
    "nodes": "node-1",
    "pipeline-runs": "$pipeline_run",
    "deploys": "1",
    "history": "1",
    "restores": "1",
    "points": "$point",
    "previews": "1",
    "releases": "demo-release",
    "runs": "$job_run",
    "services": "demo-service",
    "stacks": "shop",
    "templates": "book",
    "webhooks": "$hook",
}
"""The value of a variable, by the segment of the path before it."""

_EXECUTE = ("POST", "/deployments/$deployment/execute")
_NEW_KEY = ("POST", "/cluster/keys")
_NEW_VOLUME = ("POST", "/volumes/create", {"name": "new"})
_REBOOT = {"nodes": ["node-3"], "accept_gap": True}
_POSTGRES = {"image": "postgres:17"}
_ADD_REDIS = ("PATCH", "/stacks/cache/settings", {"services": {"redis": {"database": {"engine": "redis"}}}})
_ADDED_DATABASE = Case(name="redis", before=[_ADD_REDIS])
_TOTP = Case({"password": "admin-password", "code": "$code"}, before=[_enable_totp])
_BACKUPS = [PopulatedWorld.add_backups]
_UNGUARDED = ("PATCH", "/nodes/node-1/labels", {"labels": {"hivemind.unguarded": "*"}})
_RESTORING = [*_BACKUPS, ("POST", "/stacks/shop/restores", {})]


async def _leave_file_behind(world: PopulatedWorld) -> None:
    await world.copy("uploads")
    (world.values["copy"],) = await world.fail_over_and_return("uploads")
    await world.do(commands.ReportComparisons("node-1", {world.values["copy"]: Comparison(missing=1)}))


async def _deploy_volume_from_node(world: PopulatedWorld) -> None:
    node, place = world.fsm.state.nodes["node-1"], Place(path="/srv/shared")
    await world.do(commands.ReportFacts(node.id, node.boot_id, node.facts, machine="one"))
    await world.send("POST", "/volumes/create", {"name": "new"})
    source = MountSource(path="../shared", origins=(SourceOrigin(machine="one", place=place, project=place),))
    await world.do(commands.RecordSources("default", {"new": (source,)}))


_FILE = Case(query={"path": "/data"})
_CASES = {
    "POST /deploy": Case({"name": "new", "image": "web:1", "replicas": 2}),
    "PUT /apps/{app_name}": Case({"name": "web", "image": "web:3"}),
    "POST /scale": Case({"name": "web", "replicas": 3}),
    "POST /restart": Case({"name": "web"}),
    "POST /apps/{app_name}/start": Case(before=[("POST", "/apps/web/stop")]),
    "POST /apps/{app_name}/rollback": Case({}, before=[_complete_update]),
    "POST /deployments": Case({"app_name": "web", "image": "web:3"}),
    "POST /deployments/{id}/rollback": Case(before=[_EXECUTE]),
    "POST /deployments/{id}/promote": Case({}, before=[_EXECUTE]),
    "POST /deployments/{id}/dismiss": Case(before=[("POST", "/deployments/$deployment/rollback")]),
    "PUT /stacks/{stack_name}": Case({"compose": COMPOSE}, "new"),
    "GET /stacks/{stack_name}/file": Case(name="demo"),
    "POST /stacks/{stack_name}/start": Case(before=[("POST", "/stacks/shop/stop")]),
    "GET /stacks/{stack_name}/availability": Case(name="new"),
    "POST /stacks/{stack_name}/inspect": Case({"repository_url": "$git"}, "new", before=[_serve_repository]),
    "POST /variables/parse": Case({"text": "A=1"}),
    "POST /stacks/{stack_name}/compose": Case({"file": "services: {front: {image: 'web:1'}}"}, "new"),
    "POST /stacks/{stack_name}/mounts": Case({"mounts": [{"service": "a", "target": "/d", "source": "./data"}]}, "new"),
    "POST /stacks/{stack_name}/sources": Case({"source": "./data", "volume": "data", "create": True}, "new"),
    "POST /volumes/{volume_name}/separations": Case({"source": "./data"}),
    "POST /stacks/{stack_name}/prepare-run": Case({"compose": COMPOSE, "service": "front"}, "new"),
    "POST /stacks/{stack_name}/revert": Case(
        {"checkpoint": "$checkpoint"},
        before=[("PUT", "/stacks/shop", {"compose": {"services": {"front": {"image": "web:2"}}}})],
    ),
    "PATCH /stacks/{stack_name}/settings": Case({"services": {"front": {"variables": {"MODE": "fast"}}}}),
    "POST /stacks/{stack_name}/deploys/{number}/redeploy": Case({"timeout": 60}),
    "POST /stacks/{stack_name}/undo": Case({"deploy": 1}),
    "POST /stacks/{stack_name}/deploys/{number}/cancel": Case(name="demo"),
    "PUT /stacks/{stack_name}/source": Case(SOURCE, "new"),
    "POST /stacks/{stack_name}/rollback": Case({}),
    "POST /manifests": Case({"objects": MANIFESTS}),
    "POST /manifests/delete": Case({"objects": MANIFESTS}, before=[("POST", "/manifests", {"objects": MANIFESTS})]),
    "PUT /backups/policy": Case(
        {"target": {"type": "directory", "path": "$repository"}, "passphrase": PASSPHRASE}, before=_BACKUPS
    ),
    "GET /backups/policy": Case(before=_BACKUPS),
    "PATCH /backups/policy": Case({"schedule": "@hourly"}, before=_BACKUPS),
    "DELETE /backups/policy": Case(before=_BACKUPS),
    "POST /backups/passphrase": Case({"passphrase": "battery staple"}, before=_BACKUPS),
    "PUT /backups/stacks/{stack_name}": Case({"schedule": "@hourly"}),
    "POST /backups/run": Case({"stacks": ["shop"]}, before=_BACKUPS),
    "GET /backups/points": Case(before=_BACKUPS),
    "POST /stacks/{stack_name}/restores": Case({"point": "$point"}, before=_BACKUPS),
    "POST /stacks/{stack_name}/rollback-data": Case({"point": "$point"}, before=_BACKUPS),
    "POST /stacks/{stack_name}/clone": Case({"target": "new", "point": "$point"}, before=[*_BACKUPS, _UNGUARDED]),
    "POST /backups/verify": Case({"stacks": ["shop"], "point": "$point"}, before=_BACKUPS),
    "POST /stacks/{stack_name}/recover": Case({"confirm": True}),
    "POST /stacks/{stack_name}/restores/undo": Case({"dry_run": False}, before=_RESTORING),
    "GET /stacks/{stack_name}/restores": Case(before=_RESTORING),
    "GET /stacks/{stack_name}/restores/{number}": Case(before=_RESTORING),
    "DELETE /backups/stacks/{stack_name}/points/{point_id}": Case(before=_BACKUPS),
    "POST /backups/stacks/{stack_name}/points/{point_id}/pin": Case(before=_BACKUPS),
    "POST /backups/stacks/{stack_name}/points/{point_id}/unpin": Case(before=_BACKUPS),
    "POST /helm/charts/fetch": Case({"chart": "demo/nginx"}),
    "POST /helm/templates": Case({"chart": "demo/nginx", "name": "new"}),
    "POST /helm/releases/{release_name}/rollback": Case({"revision": 1}),
    "POST /helm/releases/{release_name}/test": Case({"detach": True}, before=[_add_helm_test]),
    "DELETE /helm/releases/{release_name}": Case(),
    "POST /catalog/upgrade": Case({"name": "demo"}),
    "POST /catalog/install": Case({"template": "book", "name": "new", "domain": "new.test"}),
    "PUT /catalog/sources/{source_name}": Case({"template_files": TEMPLATE}, "new"),
    "POST /cicd/pipelines/{id}/trigger": Case({}),
    "POST /cicd/pipelines/{id}/runs/{run_id}/rerun": Case(
        before=[("POST", "/cicd/pipelines/demo/runs/$pipeline_run/cancel")]
    ),
    "POST /cicd/webhooks/{hook_id}": Case(
        {"pull_request": PULL_REQUEST | {"number": 2}}, headers={"X-Gitlab-Token": "$hook_secret"}
    ),
    "DELETE /jobs/{name}/runs/{run_id}": Case(before=[("POST", "/jobs/demo-job/runs/$job_run/stop")]),
    "GET /containers/{container_id}/files": _FILE,
    "PUT /containers/{container_id}/files": _FILE,
    "POST /security/scan": Case({"image": "scanned:1"}),
    "POST /volumes/create": Case({"name": "new"}),
    "POST /volumes/delete": Case({"name": "new"}, before=[_NEW_VOLUME]),
    "DELETE /volumes/{volume_name}": Case(name="new", before=[_NEW_VOLUME]),
    "PATCH /volumes/{volume_name}": Case({"max_loss": "30s"}, "data"),
    "POST /volumes/{volume_name}/promote": Case({"node": "node-2"}, "data", before=[_lose_writer]),
    "POST /volumes/{volume_name}/restore": Case({"schedule": "demo"}),
    "POST /volumes/{volume_name}/reset": Case(before=[_lose_data]),
    "POST /volumes/{volume_name}/clone": Case({"name": "new"}),
    "POST /volumes/{volume_name}/snapshots": Case({"name": "new"}),
    "POST /volumes/{volume_name}/rollback": Case({"snapshot": "before"}),
    "POST /volumes/{volume_name}/move": Case({"node": "node-2"}),
    "POST /host-paths/move": Case({"path": "/srv/media", "node": "node-2"}, before=[_write_to_host_path]),
    "DELETE /volumes/{volume_name}/move": Case(
        name="data", before=[_propose(commands.BeginHandover("data", "node-2", "move"))]
    ),
    "POST /volumes/{volume_name}/share": Case({}, "new", before=[_deploy_volume_from_node]),
    "POST /volumes/{volume_name}/undo": Case({}, before=[_replace_data]),
    "GET /volumes/{volume_name}/file": _FILE,
    "PUT /volumes/{volume_name}/file": _FILE,
    "GET /kept-copies/{copy_id}/files": Case(before=[_leave_file_behind]),
    "GET /kept-copies/{copy_id}/files/archive": Case(before=[_leave_file_behind]),
    "POST /kept-copies/{copy_id}/recover": Case({"paths": ["/late"]}, before=[_leave_file_behind]),
    "POST /kept-copies/{copy_id}/restore": Case({"volume": "new"}),
    "POST /databases/{app_name}/restore": Case({"to": "2025-06-15T15:00:00Z", "new_name": "new"}),
    "GET /databases/{app_name}/login": _ADDED_DATABASE,
    "GET /databases/{app_name}/url": _ADDED_DATABASE,
    "POST /databases/{app_name}/upgrade": Case(_POSTGRES),
    "DELETE /databases/{app_name}/upgrade": Case(before=[("POST", "/databases/db/upgrade", _POSTGRES)]),
    "POST /security/secrets/keygen": Case({"name": "new"}),
    "PUT /security/secrets/{secret_name}": Case({"value": "changed"}),
    "DELETE /security/secrets/{secret_name}": Case(
        name="new", before=[("POST", "/security/secrets/create", {"name": "new", "value": "text"})]
    ),
    "POST /certificates/{certificate_name}/renew": Case(
        name="web.test", before=[_propose(commands.RequestCertificate("web.test", "default", "acme"))]
    ),
    "PATCH /domains/{domain}": Case({"maintenance": True}),
    "POST /addresses": Case({"address": "10.0.0.51"}),
    "POST /tenants/{tenant_id}/namespaces": Case({"namespace": "more"}),
    "DELETE /tenants/{tenant_id}/namespaces/{namespace}": Case(
        before=[("POST", "/tenants/demo/namespaces", {"namespace": "more"})]
    ),
    "POST /tenants/{tenant_id}/namespaces/{namespace}/grants": Case(
        {"ownership": "legacy"}, before=[("POST", "/tenants/demo/namespaces", {"namespace": "more"})]
    ),
    "POST /tenants/{tenant_id}/members": Case({"username": "vera"}),
    "DELETE /nodes/{node_id}": Case(name="node-3", before=[lambda world: world.lose("node-3")]),
    "POST /nodes/{node_id}/lock-out": Case({"force": True}, "node-3"),
    "POST /nodes/{node_id}/leave": Case(name="node-3"),
    "PUT /nodes/{node_id}/labels": Case({"labels": {"zone": "a"}}),
    "PATCH /nodes/{node_id}/labels": Case({"labels": {"zone": "a"}}),
    "POST /images/pull": Case({"image": "web:1"}),
    "POST /images/check-login": Case({"host": "registry.test", "username": "ann", "password": "right"}),
    "POST /images/prune": Case({}),
    "POST /images/remove": Case({"image": "demo:1"}),
    "POST /images/build": Case(query={"image": "new:1"}),
    "POST /observability/metrics/configure": Case({"port": 9090}),
    "POST /observability/tracing/configure": Case({"endpoint": f"{URL}/new"}),
    "POST /observability/logging/configure": Case({"endpoint": f"{URL}/new"}),
    "POST /overlay/ranges": Case({"range": "172.20.0.0/16"}),
    "POST /cluster/transfer-leader": Case({"node": "node-2"}),
    "POST /cluster/upgrade": Case({}),
    "POST /cluster/upgrade/cancel": Case(before=[_begin_upgrade]),
    "POST /cluster/reboot": Case(_REBOOT),
    "GET /operations": Case(before=[("POST", "/cluster/reboot", _REBOOT)]),
    "GET /cluster/reboot": Case(before=[("POST", "/cluster/reboot", _REBOOT)]),
    "POST /cluster/reboot/cancel": Case(before=[("POST", "/cluster/reboot", _REBOOT)]),
    "PUT /config/{key}": Case({"value": "hive.test"}, "domains.api"),
    "POST /cluster/keys": Case({"key": base64.b64encode(bytes(range(32))).decode()}),
    "POST /cluster/keys/{fingerprint}/use": Case(before=[_NEW_KEY]),
    "DELETE /cluster/keys/{fingerprint}": Case(before=[_NEW_KEY]),
    "POST /auth/login": Case({"username": "admin", "password": "admin-password"}),
    "POST /auth/api-keys": Case({"name": "new"}),
    "POST /auth/route-logins": Case({"ticket": "$ticket"}, before=[_visit_protected_route]),
    "PUT /users/{user_id}/password": Case({"password": f"{PASSWORD}!"}),
    "PUT /users/{user_id}/role": Case({"role": "operator"}),
    "POST /auth/totp": Case({"password": "admin-password"}),
    "POST /auth/totp/confirm": Case({"code": "$code"}, before=[_begin_totp]),
    "POST /auth/totp/recovery-codes": _TOTP,
    "POST /auth/totp/disable": _TOTP,
    "DELETE /users/{user_id}/totp": Case(name="vera", before=[lambda world: _enable_totp(world, "vera")]),
    "POST /auth/sso/start": Case({"provider": "new"}, before=[_log_in_at_provider]),
    "POST /auth/sso/finish": Case(
        {"provider": "new", "flow": "$flow", "code": "$code", "state": "$state"},
        before=[_log_in_at_provider],
    ),
    "POST /batch": Case({"operations": [{"method": "POST", "path": "/restart", "body": {"name": "web"}}]}),
    "POST /graphql": Case({"query": "{ apps(limit: 5) { name } }"}),
}
