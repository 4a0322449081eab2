"""Waits until the proxies of all nodes have applied the cluster's state. A reload takes a moment."""

from __future__ import annotations

import structlog
import trio

from consensus.store.state import State
from runtime.container_access import GatewayError
from runtime.peers.nodes import NOTHING, Nodes, Service

log = structlog.get_logger()

SYNC_PROXY = Service("proxy.sync", NOTHING, bool)
"""Waits briefly until the node's proxy follows the caller's state, and returns whether it does."""


async def sync_proxies(nodes: Nodes, state: State) -> None:
    """Return when each proxy is up to date, or has had its time. One faulty proxy must not block the caller."""

    async def sync(node_id: str) -> None:
        try:
            if not await nodes.call(node_id, SYNC_PROXY, None):
                log.warning("proxy_lags", node=node_id)
        except GatewayError as error:
            # It may be off, or of an earlier version.
            log.info("proxy_state_unknown", node=node_id, reason=str(error))

    async with trio.open_nursery() as nursery:
        for node in state.nodes.values():
            if node.holds_tasks:
                nursery.start_soon(sync, node.id)
