"""This node's view of the cluster (leader, voters and members), and the read barriers for consistent reads."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress

import structlog
import trio

from api.deps import MemberView
from consensus import clock
from consensus.log.errors import StorageFull, Unavailable
from consensus.model.cluster import Cluster
from consensus.raft import RaftError, RaftNode
from consensus.raft import StorageFull as LogStorageFull
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.leader_calls import LeaderCalls, LeaderReplaced
from hivemind.cluster.quorum_watch import QuorumWatch
from hivemind.peer.messages import REJOIN_ADVICE
from membership import Membership, MemberState
from runtime.node.resource_sampler import unpack
from runtime.peers.errors import PeerError, PeerRefusal

log = structlog.get_logger()

BARRIER_SERVICE = "raft.barrier"
INDEX_SERVICE = "raft.index"
BARRIER_TIMEOUT_S = 3.0
CALLER_TIMEOUT_S = 2.0
"""How long another node's call waits for the local state to catch up. Well below the shortest service timeout."""
_CATCH_UP_PAUSE_S = 0.1


async def _ask_current_leader_for_index(ask: Callable[[], Awaitable[int]]) -> int:
    """Ask the leader for a log index, and ask again if the leader changes before it responds."""
    while True:
        with suppress(LeaderReplaced):
            return await ask()


class _MemberViews(Mapping[str, MemberView]):
    """A snapshot of the gossip members. Each view is built on access, because most requests need only a few."""

    def __init__(self, membership: Membership) -> None:
        self._members = {**membership.members}
        self._vitals = {**membership.vitals}
        self._find_rtt_s = membership.rtt_s
        self._now_s, self._wall_s = trio.current_time(), clock.now_s()

    def __getitem__(self, name: str) -> MemberView:
        member, packed = self._members[name], self._vitals.get(name)
        silent_s = 0.0 if member.state is MemberState.ALIVE else self._now_s - member.state_since_s
        return MemberView(
            state=member.state.word,
            vitals=None if packed is None else unpack(packed),
            rtt_s=self._find_rtt_s(name),
            last_seen_s=self._wall_s - silent_s,
        )

    def __iter__(self) -> Iterator[str]:
        return iter(self._members)

    def __len__(self) -> int:
        return len(self._members)


class ClusterView:
    """Gives the API the cluster's Raft and gossip status. Implements `api.deps.ClusterView`.

    Args:
        failing_parts: returns the names of this daemon's components that are failing now.
        unfit: returns why this node's state must not be used to serve requests now, or None if it may be.
    """

    def __init__(
        self,
        raft: RaftNode,
        membership: Membership,
        fsm: StateMachine,
        calls: LeaderCalls,
        quorum: QuorumWatch,
        *,
        unfit: Callable[[], str | None],
        failing_parts: Callable[[], list[str]],
    ) -> None:
        self._failing_parts = failing_parts
        self._unfit = unfit
        self._raft = raft
        self._membership = membership
        self._fsm = fsm
        self._calls = calls
        self._quorum = quorum

    @property
    def node_id(self) -> str:
        return self._raft.node_id

    @property
    def leader_id(self) -> str | None:
        return self._raft.leader_id

    @property
    def term(self) -> int:
        return self._raft.term

    @property
    def last_leader_contact_s(self) -> float | None:
        contact_s = self._raft.last_leader_contact_s
        return None if contact_s == float("inf") else contact_s

    @property
    def unfit(self) -> str | None:
        return self._unfit()

    @property
    def failing_parts(self) -> list[str]:
        return self._failing_parts()

    @property
    def voters(self) -> tuple[str, ...]:
        return self._raft.voters

    def get_cluster_record(self) -> Cluster:
        """Return the cluster's record. Raises `Unavailable` if this node has not replicated it yet."""
        cluster = self._fsm.state.cluster
        if cluster is None:
            raise Unavailable("this node has not caught up with its cluster yet")
        return cluster

    def members(self) -> Mapping[str, MemberView]:
        return _MemberViews(self._membership)

    def add_uncommitted_observations(self, state: State) -> State:
        return self._quorum.add_quorum_loss_to_state(state)

    def explain_quorum_loss(self) -> str:
        return self._quorum.explain_missing_voters()

    async def read_barrier(self) -> None:
        """Wait until the local state is current enough for a linearizable read. Raises `Unavailable`.

        The leader confirms its leadership with a round of heartbeats, and this node then applies the log up to the
        leader's index.
        """
        try:
            with trio.fail_after(BARRIER_TIMEOUT_S):
                await self._raft.wait_applied(await _ask_current_leader_for_index(self._fetch_confirmed_index))
        except trio.TooSlowError as error:
            raise Unavailable(f"no leader confirmed a consistent read within {BARRIER_TIMEOUT_S:g} s") from error
        except (RaftError, PeerError) as error:
            raise Unavailable(f"no leader confirmed a consistent read: {error}") from error

    async def _fetch_confirmed_index(self) -> int:
        if self._raft.is_leader or (leader_id := self._raft.leader_id) is None:
            # Without a leader this fails, and the error says whether this node's full disk is the cause.
            return await self._raft.read_barrier(timeout_s=BARRIER_TIMEOUT_S)
        return int(await self._calls.call(leader_id, BARRIER_SERVICE, None, timeout_s=BARRIER_TIMEOUT_S))

    @property
    def is_behind(self) -> bool:
        return self._raft.is_behind

    async def wait_for_leader_change(self, leader_id: str | None) -> None:
        """Wait until the known leader is no longer `leader_id`."""
        seen = self._raft.leadership
        while seen.leader_id == leader_id:
            seen = await self._raft.wait_leadership_change(seen)

    async def catch_up(self, *, confirmed: bool = False) -> None:
        """Wait until this node has applied everything that the leader has committed. Raises `Unavailable`.

        With `confirmed`, the leader first confirms its leadership, which takes one more round trip. Unlike
        `read_barrier`, this has no timeout for applying the entries.
        """
        ask = self._fetch_confirmed_index if confirmed else self._fetch_leader_read_index
        try:
            await self._raft.wait_applied(await _ask_current_leader_for_index(ask))
        except LogStorageFull as error:
            raise StorageFull(f"nothing can be written now: {error}") from error
        except (RaftError, PeerError) as error:
            raise Unavailable(f"the cluster has no leader now: {error}") from error

    async def _fetch_leader_read_index(self) -> int:
        if self._raft.is_leader:
            return self._raft.get_read_index()
        if (leader_id := self._raft.leader_id) is None:
            raise Unavailable("the cluster has no leader now")
        try:
            return int(await self._calls.call(leader_id, INDEX_SERVICE, None, timeout_s=BARRIER_TIMEOUT_S))
        except PeerRefusal as error:
            if error.code != "unknown_service":
                raise
        # The leader runs a version below feature level 4.
        return int(await self._calls.call(leader_id, BARRIER_SERVICE, None, timeout_s=BARRIER_TIMEOUT_S))

    async def serve_read_index(self, peer: str, body: object) -> int:
        """Return the leader's read index for another node's `catch_up`. Registered as `INDEX_SERVICE`.

        Raises `PeerRefusal` if this node is not the leader.
        """
        try:
            index = self._raft.get_read_index()
        except RaftError as error:
            raise PeerRefusal("not_leader", str(error)) from error
        self._raft.send_commit(peer)
        return index

    async def wait_for_caller_index(self, index: int) -> None:
        """Wait up to `CALLER_TIMEOUT_S` until this node has applied the log up to a calling node's `index`."""
        if self._fsm.index < index and self._raft.leader_id is not None:
            with trio.move_on_after(CALLER_TIMEOUT_S):
                await self._fsm.watch.wait_for(index)

    def explain_node_removal(self, node_id: str) -> str | None:
        """Return the rejection message for a node that was removed from the cluster but still has a certificate.

        Return None for a member, and for a node that this node does not know yet. A state from before this
        node joined decides nothing: the name may have rejoined since, and be the leader that has the later entries.
        """
        if node_id not in self._fsm.state.removed_nodes or self._raft.is_state_from_before_join:
            return None
        return f"node {node_id} was removed from the cluster{REJOIN_ADVICE}"

    async def caught_up(self) -> None:
        """Wait until the local state has caught up with a leader, retrying for as long as necessary."""
        while True:
            try:
                await self.read_barrier()
            except Unavailable as error:
                log.debug("not_caught_up", reason=str(error))
                await trio.sleep(_CATCH_UP_PAUSE_S)
            else:
                return

    async def wait_until_non_voter(self, node_id: str) -> None:
        """Wait until the node is not a voter in the Raft configuration that this node knows."""
        seen = self._raft.leadership
        while node_id in seen.voters:
            seen = await self._raft.wait_leadership_change(seen)

    async def serve_read_barrier(self, peer: str, body: object) -> int:
        """Handle another node's `read_barrier` on the leader. Registered as `BARRIER_SERVICE`.

        Raises `PeerRefusal` if this node cannot confirm its leadership.
        """
        try:
            index = await self._raft.read_barrier(timeout_s=BARRIER_TIMEOUT_S)
        except RaftError as error:
            raise PeerRefusal("not_leader", str(error)) from error
        self._raft.send_commit(peer)
        return index
