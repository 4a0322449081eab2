"""Waits, on any node, until all writes to a namespace's replicated volumes would survive a failover."""

import math
from collections.abc import Awaitable, Callable
from weakref import WeakValueDictionary

import trio

from consensus.model.namespace import strip_namespace
from consensus.model.volume_group import CLOCK_RATIO, VolumeGroup
from consensus.queries.volumes.durable_responses import list_groups_delaying_responses
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.peers.rpc import NodeRpc
from runtime.volumes.mirrors.services import POLL_TICKET, TAKE_TICKET, Ticket, TicketRequest
from runtime.volumes.results import VolumeError, VolumeUnreachable

TIMEOUT_S = 50.0
"""How long to wait for confirmation. Longer than a writer waits for a mirror, and shorter than the proxy's default
timeouts.
"""


class NotConfirmed(Exception):
    """The writes were not confirmed as replicated, and may be lost. The message gives the reason."""


class _ConfirmationProgress:
    """The confirmation progress of one writer node since it last restarted.

    All waiting responses share one poll, because a peer handles only a few calls concurrently.
    """

    def __init__(self) -> None:
        self.polling = trio.Lock()
        self.confirmed_s = -math.inf
        """Writes up to this time, by the writer's clock, are confirmed."""
        self.intact_since_s = math.inf
        """No write has been lost since this time, by this node's clock."""
        self.failures = 0


class ReplicationBarrier:
    """Waits for the writer nodes of a namespace's volumes to confirm that their writes are replicated.

    `caught_up` returns once the local cluster state is up to date. Before that, the state may lack volumes.
    """

    def __init__(self, fsm: StateMachine, nodes: NodeRpc, caught_up: Callable[[], Awaitable[None]]) -> None:
        self._caught_up = caught_up
        self._is_current = trio.Event()
        self._fsm = fsm
        self._nodes = nodes
        self._progress: WeakValueDictionary[str, _ConfirmationProgress] = WeakValueDictionary()

    async def run(self) -> None:
        """Run until cancelled. Catches up with the leader only once, so that writes continue during elections."""
        await self._caught_up()
        self._is_current.set()
        await trio.sleep_forever()

    async def wait(self, namespace: str, began_s: float) -> None:
        """Wait until all writes from `began_s` (trio's clock) until now may be acknowledged. Raises NotConfirmed."""
        intact_since: dict[str, float] = {}
        problems: dict[str, str] = {}

        def list_unconfirmed() -> list[VolumeGroup]:
            groups = list_groups_delaying_responses(self._fsm.state, namespace)
            return [group for group in groups if not group.keys.keys() <= intact_since.keys()]

        async def confirm(group: VolumeGroup) -> None:
            try:
                intact_since.update(dict.fromkeys(group.keys, await self._wait_for_group_replication(group)))
            except VolumeError as error:
                problems[group.id] = f": {error}"

        pauses, groups = Backoff(first_s=0.05, last_s=0.5), list[VolumeGroup]()
        with trio.move_on_after(TIMEOUT_S):
            await self._is_current.wait()
            groups = list_unconfirmed()
            while groups:
                async with trio.open_nursery() as nursery:
                    for group in groups:
                        nursery.start_soon(confirm, group)
                for name, since_s in intact_since.items():
                    if since_s > began_s:
                        raise NotConfirmed(
                            f"volume {strip_namespace(name)} has failed over, or its machine has restarted"
                        )
                if groups := list_unconfirmed():
                    await trio.sleep(pauses.next_delay_s())
            return
        if not groups:
            raise NotConfirmed("this node has not reached a leader since its start")
        late = (list_unconfirmed() or groups)[0]
        cause = problems.get(late.id, "")
        raise NotConfirmed(
            f"volume {strip_namespace(late.volumes[0])} was not replicated within {TIMEOUT_S:g} s{cause}"
        )

    async def _wait_for_group_replication(self, group: VolumeGroup) -> float:
        """Wait for the group's writes so far to be replicated. Return the time since which no write has been lost.

        Raises VolumeError.
        """
        ticket = await self._nodes.call(group.writer, TAKE_TICKET, TicketRequest(group.id, group.epoch))
        progress = self._progress.setdefault(ticket.run, _ConfirmationProgress())
        failures = progress.failures
        async with progress.polling:
            while progress.confirmed_s < ticket.at_s:
                if progress.failures != failures:
                    raise VolumeUnreachable(f"node {group.writer} does not acknowledge writes")
                await self._poll_writer_progress(group.writer, ticket, progress)
            return progress.intact_since_s

    async def _poll_writer_progress(self, writer: str, ticket: Ticket, progress: _ConfirmationProgress) -> None:
        try:
            confirmed = await self._nodes.call(writer, POLL_TICKET, ticket)
        except VolumeError:
            progress.failures += 1
            raise
        if confirmed.until_s is not None:
            progress.confirmed_s = confirmed.until_s
            # A delayed response only makes this time later, which is safe.
            progress.intact_since_s = trio.current_time() - confirmed.intact_s / CLOCK_RATIO
