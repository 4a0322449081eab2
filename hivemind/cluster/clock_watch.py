"""Compares this node's clock with the Raft voters' clocks, and keeps an alert raised while it is wrong."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import structlog
import trio
from msgspec.structs import replace

from consensus.clock import SETTLED_S, Clock, ClockReading
from consensus.log.feature_levels import COMPARED_AGES
from consensus.model.alert import AlertKind, Severity
from consensus.model.sizes_and_durations import format_duration
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.node.time_service import is_clock_synchronised
from runtime.peers.channel import PeerChannel
from runtime.peers.errors import PeerError

log = structlog.get_logger()

SERVICE = "node.clock"
PERIOD_S = 30.0
FAST_POLL_S = 2.0
"""The check interval while the clock is wrong, or has not been confirmed by a majority since startup."""
_TIMEOUT_S = 1.0
_MAX_PEERS = 5


class ClockWatch:
    """Periodically compares this node's clock with its peers' clocks, and alerts if it is wrong.

    `list_peers` returns the nodes to ask, in order: the leader if one is known, the voters, then other nodes.
    """

    def __init__(
        self,
        node_id: str,
        clock: Clock,
        channel: PeerChannel,
        fsm: StateMachine,
        proposer: Proposer,
        list_peers: Callable[[], Sequence[str]],
    ) -> None:
        self._node_id = node_id
        self._clock = clock
        self._channel = channel
        self._fsm = fsm
        self._proposer = proposer
        self._list_peers = list_peers
        self._was_synchronised = is_clock_synchronised()
        channel.serve(SERVICE, self._serve_clock_reading)

    async def _serve_clock_reading(self, peer: str, body: Any) -> Any:
        return msgspec.to_builtins(self._clock.read())

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            # In a separate task, because a proposal may wait a long time for a leader.
            nursery.start_soon(self._maintain_clock_alert)
            began_s = compared_s = trio.current_time()
            while True:
                await trio.sleep(FAST_POLL_S)
                now_s = trio.current_time()
                is_new = not self._clock.is_confirmed and now_s < began_s + SETTLED_S
                if is_new or self._clock.error_s or now_s >= compared_s + PERIOD_S:
                    await self.compare_with_peer_clocks()
                    compared_s = now_s

    async def compare_with_peer_clocks(self) -> None:
        """Compare the clock with other nodes' clocks once. Takes at most two seconds."""
        if not self._was_synchronised and is_clock_synchronised():
            self._was_synchronised = True
            self._clock.adopt_system_time()
        peers = [each for each in dict.fromkeys(self._list_peers()) if each != self._node_id][:_MAX_PEERS]
        # Ask a single peer first, so that hundreds of nodes do not connect to all voters twice a minute.
        if self._clock.is_confirmed and any(map(self._clock.confirm_with_leader, await self._ask(peers[:1]))):
            return
        readings = await self._ask(peers)
        self._clock.compare(readings, absent=len(peers) - len(readings))

    async def _ask(self, peers: Sequence[str]) -> list[ClockReading]:
        answers: list[tuple[float, ClockReading]] = []

        async def ask(node_id: str) -> None:
            asked_s = trio.current_time()
            try:
                reading = msgspec.convert(
                    await self._channel.call(node_id, SERVICE, None, timeout_s=_TIMEOUT_S), ClockReading
                )
            except (PeerError, msgspec.ValidationError) as error:
                log.debug("clock_not_read", node=node_id, reason=str(error))
                return
            # Discard a late response: this process may have been suspended while the response was waiting.
            if trio.current_time() - asked_s <= 2 * _TIMEOUT_S:
                answers.append((trio.current_time(), reading))

        async with trio.open_nursery() as nursery:
            for node_id in peers:
                nursery.start_soon(ask, node_id)
        ages = ((trio.current_time() - at_s, reading) for at_s, reading in answers)
        return [
            replace(each, machine_s=each.machine_s + age_s, agreed_s=each.agreed_s + age_s, even_s=each.even_s + age_s)
            for age_s, each in ages
        ]

    async def _maintain_clock_alert(self) -> None:
        logged = False
        while True:
            await trio.sleep(FAST_POLL_S)
            state, error_s = self._fsm.state, self._clock.error_s
            if bool(error_s) != logged:
                logged = not logged
                log.warning("clock_wrong" if logged else "clock_right_again", ahead_s=round(error_s))
            if state.feature_level >= COMPARED_AGES and self._node_id in state.nodes:
                problem = make_wrong_clock_alert(self._node_id, self._clock.read()) if error_s else None
                alert = reconcile_alert(
                    state, AlertKind.CLOCK_WRONG, self._node_id, problem, self._clock.now_s(), refresh=False
                )
                await try_propose_all(self._proposer, alert)


def make_wrong_clock_alert(node_id: str, reading: ClockReading) -> ObservedProblem:
    """Return the alert for a system clock that is so wrong that the daemon does not follow it."""
    error_s = reading.machine_s - reading.agreed_s
    way = "ahead" if error_s > 0 else "behind"
    headline = f"the clock of node {node_id} is {way}"
    source = "the time of the other nodes" if reading.is_confirmed else "its previous time, or another node's"
    message = (
        f"{headline} by {format_duration(abs(error_s))}: its daemon uses {source}, but its containers do not. Set the"
        " clock, and enable time synchronization there, for example with `timedatectl set-ntp true`. If you have just"
        f" corrected all clocks, the daemons follow them within {format_duration(SETTLED_S)}"
    )
    return ObservedProblem(Severity.WARNING, f"node/{node_id}", message, headline)
