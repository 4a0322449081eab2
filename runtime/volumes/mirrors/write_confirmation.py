"""Serves write-confirmation tickets for all volume groups that this node writes.

With durable responses, the proxy takes a ticket for the writes so far, and delays its response until the ticket's
writes are replicated.
"""

import trio

from consensus.queries.volumes.durable_responses import list_groups_delaying_responses
from consensus.store import secondary_indexes
from runtime.peers.rpc import NodeRpc
from runtime.supervision.workers import KeyedTaskSet
from runtime.volumes.mirrors.in_sync import InSyncDeps, InSyncMirrors
from runtime.volumes.mirrors.services import POLL_TICKET, TAKE_TICKET, Confirmed, Ticket, TicketRequest
from runtime.volumes.results import VolumeUnreachable

_GATING_TABLES = ("volume_groups", "volume_policies", "databases", "jobs", "specs", "app_volumes", "task_volumes")


class WriteConfirmationServer:
    def __init__(self, nodes: NodeRpc, deps: InSyncDeps) -> None:
        self._node_id = nodes.node_id
        self._deps = deps
        self._groups: dict[tuple[str, int], InSyncMirrors] = {}
        nodes.serve(TAKE_TICKET, self._issue_ticket)
        nodes.serve(POLL_TICKET, self._poll)

    def is_serving(self, group_id: str, epoch: int) -> bool:
        return (group_id, epoch) in self._groups

    def notify(self, group_id: str, epoch: int) -> None:
        """Wake the group's waiting tickets after one of its replication links has changed."""
        if (mirrors := self._groups.get((group_id, epoch))) is not None:
            mirrors.notify_link_changed()

    async def run(self) -> None:
        """Run until cancelled. The local cluster state must be up to date."""
        try:
            async with trio.open_nursery() as nursery:
                workers = KeyedTaskSet(nursery)
                while True:
                    await self._deps.fsm.wait_for_change(**self._sync_tracked_groups(workers))
        finally:
            self._groups = {}

    def _sync_tracked_groups(self, workers: KeyedTaskSet) -> dict[str, object]:
        """Start and stop the in-sync tracking of groups, and return the state tables that it depends on."""
        state = self._deps.fsm.state
        namespaces = list(state.list_terms(secondary_indexes.DURABLE_APPS))
        gated = (group for name in namespaces for group in list_groups_delaying_responses(state, name))
        own = {(group.id, group.epoch): group for group in gated if group.writer == self._node_id}
        self._groups = {key: self._groups.get(key) or InSyncMirrors(group, self._deps) for key, group in own.items()}
        workers.update({key: (f"volume {group.volumes[0]}", self._groups[key].run) for key, group in own.items()})
        if not state.volume_groups:
            return state.select_fields("volume_groups")
        return state.select_fields("apps", *(_GATING_TABLES if namespaces else ()))

    async def _issue_ticket(self, request: TicketRequest) -> Ticket:
        return self._require_tracked_group(request.group, request.epoch).issue_write_ticket()

    async def _poll(self, ticket: Ticket) -> Confirmed:
        return await self._require_tracked_group(ticket.group, ticket.epoch).poll(ticket)

    def _require_tracked_group(self, group_id: str, epoch: int) -> InSyncMirrors:
        if (mirrors := self._groups.get((group_id, epoch))) is None:
            raise VolumeUnreachable(f"node {self._node_id} does not write the volumes now")
        return mirrors
