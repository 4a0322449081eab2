"""Announces this daemon to the cluster: joins gossip, and reports its startup and planned restarts."""

import random
from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.commands import AddNode, LabelNode, SetNodeStatus, StartNode
from consensus.log.errors import ConsensusError
from consensus.model.node import NodeFacts, NodeStatus
from consensus.outcomes import Refusal
from consensus.raft import RaftError, RaftNode
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from hivemind.cluster.peer_addresses import AddressBook
from hivemind.lifecycle.errors import StartupError
from hivemind.lifecycle.post_join import PostJoinSteps, StartAsFounder, StartFromBackup
from membership import Membership, Peer

log = structlog.get_logger()

_RETRY_S = 1.0
_FIRST_PEERS = 5
_TRANSFER_TIMEOUT_S = 1.0
_ANNOUNCE_TIMEOUT_S = 1.5
_REPLICATE_TIMEOUT_S = 0.5


class NodeAnnouncer:
    """Announces this node's starts and restarts to the cluster.

    Args:
        boot_id: identifies this run of the daemon.
        list_not_serving: returns the ids of this node's tasks that are no longer serving, for `StartNode`.
    """

    def __init__(
        self,
        node_id: str,
        boot_id: str,
        facts: NodeFacts,
        *,
        proposer: Proposer,
        raft: RaftNode,
        rng: random.Random,
        list_not_serving: Callable[[], tuple[str, ...]] = tuple,
    ) -> None:
        self._list_not_serving = list_not_serving
        self._node_id = node_id
        self._boot_id = boot_id
        self._facts = facts
        self._proposer = proposer
        self._raft = raft
        self._rng = rng

    async def join_gossip(self, membership: Membership, addresses: AddressBook) -> None:
        """Join gossip through a random sample of the known peers, retrying until one responds."""
        while others := addresses.map_other_node_addresses(self._node_id):
            chosen = self._rng.sample(sorted(others), min(len(others), _FIRST_PEERS))
            report = await membership.join([Peer(name, others[name]) for name in chosen])
            if report.joined:
                log.info("gossip_joined", through=report.joined)
                return
            log.warning("gossip_not_joined", failed=dict(report.failed))
            await trio.sleep(_RETRY_S)

    async def announce_start(
        self,
        steps: PostJoinSteps | None,
        first_steps_done: Callable[[], None],
        serving: trio.Event,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        """Report this node as ready once its API is serving and its local state has caught up.

        A bootstrapping node first creates the cluster, and a node restored from a backup first adds itself to the
        cluster.

        Raises:
            StartupError: the cluster rejects this node.
        """
        if isinstance(steps, StartAsFounder):
            await retry_until_committed(self._proposer, steps.command)
        if isinstance(steps, StartAsFounder | StartFromBackup):
            await retry_until_committed(self._proposer, AddNode(node_id=self._node_id, facts=self._facts))
        if isinstance(steps, StartFromBackup) and steps.labels:
            await retry_until_committed(self._proposer, LabelNode(self._node_id, steps.labels))
        # Clients choose among the ready nodes, and connect to them at once.
        await serving.wait()
        await caught_up()
        start = StartNode(self._node_id, self._boot_id, self._facts, self._list_not_serving())
        outcome = await retry_until_committed(self._proposer, start)
        if isinstance(outcome, Refusal):
            raise StartupError(f"the cluster does not readmit this node: {outcome.message}")
        await trio.to_thread.run_sync(first_steps_done)
        log.info("node_ready", node=self._node_id, leader=self._raft.leader_id)

    async def announce_restart(self) -> None:
        """Transfer Raft leadership, and ask the cluster to keep this node's tasks for the restart grace period."""
        if self._raft.is_leader and len(self._raft.voters) > 1:
            try:
                await self._raft.transfer_leadership(timeout_s=_TRANSFER_TIMEOUT_S)
            except RaftError as error:
                log.warning("leadership_not_transferred", reason=str(error))
        command = SetNodeStatus(
            node_id=self._node_id,
            expected=NodeStatus.READY,
            status=NodeStatus.RESTARTING,
            boot_id=self._boot_id,
            message="its daemon is restarting",
        )
        try:
            await self._proposer.propose(command, timeout_s=_ANNOUNCE_TIMEOUT_S)
        except ConsensusError as error:
            log.warning("restart_not_announced", reason=str(error))
        # A sole voter commits alone, and no successor would pass the entry on.
        with trio.move_on_after(_REPLICATE_TIMEOUT_S):
            await self._raft.wait_replicated()
