"""An in-process cluster with an object of every kind, so that no list is empty. Most objects are called `demo`."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cache
from ipaddress import ip_network
from tempfile import TemporaryDirectory
from typing import Any, ClassVar
from unittest.mock import patch

import msgspec
from msgspec.structs import replace

from api.app import create_app
from api.formats.helm.charts.service import HelmChartService
from api.interfaces import upgrade
from api.openapi.examples import make_example
from api.restores.contents import collect_namespace_contents
from consensus import commands
from consensus.model.alert import Alert, Severity
from consensus.model.cloud_machine import MachinePhase
from consensus.model.cluster_image import ImageVersion
from consensus.model.database import DataFacts
from consensus.model.image_scan import PackageVulnerability
from consensus.model.stack_backup_contents import encode_contents
from consensus.model.volume_copies import FoundCopy, copy_id
from consensus.queries.namespace_ownership import get_ownership_id
from consensus.replica.proposer import RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from runtime.backups.capture.rpcs import PROBE
from runtime.backups.repository_opener import RepositoryOpener
from runtime.databases.peer_calls import TimeRange
from runtime.engine.image_build import BuildEvent
from runtime.pipelines.logs import READ_LOG, LogChunk
from runtime.proxy.access_log_types import HandledRequest
from runtime.ssrf_protection import UserUrlGuard
from runtime.volumes.archives import encryption
from runtime.volumes.gateway import LIST_KEPT, RECOVER_KEPT, KeptChanges
from runtime.volumes.results import UnreplicatedChange
from tests.api import git_stacks
from tests.api.conftest import NOW_S, Client, FakeCommand, FakeContainers, open_chunks
from tests.api.copied_volumes import CopyWorld, mount
from tests.api.crud_resources import CRUD_RESOURCES
from tests.hivemind.certificates.making import make_certificate
from tests.support.openid_provider import CLIENT_ID, CLIENT_SECRET
from tests.support.repositories import PASSPHRASE, back_up

PASSWORD = "orbit-Lantern-93-quiet"
BACKUP = "demo-20250615T150640Z-1.tar.zst"
URL = "https://service.test"
COMPOSE = {"services": {"front": {"image": "web:1"}}}
TEMPLATE = {"book.yaml": "services: {book: {image: 'book:1', environment: [SERVICE_URL_BOOK_80, 'B=${B:-b}']}}"}
MANIFESTS = [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "page"}, "data": {"a": "b"}}]
SOURCE = {"repository_url": git_stacks.URL, "stack_config": {"previews": {"domain": "pr.test", "isolated": False}}}
_BRANCH = {"ref": "main", "sha": "c" * 40, "label": "main", "repo": {"id": 1}}
PULL_REQUEST = {
    "number": 1,
    "state": "open",
    "title": "Add a cart",
    "updated_at": "2025-06-15T15:06:40Z",
    "head": _BRANCH | {"ref": "cart"},
    "base": _BRANCH,
}


@cache
def map_creations(name: str) -> dict[str, dict[str, Any]]:
    """Return the body that creates an object called `name`, by the path that it is posted to."""
    certificate = make_certificate("own", None, f"{name}.example", now_s=NOW_S, days=60)
    machine = {"provider": "demo", "instance_type": "t3.micro"}
    target = {"type": "s3", "bucket": "store", "access_key_id": "id", "secret_access_key": "key"}
    login = {"client_id": CLIENT_ID, "secret": "demo", "dashboard_url": "https://hive.test"}
    named: dict[str, dict[str, Any]] = {
        "/security/secrets/create": {"value": CLIENT_SECRET},
        "/config-files": {"content": "text"},
        "/certificates": {"certificate": certificate.pem, "key": certificate.key_pem()},
        "/helm/repositories": {"url": URL},
        "/helm/releases": {
            "name": f"{name}-release",
            "chart": "demo/nginx",
            "namespace": "default" if name == "demo" else name,
        },
        "/alert-receivers": {"webhook": {"url": URL}},
        "/silences": {"subject": "other", "until": "2099-01-01T00:00:00Z"},
        "/cicd/pipelines": {"repository_url": git_stacks.URL},
        "/jobs": {"name": f"{name}-job", "image": "job:1", "schedule": "0 3 * * *"},
        "/services": {"name": f"{name}-service", "ports": [{"port": 80}], "endpoints": [{"ip_address": "10.1.0.1"}]},
        "/security/network-policies": {"selector": {"labels": {"app": "other"}}},
        "/security/policies": {"id": name, "namespaces": ["other"]},
        "/backup-schedules": {"volume": "demo", "schedule": "@daily", "target": target},
        "/tenants": {"id": name, "namespaces": [f"tenant-{name}"]},
        "/cloud/providers": {"provider_type": "hetzner", "region": "fsn1", "secret": "demo"},
        "/cloud/instances": machine | {"join": False},
        "/cloud/pools": machine | {"max": 1},
        "/priority-classes": {"value": 5},
        "/groups": {"roles": ["viewer"], "members": ["admin"]},
        "/roles": {"permissions": [{"verb": "read", "resource": "apps"}]},
        "/login-providers": login | {"issuer": f"{URL}/{name}", "mappings": [{"provider_group": "ops"}]},
    }
    bodies = {path: {"name": name, **body} for path, body in named.items()}
    for each in CRUD_RESOURCES:
        bodies.setdefault(each.path, make_example(each.row) | {each.key: name})
    return bodies | {"/users": {"username": name, "password": PASSWORD, "role": "viewer"}}


class _Containers(FakeContainers):
    """Adds files, and a page of metrics on every port."""

    def read_files(self, task: Any, path: str, *, container: str) -> Any:
        return open_chunks(b"archive")

    async def write_files(self, task: Any, path: str, archive: AsyncIterator[bytes], *, container: str) -> None:
        assert b"".join([piece async for piece in archive])

    @asynccontextmanager
    async def connect(self, task: Any, port: int) -> AsyncIterator[Any]:
        echo = FakeCommand([], False)
        await echo.send(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nup 1\n")
        yield echo


class _Builder:
    @asynccontextmanager
    async def build(self, request: Any, context: AsyncIterator[bytes]) -> AsyncIterator[Any]:
        assert b"".join([piece async for piece in context])
        async with open_chunks(BuildEvent(log="Step 1"), BuildEvent(digest="sha256:1")) as events:
            yield events


class _Leader:
    """Also reports each new cloud machine as created, because the request that orders one waits for that."""

    def __init__(self, proposer: RaftlessTestProposer, fsm: StateMachine) -> None:
        self._proposer, self._fsm = proposer, fsm

    async def propose(self, command: Any, **options: Any) -> Any:
        result = await self._proposer.propose(command, **options)
        for row in self._fsm.state.cloud_machines.values():
            if row.phase is MachinePhase.PENDING:
                report = {"operation": row.operation, "phase": MachinePhase.CREATED, "instance_id": f"i-{row.name}"}
                await self._proposer.propose(commands.ReportCloudMachine(name=row.name, **report))
        return result


class PopulatedWorld(CopyWorld):
    """The API and the state machine are real; the engines and the other nodes are fakes.

    Attributes:
        values: the ids that the cluster has chosen, and the fields of the responses to `send`.
        cleanup: stops the servers that the preparation of a request has started.
    """

    _saved: ClassVar[tuple[Any, dict[str, Any]] | None] = None

    def __init__(self, session: str = "local") -> None:
        super().__init__(session=session)
        self.values: dict[str, Any] = {}
        self.cleanup = AsyncExitStack()
        self.containers = _Containers()
        urls, leader = UserUrlGuard([ip_network("127.0.0.1/32")]), _Leader(self.proposer, self.fsm)
        self.deps = replace(self.deps, containers=self.containers, builder=_Builder(), urls=urls, proposer=leader)
        self.app = create_app(self.deps)
        self.app.dispatcher.services.shared[HelmChartService] = self.charts
        self.volumes.held = {("node-1", name): b"data" for name in ("demo", "data", "before", "kept")}
        self.volumes.backups["demo"] = {BACKUP: b"data"}
        self.databases.ranges = [TimeRange(schedule="wal", first_s=1, last_s=int(NOW_S), is_present=True)]
        self.requests.handled["node-1"] = [_make_example(HandledRequest)]
        self.scans.found["scanned:1"] = [_make_example(PackageVulnerability)]
        self._respond(LIST_KEPT, KeptChanges([UnreplicatedChange(b"late", "missing", 4, NOW_S)], 1))
        self._respond(RECOVER_KEPT, 1)
        self._respond(READ_LOG, LogChunk(["build: done"], 12))
        self.report_upgrade(upgrade.UpgradeStatus.COMPLETED)

    @classmethod
    async def create(cls) -> PopulatedWorld:
        """Return a new world. The objects are created once for each process, and then restored from a snapshot."""
        if cls._saved is None:
            first = cls("first")
            await first._populate()
            cls._saved = first.fsm.freeze()(), first.values
        world = cls()
        world.fsm.restore(cls._saved[0])
        world.values |= cls._saved[1]
        return world

    async def send(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Send a request that must succeed as the admin, and return its data."""
        client = Client(self, {"Authorization": f"Bearer {self.values['admin_token']}"} | headers)
        status, data = await client.send(method, path, body)
        assert status < 300, (method, path, data)
        self.values |= data
        return data

    async def add_backups(self) -> None:
        """Add a policy with the repository `$repository`, which has the recovery point `$point` of the stack shop."""
        self.cleanup.enter_context(patch.object(encryption, "MEMORY_BYTES", 1 << 16))
        self.values["repository"] = path = self.cleanup.enter_context(TemporaryDirectory())
        self._respond(PROBE, None)
        await self.send(
            "PUT", "/backups/policy", {"target": {"type": "directory", "path": path}, "passphrase": PASSPHRASE}
        )
        repository = RepositoryOpener(lambda: self.fsm.state, self.deps.unseal, self.deps.urls).open()
        saved = collect_namespace_contents(self.deps, self.fsm.state, "shop")
        owner = {"tenant": saved.tenant, "ownership": get_ownership_id(self.fsm.state, "shop")}
        point = await back_up(repository, "shop", {}, at_s=NOW_S, contents=encode_contents(saved), **owner)
        self.values["point"] = point.id

    def report_upgrade(self, status: upgrade.UpgradeStatus) -> None:
        last = replace(_make_example(upgrade.Upgrade), status=status, source="node-1")
        self._respond(upgrade.START_UPGRADE, last)
        self._respond(upgrade.CANCEL_UPGRADE, last)
        self._respond(upgrade.READ_UPGRADE, upgrade.LastUpgrade(last))

    def _respond(self, service: Any, response: Any) -> None:
        async def handle(node_id: str, request: Any) -> Any:
            return response

        self.nodes.handlers[service] = handle

    async def _populate(self) -> None:
        await self.start()
        self.values["admin_token"] = (await self.login())["Authorization"].removeprefix("Bearer ")
        await self.fill("demo")
        for path, body in map_creations("demo").items():
            await self.send("POST", path, body)
        await self._add_workloads()
        await self._add_stacks()
        await self._add_data()
        # FakeCloud finds its machine at a provider of this name.
        await self.send("POST", "/cloud/providers", map_creations("aws")["/cloud/providers"])
        await self.send("POST", "/addresses", {"address": "10.0.0.50"})
        await self.send("POST", "/tenants/demo/members", {"username": "demo"})
        for export in ("logging", "tracing"):
            await self.send("POST", f"/observability/{export}/configure", {"endpoint": URL})
        self.values["api_key"] = (await self.send("POST", "/auth/api-keys", {"name": "demo"}))["id"]
        self.values["join_token"] = (await self.send("POST", "/cluster/join-tokens", {}))["id"]
        alert = Alert(id="demo", severity=Severity.WARNING, resource="app/web", message="slow", created_at_s=NOW_S)
        await self.do(commands.RaiseAlert(alert))
        image = ImageVersion(digest="sha256:1", size_bytes=1, blobs=[], holders=["node-1"])
        await self.do(commands.PushImage(namespace="default", image="demo:1", version=image))

    async def _add_workloads(self) -> None:
        self.values["container"], _ = await self.deploy(
            "web",
            ports=[{"container_port": 80}],
            routes=[{"domain": "web.test"}],
            labels={"prometheus.io/scrape": "true"},
            image_updates={"mode": "notify"},
        )
        change = {"app_name": "web", "image": "web:2", "strategy": {"type": "canary", "promotion": "manual"}}
        self.values["deployment"] = (await self.send("POST", "/deployments", change))["id"]
        self.values["job_run"] = (await self.send("POST", "/jobs/demo-job/trigger"))["run_id"]
        self.values["pipeline_run"] = (await self.send("POST", "/cicd/pipelines/demo/trigger"))["run_id"]
        await self.do(commands.AssignPipelineRun(self.values["pipeline_run"], "node-1"))

    async def _add_stacks(self) -> None:
        await self.send("PUT", "/catalog/sources/demo", {"template_files": TEMPLATE})
        await self.send("POST", "/catalog/install", {"template": "book", "name": "demo", "domain": "book.test"})
        await self.send("PUT", "/stacks/shop/source", SOURCE)
        await git_stacks.execute(self, "a", services=COMPOSE["services"])
        await git_stacks.push(self, "b", services=COMPOSE["services"])
        hook = await self.send("POST", "/cicd/pipelines/shop/webhook")
        self.values |= {"hook": hook["path"].rpartition("/")[2], "hook_secret": hook["secret"]}
        path, signature = f"/cicd/webhooks/{self.values['hook']}", {"X-Gitlab-Token": hook["secret"]}
        await self.send("POST", path, {"pull_request": PULL_REQUEST}, **signature)
        await self.run([task.id for task in self.fsm.state.tasks.values() if not task.node_id])

    async def _add_data(self) -> None:
        await self.send("POST", "/volumes/demo/snapshots", {"name": "before"})
        await self.send("POST", "/backup-schedules/demo/run")
        await self.do(commands.EndBackup("demo", 1, stored=BACKUP, size_bytes=4))
        found = FoundCopy(volume="gone", namespace="default", engine_name="kept", reason="unknown")
        await self.do(commands.ReportCopies("node-1", found=(found,)))
        self.values["copy"] = copy_id("kept")
        await self.copy("data")
        await self.deploy("db", replicas=1, image="postgres:15", database="postgres", volumes=mount("data"))
        line = self.fsm.state.live_copies["data@node-1"].line
        facts = DataFacts(volume="data", major=15, line=line, superuser="pg")
        await self.do(commands.ReportDatabase("db", "node-1", facts))
        await self.send("POST", "/backup-schedules", map_creations("wal")["/backup-schedules"] | {"volume": "data"})


def _make_example(kind: Any) -> Any:
    return msgspec.convert(make_example(kind), kind)
