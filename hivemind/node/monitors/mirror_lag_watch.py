"""Alerts on replication lag: watches the mirrors (replicas on other nodes) of the volumes this node writes."""

from collections.abc import Iterable, Iterator

import trio

from consensus import clock
from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import live_copy_id
from consensus.model.volume_group import Mirror, VolumeGroup
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import merge_policies
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.volumes.mirrors.node import NodeVolumeReplication
from runtime.volumes.mirrors.sender import ReplicationLink

CHECK_INTERVAL_S = 2.0
REFRESH_S = 60.0
"""How often the causes shown in active alerts are updated. Each update is a Raft log entry."""
FAILING_S = 15.0
"""How long a replication link may fail before it alerts, whatever `max_loss` is. A daemon restart is shorter."""
MIN_LAG_THRESHOLD_S = 10.0
"""Lower limit for the lag threshold. With a smaller `max_loss`, single slow rounds would make the alert flap."""
_KIND = AlertKind.COPY_LATE


def plan_lag_alerts(
    state: State, links: Iterable[tuple[VolumeGroup, ReplicationLink]], now_s: float, *, refresh: bool
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Yield the commands that bring the lag alerts in line with the state of the replication links.

    `now_s` is on the same clock as the links. Alerts about former mirrors are resolved by the leader.
    """
    for group, link in links:
        if is_node_lost_or_removed(state, link.node_id) or any(name not in state.volumes for name in group.keys):
            continue
        limit_s = max(merge_policies(state, group.volumes).max_loss_s, MIN_LAG_THRESHOLD_S)
        cause = _find_lag_cause(group, link, now_s, limit_s)
        # A link that has only just started does not prove yet that the mirror has recovered.
        if cause or (link.delivered is not None and not link.problem):
            problem = _make_lag_problem(group, link.node_id, cause) if cause else None
            yield from reconcile_alert(
                state, _KIND, live_copy_id(group.volumes[0], link.node_id), problem, clock.now_s(), refresh=refresh
            )


def _find_lag_cause(group: VolumeGroup, link: ReplicationLink, now_s: float, limit_s: float) -> str:
    """Return why the mirror is lagging, or "" if it is not."""
    is_behind = now_s - (link.began_s if link.delivered is None else link.delivered.at_s) > limit_s
    if link.problem:
        return link.problem if is_behind or link.failed_s - link.failing_s > FAILING_S else ""
    if now_s - link.heard_at_s > limit_s:
        return f"node {link.node_id} has not responded for more than {limit_s:g} s"
    # An initial full copy has no time limit, and a rebuild has its own alert.
    if is_behind and not link.rebuilding and Mirror(link.node_id, current=True) in group.mirrors:
        return f"it is more than {limit_s:g} s behind, because the data changes faster than it can be sent"
    return ""


def _make_lag_problem(group: VolumeGroup, node_id: str, cause: str) -> ObservedProblem:
    names = ", ".join(f"{group.namespace}/{strip_namespace(name)}" for name in group.volumes[:3])
    more = f" and {len(group.keys) - 3} more" if len(group.keys) > 3 else ""
    message = (
        f"the replica of volume{'s' * (len(group.keys) > 1)} {names}{more} on node {node_id} is lagging: {cause}. If"
        f" node {group.writer} is lost now, the newer data is lost with it (`hivemind help volume-copies`)"
    )
    return ObservedProblem(Severity.WARNING, f"volume/{group.volumes[0]}", message)


class MirrorLagWatch:
    def __init__(self, fsm: StateMachine, proposer: Proposer, mirrors: NodeVolumeReplication) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._mirrors = mirrors

    async def run(self) -> None:
        """Run until cancelled."""
        refresh_at_s = -float("inf")
        while True:
            await self._mirrors.wait_until_writer()
            await trio.sleep(CHECK_INTERVAL_S)
            now_s = trio.current_time()
            commands = list(
                plan_lag_alerts(self._fsm.state, self._mirrors.list_links(), now_s, refresh=now_s >= refresh_at_s)
            )
            if commands:
                refresh_at_s = now_s + REFRESH_S
            await try_propose_all(self._proposer, commands)
