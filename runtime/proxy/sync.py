"""Waits until the proxies on all nodes have applied the current cluster state, including any reload."""

import structlog
import trio

from consensus.store.state import State
from runtime.container_access import GatewayError
from runtime.peers.rpc import NOTHING, NodeRpc, Service

log = structlog.get_logger()

SYNC_PROXY = Service("proxy.sync", NOTHING, bool)
"""Peer service that waits briefly for a node's proxy to apply the caller's state, and returns whether it did."""


async def wait_for_proxies_to_sync(nodes: NodeRpc, state: State) -> None:
    """Wait until each node's proxy is up to date or has timed out. A faulty proxy never blocks the caller."""

    async def sync(node_id: str) -> None:
        try:
            if not await nodes.call(node_id, SYNC_PROXY, None):
                log.warning("proxy_lags", node=node_id)
        except GatewayError as error:
            # The node may be down, or may run an older version.
            log.info("proxy_state_unknown", node=node_id, reason=str(error))

    async with trio.open_nursery() as nursery:
        for node in state.nodes.values():
            if node.tasks_count_as_alive:
                nursery.start_soon(sync, node.id)
