"""Adapters that implement the orchestrator's dependencies with this node's Raft, gossip and peer channel.

The interfaces are defined in `hivemind/orchestrator/deps.py`.
"""

from collections.abc import Mapping, Sequence

import structlog
import trio

from consensus.model.task import Task
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.raft import RaftNode
from consensus.replica.state_machine import StateMachine
from hivemind.cluster import gossip_meta
from hivemind.cluster.gossip_meta import DaemonIntent
from hivemind.orchestrator.membership_view import MemberState, MemberView
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.peer.channel import PeerChannel
from membership import Membership
from runtime.container_access import GatewayError
from runtime.container_gateway.client import ContainerGateway
from runtime.container_gateway.local_handlers import CPU_TIMES
from runtime.engine.base import CpuTime
from runtime.engine.errors import EngineError
from runtime.node.resource_sampler import unpack
from runtime.peers.rpc import NodeRpc
lazy from api.containers.masked_logs import MaskedLogReader

log = structlog.get_logger()

PING_SERVICE = "ping"
PING_TIMEOUT_S = 1.0


class RaftViewAdapter:
    """Implements RaftView over a RaftNode."""

    def __init__(self, raft: RaftNode) -> None:
        self._raft = raft

    @property
    def voters(self) -> tuple[str, ...]:
        return self._raft.voters

    async def wait_until_leader(self) -> int:
        seen = self._raft.leadership
        while not seen.is_leader:
            seen = await self._raft.wait_leadership_change(seen)
        return seen.term

    async def deposed(self, term: int) -> None:
        seen = self._raft.leadership
        while seen.is_leader and seen.term == term:
            seen = await self._raft.wait_leadership_change(seen)

    async def read_barrier(self, *, timeout_s: float) -> int:
        return await self._raft.read_barrier(timeout_s=timeout_s)

    async def wait_applied(self, index: int) -> None:
        await self._raft.wait_applied(index)

    def caught_up(self, node_id: str) -> bool:
        return self._raft.caught_up(node_id)

    async def add_voter(self, node_id: str, *, timeout_s: float) -> None:
        await self._raft.add_voter(node_id, timeout_s=timeout_s)

    async def remove_voter(self, node_id: str, *, timeout_s: float) -> None:
        await self._raft.remove_voter(node_id, timeout_s=timeout_s)

    async def transfer_leadership(self, heir: str, *, timeout_s: float) -> None:
        await self._raft.transfer_leadership(heir, timeout_s=timeout_s)


class GossipMembers:
    """Implements `MemberSource` on top of `Membership`. `changed` works only while `run` is running."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._change = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with self._membership.changes(vitals=False) as changes:
            task_status.started()
            async for _ in changes:
                self._change.set()
                self._change = trio.Event()

    def get_member_views(self) -> Mapping[str, MemberView]:
        views = {}
        for name, member in self._membership.members.items():
            meta = gossip_meta.unpack(member.meta)
            views[name] = MemberView(
                node_id=name,
                state=MemberState(member.state.word),
                boot_id="" if meta is None else meta.boot_id,
                restarting=meta is not None and meta.intent is DaemonIntent.RESTARTING,
            )
        return views

    def node_metrics(self) -> NodeLoadAndCoordinates:
        return read_load_and_coordinates(self._membership)

    async def changed(self) -> None:
        await self._change.wait()


def read_load_and_coordinates(membership: Membership) -> NodeLoadAndCoordinates:
    """Return the members' load and network coordinates, as known from gossip."""
    busy = {}
    for name, packed in membership.vitals.items():
        vitals = unpack(packed)
        if vitals is not None:
            percent = max(vitals.cpu_percent, vitals.memory_percent)
            # In tenths, so that small differences do not decide where a task is placed.
            busy[name] = min(1.0, round(percent / 10) / 10)
    return NodeLoadAndCoordinates(busy=busy, coordinates=membership.coordinates())


def read_member_cpu_usage(membership: Membership) -> dict[str, float]:
    """Return each member's CPU utilization from 0 to 1, as known from gossip."""
    found = {name: unpack(packed) for name, packed in membership.vitals.items()}
    return {name: vitals.cpu_percent / 100 for name, vitals in found.items() if vitals is not None}


class CpuCounterReader:
    """Reads tasks' CPU counters from the node that runs them. Implements `OrchestratorDeps.cpu_times`."""

    def __init__(self, nodes: NodeRpc) -> None:
        self._nodes = nodes

    async def __call__(self, node_id: str, task_ids: Sequence[str]) -> Mapping[str, CpuTime]:
        try:
            return await self._nodes.call(node_id, CPU_TIMES, list(task_ids))
        except GatewayError as error:
            log.info("cpu_not_measured", node=node_id, reason=str(error))
            return {}


class LogTailReader:
    """Reads the last lines of a task's log from the node that runs it. Implements `OrchestratorDeps.last_lines`.

    Secrets are masked, because the lines are stored unencrypted, shown to viewers and sent to alert receivers.
    """

    def __init__(self, gateway: ContainerGateway, fsm: StateMachine, open_secret: OpenSecret) -> None:
        self._gateway = gateway
        self._fsm = fsm
        self._open_secret = open_secret

    async def __call__(self, task: Task, count: int) -> Sequence[str]:
        try:
            async with MaskedLogReader(self._gateway, self._fsm, self._open_secret).logs(task, tail=count) as lines:
                return [line.text.decode(errors="replace") async for found in lines for line in found]
        except (GatewayError, EngineError) as error:
            log.info("log_not_read", task=task.id, reason=str(error))
            return []


class PeerPinger:
    """A callable that pings a node over the peer channel. It raises `PeerError` if the node does not respond."""

    def __init__(self, channel: PeerChannel) -> None:
        self._channel = channel

    async def __call__(self, node_id: str) -> None:
        await self._channel.call(node_id, PING_SERVICE, None, timeout_s=PING_TIMEOUT_S)

    async def serve(self, peer: str, body: object) -> None:
        """Respond to another node's ping. Registered as `PING_SERVICE`."""
        await trio.lowlevel.checkpoint()
