"""Pings suspected nodes over the peer channel, so that the leader can confirm that they are lost.

Ready nodes that are alive in gossip are not pinged, so they cost nothing.
"""

from collections.abc import Callable
from functools import partial

import trio

from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import Ping
from hivemind.orchestrator.nodes.liveness_observer import NodeObserver
from runtime.peers.errors import PeerError
from runtime.supervision.workers import Work


class Pinger:
    """Pings each suspected node periodically.

    Args:
        on_news: called when a node starts responding, because that may change its status.
    """

    def __init__(
        self, ping: Ping, observer: NodeObserver, config: OrchestratorConfig, on_news: Callable[[], None]
    ) -> None:
        self._ping = ping
        self._observer = observer
        self._config = config
        self._on_news = on_news

    def make_ping_loops(self, node_ids: frozenset[str]) -> dict[str, tuple[str, Work]]:
        """Return one ping loop per node, for `KeyedTaskSet` to run."""
        return {
            node_id: (f"pings of node {node_id}", partial(self._ping_forever, node_id)) for node_id in sorted(node_ids)
        }

    async def _ping_forever(self, node_id: str) -> None:
        answered_before = False
        while True:
            answered = await self._ping_once(node_id)
            if answered:
                self._observer.record_ping_response(node_id, trio.current_time())
            else:
                self._observer.record_ping_failure(node_id)
            if answered and not answered_before:
                self._on_news()
            answered_before = answered
            await trio.sleep(self._config.ping_interval_s)

    async def _ping_once(self, node_id: str) -> bool:
        with trio.move_on_after(self._config.ping_timeout_s):
            try:
                await self._ping(node_id)
            except PeerError:
                return False
            return True
        return False
