"""Fixtures for an API on one in-memory replica, without a cluster or a container engine."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest
import trio
from msgspec.structs import asdict, astuple, replace

from api import state_catch_up
from api.app import Api, create_app
from api.deps import DeployPlan, Deps, KeyUnknown, MemberKeyrings, MemberView, Settings
from api.formats.helm.charts.service import HelmChartService
from api.interfaces.applied_index import CONFIRM_APPLIED, confirm_applied
from api.interfaces.cloud_types import (
    CloudError,
    CloudNetwork,
    FoundInstances,
    Instance,
    InstanceType,
    OfferedTypes,
    ProviderProblem,
    SshKey,
)
from api.interfaces.exports import ExportName, ExportStatus
from api.interfaces.maintenance import LeadershipKept
from api.interfaces.reboots import CHECK_REBOOT, RebootBlockers
from api.interfaces.upgrade import READ_UPGRADE, START_UPGRADE, LastUpgrade
from consensus import commands
from consensus.log.errors import StorageFull, Unavailable
from consensus.log.feature_levels import LEVEL
from consensus.model.alert_receiver import AlertReceiver
from consensus.model.app_spec import AppSpec
from consensus.model.cloud_machine import MachineSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.model.cluster import Cluster
from consensus.model.floating_address import FloatingAddress
from consensus.model.image import ImageFound
from consensus.model.node import NodeFacts
from consensus.model.task import Health, Task, TaskState, TaskStatus
from consensus.model.user import Role, User
from consensus.replica.proposer import RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from hivemind.certificates.uploads import CertificateUploadHandler
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.secret_values import SecretValueCipher
from hivemind.node.git.repository_inspection import describe_checkout_deploy, list_branches
from hivemind.orchestrator.placing.dry_run import explain_stuck_apps_if_node_lost
from hivemind.orchestrator.stacks.restore_forecast import predict_restore_blocker_and_pulls
from runtime.addresses.rpcs import ADDRESS_PROBE, ADDRESS_STATUS
from runtime.adoption.inventory import FIND_PROJECT, FIND_VOLUMES
from runtime.backups.integrity_checks import CHECK_BACKUPS
from runtime.container_access import (
    ContainerGone,
    ContainerStats,
    EngineRefusal,
    HealthProbeRecord,
    HealthReport,
    LogLine,
    NodeUnreachable,
)
from runtime.container_gateway.local_handlers import FORMER, NODE_HISTORY
from runtime.data_mounts.written_files import FIND_WRITTEN_COPIES
from runtime.databases import peer_calls as databases
from runtime.engine.image_metadata import ImageFacts
from runtime.images import rpc_services as images
from runtime.images.results import LoginRefused, NodeImage, PulledImage, PullUnderWay, RemovedImage
from runtime.logs.removed_container import FormerContainer
from runtime.node.resource_sample import NodeResourceSample
from runtime.peers.rpc import Service
from runtime.pipelines.logs import READ_LOG
from runtime.pipelines.poller import POLL_ONCE
from runtime.proxy.access_log import READ_REQUESTS
from runtime.proxy.access_log_types import HandledRequest, RequestQuery
from runtime.registry.messages import error_response
from runtime.ssrf_protection import UserUrlGuard
from runtime.usage_history.sampler import READ_USAGE
from runtime.usage_history.usage import Usage, UsageQuery, UsageSeries
from runtime.volumes import gateway as volumes
from runtime.volumes.mirrors.services import MIRROR_STATUS
from runtime.volumes.mounting.host_paths import FIND_PATHS
from runtime.volumes.sharing.service import CHECK_FOLDER, FINISH_SHARE, MERGE_INTO_FOLDER
from tests.api.fake_addresses import FakeAddresses
from tests.api.fake_charts import FakeCharts
from tests.api.fake_databases import FakeDatabases
from tests.api.fake_scans import FakeScans
from tests.api.fake_volumes import FakeVolumes

NOW_S = 1_750_000_000.0
VITALS = NodeResourceSample(
    cpu_percent=25.0,
    load=0.5,
    memory_available_bytes=12 << 30,
    memory_total_bytes=16 << 30,
    disk_available_bytes=50 << 30,
    disk_total_bytes=100 << 30,
    container_count=3,
)


class Clock:
    def __init__(self) -> None:
        self.now_s = NOW_S

    def __call__(self) -> float:
        return self.now_s


class FakeCluster:
    node_id = "node-1"
    term = 3
    voters = ("node-1",)

    def __init__(self) -> None:
        self.leader_id: str | None = "node-1"
        self.unfit: str | None = None
        self.failing_parts: list[str] = []
        self.last_leader_contact_s: float | None = 0.012
        self.barriers = self.catch_ups = 0
        self.is_behind = False
        self._apply_missing: Callable[[], Awaitable[object]] | None = None

    def lag(self, apply_missing: Callable[[], Awaitable[object]], *, has_received: bool = False) -> None:
        """Make this node a follower that calls `apply_missing` when it first catches up."""
        self.leader_id, self.is_behind, self._apply_missing = "node-2", has_received, apply_missing

    async def wait_for_leader_change(self, leader_id: str | None) -> None:
        if self.leader_id == leader_id:
            await trio.sleep_forever()

    async def catch_up(self, *, confirmed: bool = False) -> None:
        self.catch_ups += 1
        if self.leader_id is None:
            raise Unavailable("no leader", retry_after_s=2.5)
        apply_missing, self._apply_missing, self.is_behind = self._apply_missing, None, False
        if apply_missing is not None:
            await apply_missing()

    def members(self) -> Mapping[str, MemberView]:
        return {"node-1": MemberView(state="alive", vitals=VITALS, rtt_s=0.001, last_seen_s=NOW_S)}

    def add_uncommitted_observations(self, state):
        return state

    def explain_quorum_loss(self) -> str:
        return ""

    async def read_barrier(self) -> None:
        self.barriers += 1
        if self.leader_id is None:
            raise Unavailable("no leader", retry_after_s=2.5)


class FakeLog(AsyncIterator[list[LogLine]]):
    """Yields `written` as one batch, then each line from `live` as it arrives."""

    def __init__(self, written: list[LogLine], live: trio.MemoryReceiveChannel[LogLine] | None) -> None:
        self._written = written
        self._live = live

    async def __anext__(self) -> list[LogLine]:
        if self._written:
            written, self._written = self._written, []
            return written
        if self._live is None:
            raise StopAsyncIteration
        try:
            return [await self._live.receive()]
        except trio.EndOfChannel:
            raise StopAsyncIteration from None


class FakeContainers:
    """Serves logs from `lines`; with follow, also each line that is sent to `live_send`."""

    def __init__(self) -> None:
        self.lines = [LogLine("stdout", NOW_S + i, b"line %d" % i) for i in range(5)]
        self.fault: Exception | None = None
        self.asked: dict[str, Any] = {}
        self.read: list[str] = []
        self.removed: dict[str, list[FormerContainer]] = {}
        self.opened = trio.Event()
        self.ended = trio.Event()
        self.live_send, self.live_receive = trio.open_memory_channel[LogLine](10)

    @asynccontextmanager
    async def logs(self, task: Task, **asked: Any) -> AsyncIterator[AsyncIterator[list[LogLine]]]:
        self.asked = asked
        self.read.append(task.name)
        if self.fault is not None:
            raise self.fault
        self.opened.set()
        try:
            yield FakeLog(list(self.lines), self.live_receive if asked["follow"] else None)
        finally:
            self.ended.set()

    async def find_layer_data(self, task: Task, **asked: Any) -> list[Any]:
        return []

    async def former(
        self, node_id: str, *, namespace: str = "", app: str = "", container_id: str = ""
    ) -> list[FormerContainer]:
        if self.fault is not None:
            raise self.fault
        return [
            former
            for former in self.removed.get(node_id, [])
            if former.task.id == container_id or (former.namespace, former.task.app) == (namespace, app)
        ]

    @asynccontextmanager
    async def exec(
        self, task: Task, command: Any, *, tty: bool, container: str = "", **settings: Any
    ) -> AsyncIterator[Any]:
        self.asked = {"container": container, **{name: value for name, value in settings.items() if value}}
        if self.fault is not None:
            raise self.fault
        self.command = FakeCommand(list(command), tty)
        yield self.command

    @asynccontextmanager
    async def connect(self, task: Task, port: int) -> AsyncIterator[Any]:
        if self.fault is not None:
            raise self.fault
        self.command = FakeCommand([str(port)], False)
        yield self.command

    async def stats(self, task: Task, *, container: str = "") -> ContainerStats:
        self.asked = {"container": container}
        if self.fault is not None:
            raise self.fault
        return ContainerStats(
            cpu_percent=12.5,
            memory_bytes=128_000_000,
            memory_limit_bytes=268_435_456,
            network_rx_bytes=1,
            network_tx_bytes=2,
            block_read_bytes=3,
            block_write_bytes=4,
            timestamp_s=NOW_S,
        )

    async def health(self, task: Task, *, container: str = "") -> HealthReport:
        if self.fault is not None:
            raise self.fault
        return HealthReport(
            health=Health.HEALTHY, last_check_s=NOW_S, history=[HealthProbeRecord(NOW_S, Health.HEALTHY)]
        )


class FakeRequests:
    """`handled`: the requests of each node. `asked`: the queries."""

    def __init__(self) -> None:
        self.handled: dict[str, list[HandledRequest]] = {}
        self.asked: list[RequestQuery] = []

    async def read(self, node_id: str, query: RequestQuery) -> list[HandledRequest]:
        self.asked.append(query)
        return self.handled.get(node_id, [])


class FakeUsage:
    """Every node has the same figures, unless `known` is False. `asked`: the queries."""

    def __init__(self) -> None:
        self.known = True
        self.asked: list[UsageQuery] = []

    async def read(self, node_id: str, query: UsageQuery) -> list[UsageSeries]:
        self.asked.append(query)
        if not self.known:
            return []
        none = [None, None]
        usage = Usage(cpu=[1.0, None], memory=[10.0, 20.0], received=[0.5, None], sent=[0.5, None], connections=none)
        if query.by == "node":
            return [UsageSeries(name=node_id, usage=usage)]
        names = ("web", "shop/db") if query.by == "app" else (f"web.1.{node_id}", f"db.1.{node_id}")
        return [
            UsageSeries(name=name, app=app, namespace=namespace, usage=usage)
            for name, app, namespace in zip(names, ("web", "shop/db"), ("default", "shop"), strict=True)
        ]


class FakeCommand:
    """Echoes stdin to stdout, writes "!" to stderr after each message, and ends when stdin ends."""

    def __init__(self, command: list[str], tty: bool) -> None:
        self.command, self.tty = command, tty
        self.sizes: list[tuple[int, int]] = []
        self.resized = trio.Event()
        self.fault: Exception | None = None
        self._send, self._receive = trio.open_memory_channel[tuple[str, bytes]](100)

    async def send(self, data: bytes) -> None:
        await self._send.send(("stdout", data))
        await self._send.send(("stderr", b"!"))

    async def send_eof(self) -> None:
        self._send.close()

    async def receive(self) -> tuple[str, bytes]:
        if self.fault is not None:
            raise self.fault
        try:
            return await self._receive.receive()
        except trio.EndOfChannel:
            return "stdout", b""

    async def resize(self, *, columns: int, rows: int) -> None:
        self.sizes.append((columns, rows))

    async def exit_code(self) -> int | None:
        return 3


class FakeNodes:
    """Passes the calls to all nodes to the fakes of `world`. A handler gets the node's id and the request."""

    node_id = "node-1"

    def __init__(self, world: World) -> None:
        self.handlers: dict[Service[Any, Any], Callable[[str, Any], Awaitable[Any]]] = {
            NODE_HISTORY: self._read_history,
            CHECK_REBOOT: self._check_reboot,
            CONFIRM_APPLIED: lambda node, index: confirm_applied(world.fsm, index),
            FORMER: lambda node, request: world.containers.former(node, **asdict(request)),
            READ_USAGE: lambda node, query: world.usage.read(node, query),
            READ_REQUESTS: lambda node, query: world.requests.read(node, query),
            CHECK_BACKUPS: self._fail,
            READ_LOG: self._fail,
            POLL_ONCE: self._fail,
            FIND_PATHS: self._fail,
            FIND_WRITTEN_COPIES: self._list_nothing,
            **dict.fromkeys((CHECK_FOLDER, MERGE_INTO_FOLDER, FINISH_SHARE), self._list_nothing),
            FIND_PROJECT: self._fail,
            FIND_VOLUMES: self._fail,
            START_UPGRADE: self._fail,
            READ_UPGRADE: self._read_upgrade,
            MIRROR_STATUS: lambda node, keys: world.volumes.mirror_status(node, keys),
            ADDRESS_STATUS: lambda node, request: world.addresses.read_status(node, request),
            ADDRESS_PROBE: lambda node, request: world.addresses.probe(node, request),
            databases.STATUS: lambda node, apps: world.databases.read_status(node, apps),
            databases.RANGES: lambda node, app: world.databases.list_ranges(node, app),
            databases.RESTORE: lambda node, request: world.databases.restore(node, request),
            images.ENSURE: lambda node, request: world.images.ensure(node),
            images.FIND: lambda node, request: world.images.find(node),
            images.LIST: lambda node, _: world.images.all(node),
            images.PROGRESS: lambda node, _: world.images.under_way(node),
            images.PULL: lambda node, request: world.images.pull(node, *astuple(request)),
            images.PRUNE: lambda node, request: world.images.prune(node, **asdict(request)),
            volumes.USAGE: lambda node, name: world.volumes.usage(node, name),
            volumes.LIST_FILES: lambda node, request: world.volumes.list_files(node, request.name),
            volumes.COPY: lambda node, request: world.volumes.copy(node, *astuple(request)),
            volumes.FETCH: lambda node, request: world.volumes.fetch(node, *astuple(request)),
            volumes.ARRIVED: lambda node, name: world.volumes.arrived(node, name),
            volumes.EXPLAIN_NO_UNDO_COPY: lambda node, name: world.volumes.explain_no_undo_copy(node, name),
            volumes.UNDO_SYNC: lambda node, request: world.volumes.undo_sync(node, request.engine_name),
            volumes.LIST_STORED_BACKUPS: lambda node, name: world.volumes.stored(node, name),
            volumes.RESTORE_DUMP: lambda node, request: world.volumes.restore_dump(node, request),
            volumes.RESTORE_STORED: lambda node, request: world.volumes.restore_stored(node, *astuple(request)),
        }

    async def call(self, node_id: str, service: Service[Any, Any], request: Any) -> Any:
        assert msgspec.convert(msgspec.to_builtins(request), service.request) == request
        return await self.handlers[service](node_id, request)

    async def _check_reboot(self, node_id: str, request: list[str]) -> RebootBlockers:
        return RebootBlockers([], [])

    async def _list_nothing(self, node_id: str, request: Any) -> list[Any]:
        return []

    async def _fail(self, node_id: str, request: Any) -> Any:
        raise NodeUnreachable(f"node {node_id} does not respond: timeout")

    async def _read_upgrade(self, node_id: str, request: None) -> LastUpgrade:
        return LastUpgrade()

    async def _read_history(self, node_id: str, request: None) -> list[NodeResourceSample]:
        return [
            NodeResourceSample(
                timestamp_s=NOW_S,
                cpu_percent=1.0,
                memory_total_bytes=100,
                memory_available_bytes=98,
                disk_total_bytes=100,
                disk_available_bytes=97,
            )
        ]


class FakeBuilds:
    """No node can build."""

    def build(self, request: Any, context: Any) -> Any:
        raise EngineRefusal("no node can build images")


class FakeClusterMaintenance:
    """Makes the named node the leader (default: node-2); the backup is b"one" and b"two"."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster
        self.left: list[str] = []
        self.fault: Exception | None = None

    async def ask_node_to_leave(self, node_id: str) -> None:
        if self.fault is not None:
            raise self.fault
        self.left.append(node_id)

    async def transfer_leadership(self, to: str | None) -> str:
        await trio.lowlevel.checkpoint()
        if to == self._cluster.leader_id:
            raise LeadershipKept(f"node {to} is already the leader")
        self._cluster.leader_id = to or "node-2"
        return self._cluster.leader_id

    @asynccontextmanager
    async def stream_state_backup(self) -> AsyncIterator[AsyncIterator[bytes]]:
        if self._cluster.leader_id is None:
            raise StorageFull("there is no room")
        async with open_chunks(b"one", b"two") as backup:
            yield backup


@asynccontextmanager
async def open_chunks(*data: bytes) -> AsyncIterator[AsyncIterator[bytes]]:
    """An iterator over `data`."""
    send, receive = trio.open_memory_channel[bytes](len(data))
    for piece in data:
        send.send_nowait(piece)
    send.close()
    yield receive


class FakeKeys:
    """The keyrings of two members; every change raises `fault` if it is set."""

    def __init__(self) -> None:
        self.rings: dict[str, list[str]] = {"node-1": ["aa" * 8], "node-2": ["aa" * 8]}
        self.failed: dict[str, str] = {}
        self.fault: Exception | None = None

    async def list(self) -> MemberKeyrings:
        return MemberKeyrings(rings=self.rings, failed=self.failed)

    async def install(self, key: bytes) -> str:
        self._change()
        for ring in self.rings.values():
            ring.append(key.hex()[:16])
        return key.hex()[:16]

    async def use(self, fingerprint: str) -> None:
        self._change()
        for ring in self.rings.values():
            if fingerprint not in ring:
                raise KeyUnknown(f"there is no gossip key {fingerprint!r} on this node")
            ring.sort(key=lambda held: held != fingerprint)

    async def remove(self, fingerprint: str) -> None:
        self._change()
        for ring in self.rings.values():
            ring.remove(fingerprint)

    async def rotate(self) -> str:
        self._change()
        for ring in self.rings.values():
            ring[:] = ["bb" * 8]
        return "bb" * 8

    def _change(self) -> None:
        if self.fault is not None:
            raise self.fault


class FakeRegistry:
    """Resolves `images` to their digests, all for amd64. A digest that is an exception is raised. All other images
    belong to no registry."""

    def __init__(self) -> None:
        self.images: dict[str, str | Exception] = {}
        self.facts: dict[str, ImageFacts] = {}
        self.asked: list[str] = []
        self.image_ids: dict[str, dict[str, str]] = {}
        """By digest and architecture. Other digests have images of their own."""

    async def compare(self, image: str, namespace: str, old: str, new: str, architectures: frozenset[str]) -> bool:
        before, after = (self.image_ids.get(digest, {}) for digest in (old, new))
        return all(before.get(each, old) == after.get(each, new) for each in architectures)

    async def __call__(self, image: str, namespace: str) -> ImageFound | None:
        self.asked.append(image)
        await trio.lowlevel.checkpoint()
        digest = self.images.get(image)
        if isinstance(digest, Exception):
            raise digest
        return None if digest is None else ImageFound(digest, ["amd64"])

    async def inspect(self, image: str, namespace: str) -> ImageFacts | None:
        return self.facts.get(image)


class FakeImages:
    """Has `images` on every node. Calls for nodes in `silent` fail."""

    def __init__(self) -> None:
        self.images = [
            NodeImage(
                id=f"sha256:{name}",
                names=[f"{name}:1"],
                digests=[],
                size_bytes=1000,
                created_at_s=NOW_S,
                containers=containers,
                pulled=True,
                used_at_s=NOW_S,
            )
            for name, containers in (("db", 0), ("web", 2))
        ]
        self.silent: set[str] = set()
        self.asked: list[tuple[object, ...]] = []

    def _note(self, *call: object) -> None:
        self.asked.append(call)
        if call[1] in self.silent:
            raise NodeUnreachable(f"node {call[1]} does not respond: timeout")

    async def all(self, node_id: str) -> list[NodeImage]:
        self._note("all", node_id)
        return self.images

    async def ensure(self, node_id: str) -> None:
        self._note("ensure", node_id)

    async def find(self, node_id: str) -> bool:
        self._note("find", node_id)
        return True

    async def under_way(self, node_id: str) -> list[PullUnderWay]:
        self._note("under_way", node_id)
        return [PullUnderWay("web:1", "Downloading", 5, 10)]

    async def pull(self, node_id: str, image: str, namespace: str) -> PulledImage:
        self._note("pull", node_id, image, namespace)
        return PulledImage("sha256:web", None, True)

    async def prune(self, node_id: str, *, foreign: bool, dry_run: bool) -> list[RemovedImage]:
        self._note("prune", node_id, foreign, dry_run)
        return [RemovedImage("sha256:db", ["db:1"], 900)]

    async def check_login(self, host: str, username: str, password: str) -> None:
        if password != "right":
            raise LoginRefused(f"registry {host} rejects the credentials: unauthorized")


class FakeExports:
    """Every node serves its metrics. Calls for nodes in `silent` fail."""

    def __init__(self) -> None:
        self.silent: set[str] = set()
        self.problem = ""

    async def status(self, node_id: str) -> list[ExportStatus]:
        if node_id in self.silent:
            raise NodeUnreachable(f"node {node_id} does not respond: timeout")
        return [ExportStatus(name="metrics", state="working", message="port 9090, path /metrics", sent=3)]

    async def check_metrics_port(self, node_id: str, port: int) -> str:
        await self.status(node_id)
        return self.problem

    async def test(self, name: ExportName) -> str:
        return self.problem

    async def test_receiver(self, receiver: AlertReceiver) -> str:
        return self.problem


class FakeCloud:
    """Has one machine that the cluster has not made. `refuses`: the error of each request."""

    def __init__(self) -> None:
        self.refuses: CloudError | None = None
        self.price_problem = ""
        self.other_types: list[InstanceType] = []
        self.asked: list[tuple[Any, ...]] = []
        self.found = [Instance(id="i-1", name="db", region="us-west-2", instance_type="t3.micro", state="running")]

    def _ask(self, *question: Any) -> None:
        self.asked.append(question)
        if self.refuses is not None:
            raise self.refuses

    async def check(self, provider: CloudProvider) -> None:
        self._ask("check", provider.name)

    async def check_address(self, row: FloatingAddress) -> None:
        self._ask("check_address", row.address)

    async def instances(self, provider: str = "") -> FoundInstances:
        if self.refuses is not None and not provider:
            return FoundInstances({}, [ProviderProblem("aws", str(self.refuses))])
        self._ask("instances", provider)
        return FoundInstances({"aws": self.found}, [])

    async def dry_run_machine_creation(self, name: str, spec: MachineSpec) -> None:
        self._ask("rehearse", name)

    async def change_power(self, provider: str, instance_id: str, change: str) -> None:
        self._ask(change, provider, instance_id)

    async def types(self, provider: str, *, needs_prices: bool = False) -> OfferedTypes:
        self._ask("types", provider)
        kind = InstanceType(name="t3.micro", cpu_cores=2, memory_bytes=1 << 30, hourly_price=0.01, currency="USD")
        if self.price_problem:
            kind = replace(kind, hourly_price=None, currency="")
        return OfferedTypes([*self.other_types, kind], self.price_problem)

    async def ssh_keys(self, provider: str) -> list[SshKey]:
        self._ask("ssh_keys", provider)
        return [SshKey(id="1", name="ann")]

    async def networks(self, provider: str) -> list[CloudNetwork]:
        self._ask("networks", provider)
        return [CloudNetwork(id="subnet-1", name="main", range="10.0.0.0/24")]


class PlainHasher:
    """Compares passwords as plain text, and counts the checks in `verified`."""

    def __init__(self) -> None:
        self.verified = 0

    async def hash(self, password: str) -> str:
        return f"plain:{password}"

    async def verify(self, password_hash: str, password: str) -> bool:
        self.verified += 1
        return password_hash == f"plain:{password}"


def user(name: str, role: Role) -> User:
    return User(id=name, username=name, password_hash=f"plain:{name}-password", role=role, created_at_s=NOW_S)


class World:
    """A replica and its API; `found` creates the cluster, node-1 and one user of each built-in role."""

    def __init__(self, *, session: str = "local", **settings: Any) -> None:
        self.clock = Clock()
        self.fsm = StateMachine()
        self.proposer = RaftlessTestProposer(self.fsm, now_s=self.clock, session=session)
        self.cluster = FakeCluster()
        self.containers = FakeContainers()
        self.keys = FakeKeys()
        self.volumes = FakeVolumes()
        self.databases = FakeDatabases()
        self.images = FakeImages()
        self.exports = FakeExports()
        self.cloud = FakeCloud()
        self.addresses = FakeAddresses(lambda: self.fsm.state)
        self.usage = FakeUsage()
        self.requests = FakeRequests()
        self.upkeep = FakeClusterMaintenance(self.cluster)
        self.nodes = FakeNodes(self)
        self.hasher = PlainHasher()
        self.scans = FakeScans(self.fsm, self.proposer)
        self.registry = FakeRegistry()
        self.token_key = bytes(range(32))
        self.previous_token_key: bytes | None = None
        unlimited = {
            "requests_per_ip_per_minute": None,
            "requests_per_user_per_hour": None,
            "leader_wait_s": 0.2,
        }
        self.data_keys = DataKeyCipher(lambda: self.fsm.state, MemberKeys(lambda: [bytes(32)]), self.clock)
        self.deps = Deps(
            replica=self.fsm,
            proposer=self.proposer,
            cluster=self.cluster,
            containers=self.containers,
            nodes=self.nodes,
            volumes=self.volumes,
            folders=None,
            logins=None,
            urls=UserUrlGuard(),
            scans=self.scans,
            check_login=self.images.check_login,
            builder=FakeBuilds(),
            registry=self._serve_registry,
            installer=None,
            compare_images=self.registry.compare,
            inspect_image=self.registry.inspect,
            inspect_checkout=describe_checkout_deploy,
            list_branches=self._list_branches,
            image_volumes=self._find_image_volumes,
            exports=self.exports,
            cloud=self.cloud,
            gossip_keys=self.keys,
            upkeep=self.upkeep,
            passwords=self.hasher,
            secret_values=SecretValueCipher(self.data_keys),
            certificates=CertificateUploadHandler(self.data_keys, self.clock),
            resolve_image=self.registry,
            plan_deploy=self._plan,
            explain_homeless=explain_stuck_apps_if_node_lost,
            foresee_restore=predict_restore_blocker_and_pulls,
            token_key=lambda: self.token_key,
            previous_token_key=lambda: self.previous_token_key,
            run_key=b"of runs",
            seal=lambda plain: plain,
            unseal=lambda sealed: sealed,
            join_token=self._join_token,
            rotate_ca=self._rotate_ca,
            rotate_member_key=self._rotate_member_key,
            render_metrics=lambda: b"# HELP hivemind_node_count\nhivemind_node_count 1\n",
            settings=Settings(version="1.2.3", **(unlimited | settings)),
            now_s=self.clock,
        )
        self.charts = FakeCharts()
        self.app: Api = create_app(self.deps)
        self.app.dispatcher.services.shared[HelmChartService] = self.charts

    async def _list_branches(self, url: str, login: str, host_keys: Any) -> tuple[str, list[str]]:
        """Only the servers that tests start on loopback are asked."""
        if "//127.0.0.1:" in url or "//localhost:" in url:
            return await list_branches(self.deps.urls, url, login, host_keys)
        return "main", ["main"]

    async def _plan(self, spec: AppSpec, reach: frozenset[str] | None, updates: bool) -> DeployPlan:
        return DeployPlan([], [])

    async def _serve_registry(self, request: Any, caller: Any) -> Any:
        return error_response(404, "NAME_UNKNOWN", "there is no repository")

    async def _find_image_volumes(self, image: str, namespace: str) -> None:
        return None

    async def _rotate_ca(self) -> str:
        return "c" * 52

    async def _rotate_member_key(self) -> str:
        return "cc" * 8

    async def _join_token(self) -> str:
        return "hm1.abc.def"

    async def found(self, *, feature_level: int = LEVEL) -> None:
        cluster = Cluster(
            id="c1",
            epoch="e1",
            created_at_s=NOW_S,
            ca_certificate_pem=b"",
            ca_key_sealed=b"",
            token_key_sealed=b"",
            join_secret_hash="",
            join_secret_sealed=b"",
            feature_level=feature_level,
        )
        await self.propose(commands.FoundCluster(cluster=cluster, admin=user("admin", Role.ADMIN)))
        await self.propose(commands.CreateUser(user=user("olga", Role.OPERATOR)))
        await self.propose(commands.CreateUser(user=user("vera", Role.VIEWER)))
        await self.add_node("node-1")

    async def add_node(self, node_id: str) -> None:
        number = node_id.rpartition("-")[2]
        facts = NodeFacts(
            engine="docker",
            address=f"10.0.0.{number}",
            api_port=4483,
            peer_port=7946,
            cpu_cores=4,
            memory_bytes=16 << 30,
            disk_bytes=100 << 30,
            labels={"zone": "zone1"},
            overlay_reason="it is turned off",
            feature_level=self.fsm.state.feature_level,
        )
        await self.propose(commands.AddNode(node_id=node_id, facts=facts))
        await self.propose(commands.StartNode(node_id=node_id, boot_id="b1", facts=facts))

    async def propose(self, command: commands.AnyCommand) -> Any:
        return (await self.proposer.propose(command)).outcome

    async def deploy(self, name: str = "web", *, replicas: int = 2, running: bool = True, **spec: Any) -> list[str]:
        """Deploy an app on node-1, and return its task ids."""
        app_spec = msgspec.convert({"name": name, "image": "nginx:latest", "replicas": replicas, **spec}, AppSpec)
        outcome = await self.propose(commands.DeployApp(spec=app_spec))
        if running:
            await self.run(outcome.task_ids)
        return list(outcome.task_ids)

    async def run(self, task_ids: list[str]) -> None:
        await self.propose(commands.PlaceTasks(placements=[commands.Placement(i, "node-1") for i in task_ids]))
        for number, task_id in enumerate(task_ids, 2):
            status = TaskStatus(
                state=TaskState.RUNNING,
                health=Health.HEALTHY,
                engine_id=f"engine-{task_id}",
                ip_address=f"10.244.1.{number}",
                started_at_s=NOW_S,
            )
            await self.report(task_id, status)

    async def report(self, task_id: str, status: TaskStatus) -> None:
        report = commands.TaskReport(task_id, status)
        await self.propose(commands.ReportTasks(node_id="node-1", reports=[report]))

    async def login(self, name: str = "admin") -> dict[str, str]:
        """Headers that authenticate `name` by a JWT."""
        client = self.app.test_client()
        answer = await client.post("/api/auth/login", json={"username": name, "password": f"{name}-password"})
        token = (await answer.get_json())["data"]["token"]
        return {"Authorization": f"Bearer {token}"}


class Client:
    """Sends requests as one user."""

    def __init__(self, world: World, headers: dict[str, str]) -> None:
        self._client = world.app.test_client()
        self.headers = headers

    async def request(self, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any, Any]:
        """Status, decoded body, headers."""
        options: dict[str, Any] = {"headers": {**self.headers, **headers}}
        if body is not None:
            options["json"] = body
        answer = await self._client.open("/api" + path, method=method, **options)
        return answer.status_code, await answer.get_json(), answer.headers

    async def get(self, path: str) -> Any:
        """The data of a successful answer."""
        status, body, _ = await self.request("GET", path)
        assert status == 200, body
        assert body["success"] is True
        return body["data"]

    async def send(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Status, and data or error."""
        status, answer, _ = await self.request(method, path, body)
        assert answer["success"] is (status < 400)
        return status, answer["data"] if status < 400 else answer["error"]


@pytest.fixture(autouse=True)
def _no_pause_between_questions(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader is a task of the same process, and thousands of requests here are for what does not exist."""
    monkeypatch.setattr(state_catch_up, "CHECK_INTERVAL_S", 0.0)


@pytest.fixture
def level() -> int:
    """The feature level of `world`. Compatibility tests override it with `parametrize`."""
    return LEVEL


@pytest.fixture
async def world(level: int) -> World:
    made = World()
    await made.found(feature_level=level)
    return made


@pytest.fixture
async def admin(world: World) -> Client:
    return Client(world, await world.login())


@pytest.fixture
def make_client() -> type[Client]:
    return Client


@pytest.fixture
def make_world() -> type[World]:
    return World


@pytest.fixture
def gone() -> type[Exception]:
    return ContainerGone


@pytest.fixture
def unreachable() -> type[Exception]:
    return NodeUnreachable
