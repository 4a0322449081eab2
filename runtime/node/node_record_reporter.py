"""Reports facts about this node to the cluster whenever the cluster's record of the node differs from them."""

from collections.abc import Awaitable, Callable

import trio

from consensus.commands import AnyCommand
from consensus.model.node import Node
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff


class NodeRecordReporter:
    """Keeps one kind of information in the cluster's record of this node up to date.

    Args:
        boot_id: identifies this run of the daemon. The cluster ignores reports from earlier runs.
        due: compares the local facts with the cluster's record, and returns the report to send, or None.
        changed: waits until the facts may have changed.
    """

    def __init__(
        self,
        node_id: str,
        boot_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        due: Callable[[Node], AnyCommand | None],
        changed: Callable[[], Awaitable[object]],
    ) -> None:
        self._node_id = node_id
        self._boot_id = boot_id
        self._fsm = fsm
        self._proposer = proposer
        self._due = due
        self._changed = changed

    async def run(self) -> None:
        backoff = Backoff(first_s=0.5, last_s=10.0)
        while True:
            index = self._fsm.watch.index
            node = self._fsm.state.nodes.get(self._node_id)
            if node is None or node.boot_id != self._boot_id:
                # The cluster does not know of this run of the daemon yet.
                await self._fsm.watch.wait_past_index(index)
            elif (report := self._due(node)) is None:
                await self._changed()
            elif (await try_propose(self._proposer, report)).is_accepted:
                backoff.reset()
            else:
                await trio.sleep(backoff.next_delay_s())
