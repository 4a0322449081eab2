"""Leader task that detects partial network partitions.

It reports broken links and unreachable nodes, and transfers leadership to a voter that can reach every node.

Gossip probes indirectly and over UDP, so it can consider a node alive that cannot receive its task assignments. This
module therefore uses Raft log replication as its evidence. Durations count from the start of the term, so a new leader
observes before it acts.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Set
from typing import Any

import msgspec
import structlog
import trio

from consensus import clock
from consensus.commands import AnyCommand, MarkUnreachable
from consensus.log.feature_levels import PARTIAL_PARTITIONS
from consensus.model.alert import AlertKind, Severity
from consensus.model.node import ConditionKind, Node, NodeStatus
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.raft import RaftError, RaftNode
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.orchestrator_deps import PING_SERVICE, RaftViewAdapter
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.peer.channel import PeerChannel
from runtime.peers.errors import PeerError, PeerRefusal

log = structlog.get_logger()

PROBE_SERVICE = "links.probe"
POLL_S = 2.0
MIN_BROKEN_S = 10.0
"""How long a link must stay broken to count. This is longer than reconnecting or finding a relay takes."""
_EXTRA_DELAY_WITHOUT_GOSSIP_S = 30.0
"""Extra delay, on top of `lost_after_s`, before marking a node unreachable if gossip does not consider it alive.

Such a node is usually declared lost first.
"""
_MOVE_PAUSE_S = 30.0
_TRANSFER_TIMEOUT_S = 2.0
_PING_TIMEOUT_S = 4.0
_PROBE_TIMEOUT_S = 20.0
_MAX_PINGS = 32
_MAX_NAMED = 3

Link = tuple[str, str]
"""A directed link: (source node, target node)."""


class _SetMemberAgeTracker[K: Hashable]:
    """Tracks how long each member of a changing set has been in the set."""

    def __init__(self) -> None:
        self._since_s: dict[K, float] = {}

    def update(self, facts: Iterable[K], now_s: float) -> dict[K, float]:
        self._since_s = {fact: self._since_s.get(fact, now_s) for fact in facts}
        return {fact: now_s - since_s for fact, since_s in self._since_s.items()}


class PartialPartitionWatch:
    """Watches the links between nodes while this node is the leader.

    `proposer` must submit only while this node leads. `is_alive` returns whether gossip considers a node alive.
    `lost_after_s` is how long a node that gossip suspects may stay silent before it is declared lost.
    """

    def __init__(
        self,
        raft: RaftNode,
        fsm: StateMachine,
        proposer: Proposer,
        channel: PeerChannel,
        is_alive: Callable[[str], bool],
        *,
        lost_after_s: float,
    ) -> None:
        self._raft = raft
        self._fsm = fsm
        self._proposer = proposer
        self._channel = channel
        self._is_alive = is_alive
        self._lost_after_s = lost_after_s

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(RaftViewAdapter(self._raft), self._watch_as_leader)

    async def _watch_as_leader(self, _term: int) -> None:
        raft, links, silences = self._raft, _SetMemberAgeTracker[Link](), _SetMemberAgeTracker[tuple[str, str]]()
        began_s = next_move_s = trio.current_time()
        while True:
            await trio.sleep(POLL_S)
            state, now_s = self._fsm.state, trio.current_time()
            if state.feature_level < PARTIAL_PARTITIONS:
                continue
            broken = {link for link in raft.list_broken_links() if all(each in state.nodes for each in link)}
            lasting = {link for link, age_s in links.update(broken, now_s).items() if age_s >= MIN_BROKEN_S}
            ready = (node for node in state.nodes.values() if node.status is NodeStatus.READY)
            silent_s = silences.update(
                ((each.id, each.boot_id) for each in ready if not raft.is_node_responsive(each.id)), now_s
            )
            commands: list[AnyCommand] = [*self._plan_unreachable_marks(state, silent_s)]
            # The alert of the previous leader stays until this one has had time to confirm it.
            if lasting or (not broken and now_s >= began_s + MIN_BROKEN_S):
                problem = make_broken_links_alert(state, lasting) if lasting else None
                commands += reconcile_alert(state, AlertKind.LINK_BROKEN, "", problem, clock.now_s())
            await try_propose_all(self._proposer, commands)
            if now_s >= next_move_s and should_transfer_leadership(state, raft.node_id, lasting):
                await self._move_leadership(broken)
                next_move_s = trio.current_time() + _MOVE_PAUSE_S

    def _plan_unreachable_marks(
        self, state: State, silent_s: Mapping[tuple[str, str], float]
    ) -> Iterable[MarkUnreachable]:
        for node in state.nodes.values():
            if node.conditions and node.condition(ConditionKind.UNREACHABLE):
                if self._raft.is_node_responsive(node.id):
                    yield MarkUnreachable(node.id, "")
            elif (age_s := silent_s.get((node.id, node.boot_id), 0.0)) >= MIN_BROKEN_S and (
                self._is_alive(node.id) or age_s >= self._lost_after_s + _EXTRA_DELAY_WITHOUT_GOSSIP_S
            ):
                yield MarkUnreachable(node.id, _describe_unreachable(node, self._raft.node_id))

    async def _move_leadership(self, broken: Set[Link]) -> None:
        """Transfer leadership to a voter that can reach every node, if there is one.

        Because that voter has no broken links, leadership does not bounce between nodes.
        """
        raft, nodes = self._raft, self._fsm.state.nodes
        affected = {node_id for link in broken for node_id in link}
        learners = [node_id for node_id in nodes if node_id not in raft.voters and raft.is_node_responsive(node_id)]
        for voter in raft.voters:
            if voter in affected or voter not in nodes or not (nodes[voter].schedulable and raft.caught_up(voter)):
                continue
            try:
                if learners and await self._channel.call(voter, PROBE_SERVICE, learners, timeout_s=_PROBE_TIMEOUT_S):
                    continue
                log.info("leadership_moving", to=voter, reason="it reaches all nodes")
                await raft.transfer_leadership(voter, timeout_s=_TRANSFER_TIMEOUT_S)
            except (PeerError, RaftError) as error:
                log.warning("leadership_not_transferred", reason=str(error))
            else:
                return

    async def serve_reachability_probe(self, peer: str, body: Any) -> list[str]:
        """Ping the given nodes, and return those that this node cannot reach. Registered as `PROBE_SERVICE`."""
        try:
            node_ids = msgspec.convert(body, list[str])
        except msgspec.ValidationError as error:
            raise PeerRefusal("invalid", f"expected a list of node IDs: {error}") from error
        failed, slots = [], trio.Semaphore(_MAX_PINGS)

        async def ping(node_id: str) -> None:
            async with slots:
                try:
                    await self._channel.call(node_id, PING_SERVICE, None, timeout_s=_PING_TIMEOUT_S)
                except PeerError:
                    failed.append(node_id)

        async with trio.open_nursery() as nursery:
            for node_id in node_ids:
                nursery.start_soon(ping, node_id)
        return failed


def should_transfer_leadership(state: State, leader_id: str, broken: Collection[Link]) -> bool:
    """Return whether leadership should be transferred now because of the `broken` links.

    A transfer interrupts backups and restore tests, so it is postponed until they finish; meanwhile other nodes relay
    the Raft log. The transfer is not postponed if a node that is cut off from the leader needs a lease to write a
    replicated volume, because lease requests are not relayed.
    """
    cut_off = {node_id for link in broken if leader_id in link for node_id in link} - {leader_id}
    if not cut_off:
        return False
    if any(group.writer in cut_off and group.fence == "armed" for group in state.volume_groups.values()):
        return True
    return not any(row.running or row.tests.namespace for row in state.stack_backups.values())


def make_broken_links_alert(state: State, links: Collection[Link]) -> ObservedProblem:
    """Return a single alert that covers all broken links."""
    pairs = sorted(link for link in links if link[0] < link[1] or link[::-1] not in links)
    texts = [
        f"nodes {source} and {target} cannot connect to each other"
        if (target, source) in links
        else f"node {source} cannot connect to node {target}"
        for source, target in pairs[:_MAX_NAMED]
    ]
    more = f", and {len(pairs) - _MAX_NAMED} more links are broken" if pairs[_MAX_NAMED:] else ""
    ports = " or ".join(map(str, sorted({state.nodes[target].facts.peer_port for _, target in links})))
    message = (
        f"{', '.join(texts)}{more}. The cluster still accepts changes, but volume replication, logs and container"
        f" traffic between them may fail. Check their routes, and that firewalls allow TCP port {ports}"
    )
    return ObservedProblem(Severity.WARNING, "cluster", message)


def _describe_unreachable(node: Node, leader_id: str) -> str:
    return (
        f"it has no connection with the leader {leader_id}, directly or through another voter, so it gets no new"
        f" containers; check that it still has the address {node.facts.address} (see `hivemind help recovery` if not),"
        f" its routes, and that firewalls allow TCP port {node.facts.peer_port} in both directions"
    )
