"""Ends this machine's connections to replicas that are off or fenced, so that their clients connect again at once.

Such a replica sends no reset, and a client that waits for an answer would wait for hours.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Awaitable, Callable, Collection

import structlog
import trio
from msgspec import Struct

from consensus.model.volume_group import Promotion, VolumeGroup
from consensus.queries.volume_groups import list_group_tasks
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.lost_machines import LostMachines
from runtime.network.nft.errors import NftError
from runtime.network.nft.resets import Subnet

log = structlog.get_logger()

_PAUSES_S = (0.0, 1.0, 2.0, 4.0, 8.0)
"""Before each attempt. Packets get lost, and clients connect to an old address until all rules have changed."""
_LOOK_S = 0.2

Reset = Callable[[Collection[Subnet], Collection[str]], Awaitable[int]]
"""As `resets.reset_connections`."""


class _Writer(Struct, frozen=True):
    """A group's writer at the last look. `addresses` are those of its replicas, by task id."""

    node_id: str
    promotion: Promotion | None
    is_fenced: bool
    addresses: dict[str, tuple[str | None, str | None]]


class BrokenConnections:
    def __init__(self, fsm: StateMachine, machines: LostMachines, reset: Reset) -> None:
        self._fsm = fsm
        self._machines = machines
        self._reset = reset

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_writers, nursery)
            before: frozenset[str] = frozenset()
            while True:
                off = self._machines.off
                for node_id in off - before:
                    nursery.start_soon(self._reset_machine, node_id)
                await self._machines.wait_changed(before := off)

    async def _reset_machine(self, node_id: str) -> None:
        for pause_s in _PAUSES_S:
            await trio.sleep(pause_s)
            node = self._fsm.state.nodes.get(node_id)
            if node is None or node_id not in self._machines.off:
                return
            await self._try_reset(node_id, [node.subnet, node.subnet6], ())

    async def _follow_writers(self, nursery: trio.Nursery) -> None:
        """The addresses are remembered, because a failover takes the former writer's tasks out of the state."""
        writers: dict[str, _Writer] = {}
        while True:
            inputs = self._fsm.state.select("volume_groups", *(["tasks"] if self._fsm.state.volume_groups else []))
            before, writers = writers, _map_writers(self._fsm.state)
            for group_id, writer in writers.items():
                former = before.get(group_id)
                if former and (writer.promotion != former.promotion or (writer.is_fenced and not former.is_fenced)):
                    nursery.start_soon(self._reset_writer, group_id, former)
            await self._fsm.wait_for_change(**inputs)
            await trio.sleep(_LOOK_S)

    async def _reset_writer(self, group_id: str, former: _Writer) -> None:
        for pause_s in _PAUSES_S:
            await trio.sleep(pause_s)
            group = self._fsm.state.volume_groups.get(group_id)
            if group is None or (group.writer == former.node_id and group.failover is None):
                return
            others = (
                task for task in self._fsm.state.list_node_tasks(former.node_id) if task.id not in former.addresses
            )
            reused = {address for task in others for address in task.addresses if address}
            await self._try_reset(former.node_id, [each for pair in former.addresses.values() for each in pair], reused)

    async def _try_reset(self, node_id: str, subnets: Collection[str | None], spared: Collection[str]) -> None:
        try:
            count = await self._reset([ipaddress.ip_network(each) for each in subnets if each], spared)
        except (NftError, OSError) as error:
            log.warning("connections_not_reset", node=node_id, reason=str(error))
        else:
            if count:
                log.info("connections_reset", node=node_id, count=count)


def _map_writers(state: State) -> dict[str, _Writer]:
    def describe(group: VolumeGroup) -> _Writer:
        tasks = (task for task in list_group_tasks(state, group) if task.node_id == group.writer)
        is_fenced = group.failover is not None and group.fence == "armed"
        return _Writer(group.writer, group.promotion, is_fenced, {task.id: task.addresses for task in tasks})

    return {group.id: describe(group) for group in state.volume_groups.values()}
