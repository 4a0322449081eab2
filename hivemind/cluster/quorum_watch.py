"""Detects a lost Raft quorum locally.

No alert can be stored without a leader, so each surviving node computes the alert itself.
"""

from collections.abc import Callable, Sequence

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.log.feature_levels import PARTIAL_PARTITIONS
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.node import ConditionKind, NodeCondition, NodeStatus
from consensus.queries.operations.reboots import find_running_reboot
from consensus.raft import RaftNode
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.slow_disk_watch import SLOW_S
from hivemind.orchestrator.membership_view import MemberSource, MemberState

log = structlog.get_logger()

SHOW_AFTER_S = 5.0
"""How long a node must be without a leader and a majority of the voters before it shows the alert."""
_ELECTION_S = 45.0
"""How long a leaderless node that does reach a majority waits before it shows the alert.

Elections on very slow disks take tens of seconds.
"""
NOTIFY_AFTER_S = 20.0
"""How long the alert must last before notifications are sent, so that a quick crash and restart notifies nobody."""
_POLL_S = 1.0


class _QuorumLoss(Struct, frozen=True):
    """An ongoing loss of quorum.

    `silent` are the nodes that gossip does not consider alive. `since_s` is on the event loop's clock.
    """

    alert: Alert
    silent: frozenset[str]
    since_s: float


class QuorumWatch:
    """Computes the lost-quorum alert while this node has no leader.

    Args:
        explain_address: returns advice if this machine has lost its IP address, and otherwise "".
        restart_grace_s: how long a daemon that has announced its restart may be unreachable.
    """

    def __init__(
        self,
        raft: RaftNode,
        fsm: StateMachine,
        members: MemberSource,
        explain_address: Callable[[], str],
        *,
        restart_grace_s: float,
    ) -> None:
        self._raft = raft
        self._fsm = fsm
        self._members = members
        self._explain_address = explain_address
        self._restart_grace_s = restart_grace_s
        self._loss: _QuorumLoss | None = None
        self._polled = trio.Event()
        self._observed: tuple[State, _QuorumLoss, State] | None = None

    async def run(self) -> None:
        """Run until cancelled."""
        seen = self._raft.leadership
        while True:
            while seen.leader_id is not None:
                seen = await self._raft.wait_leadership_change(seen)
            began_s = trio.current_time()
            try:
                while seen.leader_id is None:
                    self._set_quorum_loss(self._detect_quorum_loss(trio.current_time() - began_s))
                    with trio.move_on_after(_POLL_S):
                        seen = await self._raft.wait_leadership_change(seen)
            finally:
                self._set_quorum_loss(None)

    def explain_missing_voters(self) -> str:
        """Return which voters are missing and what to do, or "" if this node has a leader or reaches a majority."""
        missing = self._raft.list_unreachable_voters()
        if self._raft.leader_id is not None or not self._lacks_majority(missing):
            return ""
        return self._describe_lost_address() or describe_missing_voters(
            self._raft.node_id, missing, len(self._raft.voters)
        )

    def add_quorum_loss_to_state(self, state: State) -> State:
        """Return `state` as users should see it.

        While quorum is lost, the alert is added, and the nodes that gossip does not consider alive are marked
        unreachable.
        """
        if (loss := self._loss) is None:
            return state
        if self._observed is None or self._observed[0] is not state or self._observed[1] != loss:
            self._observed = state, loss, _add_quorum_loss_to_state(state, loss, self._raft.node_id)
        return self._observed[2]

    def get_alert(self) -> Alert | None:
        return None if self._loss is None else self._loss.alert

    def should_notify(self) -> bool:
        """Return whether quorum has been lost for long enough, and this node is the survivor chosen to notify."""
        loss, nodes = self._loss, self._fsm.state.nodes
        if loss is None or trio.current_time() < loss.since_s + NOTIFY_AFTER_S:
            return False
        able = (node.id for node in nodes.values() if node.facts.feature_level >= PARTIAL_PARTITIONS)
        return self._raft.node_id == min((each for each in able if each not in loss.silent), default=None)

    async def wait_for_next_poll(self) -> None:
        """Wait for the next poll while quorum is lost, or for quorum to return."""
        await self._polled.wait()

    def _set_quorum_loss(self, loss: _QuorumLoss | None) -> None:
        if loss is None and self._loss is None:
            return
        if loss is None:
            self._observed = None
            log.info("quorum_loss_ended")
        elif self._loss is None:
            log.error("quorum_lost", reason=loss.alert.message)
        self._loss = loss
        self._polled.set()
        self._polled = trio.Event()

    def _detect_quorum_loss(self, leaderless_s: float) -> _QuorumLoss | None:
        raft, state, before = self._raft, self._fsm.state, self._loss
        if raft.node_id not in state.nodes or (before is None and leaderless_s < SHOW_AFTER_S):
            return None
        missing = raft.list_unreachable_voters()
        if self._lacks_majority(missing):
            unplanned = [voter for voter in missing if leaderless_s >= self._find_planned_downtime_s(voter)]
            if before is None and not self._lacks_majority(unplanned):
                return None
            message = describe_missing_voters(raft.node_id, missing, len(raft.voters))
        elif before is None and leaderless_s < _ELECTION_S:
            return None
        else:
            message = self._describe_failed_elections()
        kind = AlertKind.QUORUM_LOST
        alert = Alert(
            id=kind.get_lifecycle_id(),
            severity=Severity.CRITICAL,
            resource=f"node/{raft.node_id}",
            message=self._describe_lost_address() or message,
            created_at_s=clock.now_s() if before is None else before.alert.created_at_s,
            kind=kind,
        )
        alive = {name for name, view in self._members.get_member_views().items() if view.state is MemberState.ALIVE}
        silent = frozenset(state.nodes.keys() - alive - {raft.node_id})
        return _QuorumLoss(alert, silent, trio.current_time() if before is None else before.since_s)

    def _lacks_majority(self, missing: Sequence[str]) -> bool:
        return bool(missing) and 2 * len(missing) >= len(self._raft.voters)

    def _find_planned_downtime_s(self, node_id: str) -> float:
        """Return how many seconds the node may be unreachable because of an announced restart, or 0."""
        state = self._fsm.state
        run = find_running_reboot(state)
        if run is not None and (run.step.node_id, run.step.stage) == (node_id, "rebooting"):
            return run.timeout_s
        node, view = state.nodes.get(node_id), self._members.get_member_views().get(node_id)
        # A sole voter may stop before the others have learned of its new status.
        restarts = node is not None and node.status is NodeStatus.RESTARTING
        is_lost = node is not None and node.status is NodeStatus.LOST
        return self._restart_grace_s if restarts or (view is not None and view.restarting and not is_lost) else 0.0

    def _describe_lost_address(self) -> str:
        cause = self._explain_address()
        return cause and f"node {self._raft.node_id} has no leader, and {cause}"

    def _describe_failed_elections(self) -> str:
        is_slow = self._raft.flush_duration_s >= SLOW_S
        return (
            f"node {self._raft.node_id} reaches a majority of the voters, but has no leader, so it cannot accept"
            f" changes{', and its own disk is slow' * is_slow}. Check that {', '.join(self._raft.voters)} and this"
            " node can connect to each other in both directions, at the addresses in `hivemind node ls`, and that their"
            " disks are neither full nor slow"
        )


def describe_missing_voters(node_id: str, missing: Sequence[str], voters: int) -> str:
    """Return a message that names the voters that the node cannot reach, and says what to do."""
    names, is_one = ", ".join(missing), len(missing) == 1
    who = f"the only voter, {names}" if voters == 1 else f"{len(missing)} of {voters} voters ({names})"
    return (
        f"node {node_id} cannot reach {who}, so there is no quorum. Start {'that machine' if is_one else 'them'} or"
        f" repair the network. Only if {'it is' if is_one else 'they are'} permanently lost, use `hivemind admin"
        " recover` as described in `hivemind help recovery`"
    )


def _add_quorum_loss_to_state(state: State, loss: _QuorumLoss, node_id: str) -> State:
    """Return `state` with the lost-quorum alert added and the silent nodes marked unreachable.

    They are not marked lost, because without a quorum nothing is rescheduled and no volume fails over.
    """
    draft = Draft(state, index=0, time_s=loss.alert.created_at_s, command_id=CommandId("observed", 1))
    draft.put(loss.alert)
    condition = NodeCondition(
        kind=ConditionKind.UNREACHABLE, message=f"node {node_id} cannot reach it", since_s=loss.alert.created_at_s
    )
    for node in filter(None, map(state.nodes.get, loss.silent)):
        if node.tasks_count_as_alive:
            draft.put_node(replace(node, conditions=(condition,)))
    return draft.state
