"""Keeps an alert raised while UDP is blocked, so that this node's gossip probes succeed only over TCP.

The TCP fallback keeps the cluster stable, so nothing else reveals the fault. Dead peers acknowledge nothing, and a
lossy network lets some datagrams through, so neither raises the alert.
"""

from collections.abc import Callable

import trio

from consensus import clock
from consensus.log.feature_levels import UDP_ALERTS
from consensus.model.alert import AlertKind, Severity
from consensus.model.node import Node
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from membership import Health

ALERT_AFTER_S = 30.0
_POLL_S = 5.0
_MIN_FALLBACKS = 5


async def alert_while_udp_blocked(
    node_id: str, fsm: StateMachine, proposer: Proposer, read_health: Callable[[], Health]
) -> None:
    """Raise and resolve the blocked-UDP alert until cancelled. `read_health` returns gossip's counters."""
    working, since_s = read_health(), trio.current_time()
    while True:
        await trio.sleep(_POLL_S)
        health, now_s, node = read_health(), trio.current_time(), fsm.state.nodes.get(node_id)
        if node is None or fsm.state.feature_level < UDP_ALERTS:
            continue
        fallbacks = health.fallback_acks - working.fallback_acks
        # Only a direct acknowledgement over UDP records a round trip.
        if health.rtt_counts != working.rtt_counts or len(fsm.state.nodes) == 1:
            working, since_s, problem = health, now_s, None
        elif fallbacks >= _MIN_FALLBACKS and now_s >= since_s + ALERT_AFTER_S:
            problem = _describe_blocked_udp(node)
        else:
            since_s = since_s if fallbacks else now_s
            continue
        await try_propose_all(
            proposer, reconcile_alert(fsm.state, AlertKind.UDP_BLOCKED, node_id, problem, clock.now_s())
        )


def _describe_blocked_udp(node: Node) -> ObservedProblem:
    message = (
        f"node {node.id} reaches the other nodes over TCP, but not over UDP, so failure detection is slower and load"
        f" metrics are stale. Check that firewalls allow UDP port {node.facts.peer_port} in both directions"
    )
    return ObservedProblem(Severity.WARNING, f"node/{node.id}", message)
