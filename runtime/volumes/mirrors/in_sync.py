"""Decides on a volume group's writer when writes would survive a failover, and records the in-sync mirrors.

As with Kafka's in-sync replicas, responses to writes wait for every mirror that the Raft log may list as in sync.
Changes must therefore happen in this order, where a round is a replicated set of snapshots:

    add:    start waiting for the mirror → it receives a round with all earlier writes → record it as in sync
    remove: remove the mirror from the record → only then stop waiting for it

Times use trio's clock.
"""

import math
import secrets
from collections import deque
from collections.abc import Awaitable, Callable, Collection

import structlog
import trio
from msgspec import Struct

from consensus.commands import SetInSync
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.durable_responses import must_wait_without_mirror
from consensus.queries.volumes.volume_groups import has_lost_writer, list_placed_group_tasks
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.volumes.mirrors.sender import ReplicationLink
from runtime.volumes.mirrors.services import POLL_S, Confirmed, Ticket
from runtime.volumes.results import VolumeUnreachable

log = structlog.get_logger()

FIRST_ROUND_S = 5.0
"""How long responses wait for the first round to a mirror that is not in sync. That round may be a full copy."""
CAUGHT_UP_S = 10.0
"""The lag below which a mirror becomes in sync. Two rounds of this length must fit into MAX_WAIT_S."""
SILENT_S = 10.0
"""How long an in-sync mirror may fail or stay silent. A restart of its daemon takes less than this."""
MAX_WAIT_S = 30.0
"""Maximum time that responses wait for a mirror that is slow but still responding. A writer with a failed pool is
declared lost sooner.
"""
_TICKET_TTL_S = 2 * MAX_WAIT_S
_TICK_S = 0.5


class InSyncDeps(Struct, frozen=True, kw_only=True):
    """Dependencies shared by all volume groups on a node.

    Attributes:
        find_link: takes a group ID, an epoch and a node ID, and returns this node's replication link to that mirror, if
            any.
        measure_intact: takes volume keys, and returns the seconds for which none of those volumes has lost a write.
        is_unfenced: returns whether an admin has allowed this node's writers to serve without a leader.
    """

    fsm: StateMachine
    proposer: Proposer
    find_link: Callable[[str, int, str], ReplicationLink | None]
    measure_intact: Callable[[Collection[str]], Awaitable[float]]
    is_unfenced: Callable[[], bool]


class InSyncMirrors:
    """Tracks the in-sync mirrors of `group`, and confirms writes, for a single epoch of the group."""

    def __init__(self, group: VolumeGroup, deps: InSyncDeps) -> None:
        self._group = group
        self._deps = deps
        self._run = secrets.token_hex(8)
        # Start by waiting for all: the previous daemon's command may still be in flight, and a removed mirror may be
        # re-added.
        named = () if group.in_sync is None or group.in_sync.epoch != group.epoch else group.in_sync.node_ids
        self._awaited = dict.fromkeys((*group.mirror_ids, *named), trio.current_time())
        """The mirrors that responses wait for, and the time at which waiting for each began."""
        self._tickets: deque[float] = deque()
        self._changed = trio.Event()
        self._has_ticket = trio.Event()

    def issue_write_ticket(self) -> Ticket:
        """Return a ticket that represents all writes so far, and trigger their replication."""
        self._tickets.append(trio.current_time())
        self._has_ticket.set()
        return Ticket(self._group.id, self._group.epoch, self._run, self._tickets[-1])

    async def poll(self, ticket: Ticket) -> Confirmed:
        """Wait up to POLL_S for the ticket's writes to be confirmed, and return the progress.

        Raises VolumeUnreachable.
        """
        with trio.move_on_after(POLL_S):
            while ticket.run == self._run and self._compute_confirmed_until_s() < ticket.at_s:
                await self._changed.wait()
        intact_s = await self._deps.measure_intact(self._group.keys.values())
        if ticket.run != self._run or self._find_group() is None:
            raise VolumeUnreachable(f"node {self._group.writer} has restarted, or no longer writes the volumes")
        confirmed_s = self._compute_confirmed_until_s()
        return Confirmed(confirmed_s if confirmed_s >= ticket.at_s else None, intact_s)

    def notify_link_changed(self) -> None:
        """Wake the waiting tasks after a link's state has changed."""
        self._changed.set()
        self._changed = trio.Event()

    async def run(self) -> None:
        """Keep the set of in-sync mirrors up to date until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._request_rounds)
            while True:
                if (group := self._find_group()) is not None:
                    self._add_caught_up_to_awaited(group)
                    await self._update_in_sync_set(group)
                self._drop_finished_tickets()
                await trio.sleep(_TICK_S)

    def _find_group(self) -> VolumeGroup | None:
        """Return the group's current record, or None if another node may have become the writer."""
        state = self._deps.fsm.state
        group = state.volume_groups.get(self._group.id)
        if group is None or group.epoch != self._group.epoch or group.failover or has_lost_writer(state, group):
            return None
        # This node may be the last to learn that its handover has finished.
        return None if group.is_stopping and not list_placed_group_tasks(state, group) else group

    def _find_link(self, node_id: str) -> ReplicationLink | None:
        return self._deps.find_link(self._group.id, self._group.epoch, node_id)

    def _get_mirror_confirmed_until_s(self, node_id: str) -> float:
        link = self._find_link(node_id)
        return -math.inf if link is None else link.confirmed_s

    def _compute_confirmed_until_s(self) -> float:
        """Return the time up to which writes may be acknowledged."""
        if self._awaited:
            return min(map(self._get_mirror_confirmed_until_s, self._awaited))
        return (
            -math.inf if must_wait_without_mirror(self._deps.fsm.state, self._group.namespace) else trio.current_time()
        )

    def _drop_finished_tickets(self) -> None:
        until_s = max(self._compute_confirmed_until_s(), trio.current_time() - _TICKET_TTL_S)
        while self._tickets and self._tickets[0] <= until_s:
            self._tickets.popleft()

    # -- rounds

    async def _request_rounds(self) -> None:
        """Start replication rounds, batching all waiting responses into one round (group commit).

        Clients whose responses a round has released soon write again. If the next round started with the first of those
        writes, the other clients would wait for two rounds. The next round is therefore delayed to include them, but
        never for longer than a round takes.
        """
        expected, took_s, ended_s = 0, 0.0, -math.inf
        while True:
            await self._wait_for_tickets(1)
            with trio.move_on_at(min(self._tickets[0], ended_s) + took_s):
                await self._wait_for_tickets(expected)
            began_s, served = trio.current_time(), len(self._tickets)
            for link in filter(None, map(self._find_link, self._awaited)):
                link.hurry()
            with trio.move_on_after(POLL_S):
                while self._compute_confirmed_until_s() < began_s:
                    await self._changed.wait()
            self._drop_finished_tickets()
            ended_s = trio.current_time()
            expected, took_s = served + len(self._tickets), ended_s - began_s

    async def _wait_for_tickets(self, count: int) -> None:
        while len(self._tickets) < count:
            self._has_ticket = trio.Event()
            await self._has_ticket.wait()

    # -- the in-sync record

    def _add_caught_up_to_awaited(self, group: VolumeGroup) -> None:
        """Add the mirrors that keep up to the set that responses wait for.

        If a mirror is required and that set is empty, add slower ones.
        """
        state, now_s = self._deps.fsm.state, trio.current_time()
        is_stuck = not self._awaited and must_wait_without_mirror(state, group.namespace)
        for node_id in group.mirror_ids:
            link = self._find_link(node_id)
            if node_id in self._awaited or link is None or link.problem or is_node_lost_or_removed(state, node_id):
                continue
            if now_s - link.confirmed_s < (MAX_WAIT_S if is_stuck else CAUGHT_UP_S):
                self._awaited[node_id] = now_s
                link.hurry()

    async def _update_in_sync_set(self, group: VolumeGroup) -> None:
        recorded = group.in_sync_mirror_ids
        complete = [
            node_id
            for node_id in group.mirror_ids
            if node_id in self._awaited
            and (node_id in recorded or self._get_mirror_confirmed_until_s(node_id) >= self._awaited[node_id])
        ]
        failed = {node_id for node_id in self._awaited if self._should_drop_mirror(group, node_id)}
        if failed.issuperset(complete) and must_wait_without_mirror(self._deps.fsm.state, group.namespace):
            # Responses would wait anyway, so keep these mirrors eligible to take over.
            failed.difference_update(complete)
        wanted = [node_id for node_id in complete if node_id not in failed]
        if (failed or wanted != recorded) and await self._propose_in_sync_set(group, wanted):
            for node_id in sorted(failed):
                if node_id in group.mirror_ids:
                    log.warning("replica_out_of_sync", volumes=group.volumes, node=node_id)
                del self._awaited[node_id]
            self.notify_link_changed()

    async def _propose_in_sync_set(self, group: VolumeGroup, node_ids: Collection[str]) -> bool:
        """Record `node_ids` as the in-sync mirrors.

        Return whether all other mirrors are now barred from automatic promotion.
        """
        command = SetInSync(group.id, group.epoch, group.in_sync_version, tuple(node_ids))
        attempt = await try_propose(self._deps.proposer, command)
        return attempt.is_accepted or (not attempt.is_answered and (group.fence == "off" or self._deps.is_unfenced()))

    def _should_drop_mirror(self, group: VolumeGroup, node_id: str) -> bool:
        """Return whether responses should stop waiting for a mirror.

        An in-sync mirror is never dropped unless a response is waiting for it.
        """
        is_down, is_recorded = (
            is_node_lost_or_removed(self._deps.fsm.state, node_id),
            node_id in group.in_sync_mirror_ids,
        )
        if node_id not in group.mirror_ids or (is_down and not is_recorded):
            return True
        confirmed_s, now_s = self._get_mirror_confirmed_until_s(node_id), trio.current_time()
        if (oldest_s := next((at_s for at_s in self._tickets if at_s > confirmed_s), None)) is None:
            return False
        waited_s, link = now_s - max(oldest_s, self._awaited[node_id]), self._find_link(node_id)
        is_silent = link is not None and now_s - link.unanswered_since_s > SILENT_S
        is_new = not is_recorded and confirmed_s == -math.inf
        return is_down or is_silent or waited_s > (FIRST_ROUND_S if is_new else MAX_WAIT_S)
