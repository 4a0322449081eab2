"""The writer n1 with its agent and its keeper of fences, over an engine and a kernel in memory."""

from contextlib import asynccontextmanager
from functools import partial

import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.errors import Unavailable
from consensus.model.mounts import VolumeMount
from consensus.model.volume_copies import CopyName
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.replica.proposer import CommittedCommand
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.volumes.group_planning import plan_volume_groups
from hivemind.orchestrator.volumes.writer_leases import WriterLeases
from runtime import labels
from runtime.engine.base import VolumeState
from runtime.volumes.fence.interface import EnforcedFence, FenceError, LeaseTimer
from runtime.volumes.fence.lease_renewer import FenceController
from runtime.volumes.fence.lease_requests import LeaseRequester
from runtime.volumes.results import VolumeUnreachable
from tests.consensus.making import spec
from tests.hivemind.orchestrator.test_volume_groups import Cluster
from tests.runtime.factories import make_agent
from tests.runtime.fake_engine import FakeEngine

NODE = "n1"


class FakeFence:
    def __init__(self):
        self.volumes, self.until_s, self.users = frozenset(), 0.0, 0

    def passes(self):
        return not self.volumes or trio.current_time() < self.until_s

    def read(self):
        return EnforcedFence(self.volumes, max(0.0, self.until_s - trio.current_time()))

    def start_timer(self, length_s):
        return LeaseTimer(0, trio.current_time() + length_s)

    def enforce(self, volumes, timer):
        self.volumes, self.until_s = volumes, 0.0 if timer is None else timer.ends_at_s

    def lift(self):
        self.volumes = frozenset()

    def release(self):
        self.users -= 1


class FakeKernel:
    """Each start of a container that joins no other makes a new network. `problem` makes all calls fail."""

    def __init__(self):
        self.fences, self.numbers, self.problem, self.calls = [], {}, "", 0

    def add(self, container):
        if container.network_of is None:
            self.numbers[container.engine_id] = len(self.fences)
            self.fences.append(FakeFence())
        else:
            self.numbers[container.engine_id] = self.numbers[container.network_of]

    def find(self, container):
        return self.fences[self.numbers[container.engine_id]]

    def check_support(self):
        self.calls += 1
        if self.problem:
            raise FenceError(self.problem)

    def identify_network(self, container):
        self.check_support()
        return self.numbers[container.engine_id]

    def open(self, container, network):
        self.fences[network].users += 1
        return self.fences[network]


class Engine(FakeEngine):
    """`first_instants`: for each start but those of holders, whether the container's network had a fence."""

    def __init__(self, kernel):
        super().__init__()
        self.kernel, self.first_instants, self.runtime = kernel, [], "runc"

    async def info(self):
        return replace(await super().info(), runtime=self.runtime)

    def _set(self, engine_id, **changes):
        if changes.get("status") == "running":
            container = self.containers[engine_id]
            self.kernel.add(container)
            changes["pid"] = len(self.calls)
            if not container.name.endswith("_network"):
                self.first_instants.append(bool(self.kernel.find(container).volumes))
        super()._set(engine_id, **changes)


class Machine:
    """`is_cut`: whether the leader is out of reach. `answer_s`: how late its answers arrive."""

    def __init__(self):
        self.cluster, self.kernel, self.leases = Cluster(), FakeKernel(), WriterLeases(-100.0)
        self.engine = Engine(self.kernel)
        self.is_cut, self.answer_s = False, 0.0

    def deploy(self, name="db", volumes=("data",), **more):
        mounts = [VolumeMount(each, f"/{each}") for each in volumes]
        self.cluster.accepted(c.DeployApp(spec(name, volumes=mounts, **more)))
        self.plan()

    def plan(self):
        cluster = self.cluster
        cluster.accepted(*replicas.plan(cluster.state, cluster.state.apps))
        cluster.accepted(*placement.plan(cluster.state, NodeLoadAndCoordinates()))
        for copy in list(cluster.state.live_copies.values()):
            if copy.status == "new":
                cluster.accepted(c.ReportCopies(copy.node_id, present=(CopyName(copy.volume, copy.engine_name),)))
        cluster.accepted(*plan_volume_groups(cluster.state, cluster.wall_s).commands)

    def list_running(self):
        running = (each for each in self.engine.containers.values() if each.status == "running")
        return {labels.side_container_name(each.labels[labels.TASK]): each for each in running}

    @property
    def fence(self):
        return self.kernel.find(self.list_running()[""])

    @property
    def status(self):
        return self.cluster.tasks("db")[0].status

    async def propose(self, command, *, timeout_s=10.0):
        if self.is_cut:
            await trio.sleep(1)
            raise Unavailable("no leader")
        await trio.sleep(0.01)
        return CommittedCommand(0, self.cluster(command))

    async def _ask(self, request):
        if self.is_cut:
            raise VolumeUnreachable("no leader")
        grants = self.leases.grant(self.cluster.state, request.node_id, request.copies, trio.current_time())
        await trio.sleep(self.answer_s)
        return grants

    async def _caught_up(self):
        while self.is_cut:  # noqa: ASYNC110
            await trio.sleep(0.1)

    async def _find_volume(self, name):
        copy = find_live_copy(self.cluster.state, name, NODE)
        return VolumeState(name=copy.engine_name, driver="local", labels={}, path="/none", created_at_s=0.0)

    @asynccontextmanager
    async def daemon(self, fsm=None, obstacle="", **more):
        """Runs a daemon, and kills it at the end. `fsm`: its replica, if that is not the cluster's state."""
        common = {"node_id": NODE, "cluster_id": "c", "fsm": fsm or self.cluster.fsm, "engine": self.engine}
        common |= {"proposer": self, "caught_up": self._caught_up}
        grants = LeaseRequester(common["node_id"], ask_leader=self._ask, ask_mirror=_refuse, measure_lags=dict)
        keeper = FenceController(**common, kernel=self.kernel, grants=grants, obstacle=obstacle, **more)
        agent = make_agent(**common, fences=keeper, now_s=trio.current_time)
        agent.volumes.ensure_engine_volume = self._find_volume
        agent._run_volume_cleaner = trio.sleep_forever
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keeper.run, agent)
            await nursery.start(partial(agent.run))
            yield keeper
            nursery.cancel_scope.cancel()
        assert not any(fence.users for fence in self.kernel.fences)


async def _refuse(node_id, request):
    raise VolumeUnreachable(f"node {node_id} does not respond")
