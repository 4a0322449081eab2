"""Resets TCP connections to containers that are powered off, fenced or offline, so that clients reconnect.

Such a container cannot send a TCP reset itself, so a client on this machine would otherwise wait hours for a response.
"""

import ipaddress
from collections.abc import Awaitable, Callable, Collection, Iterator
from functools import partial

import structlog
import trio
from msgspec import Struct

from consensus.model.node import NodeStatus
from consensus.model.task import Task, TaskState
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.volume_groups import list_writer_addresses
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.lost_machine_probe import LostMachineProber
from runtime.network.nft.connection_resets import Subnet
from runtime.network.nft.errors import NftError
from runtime.network.overlay.plan import derive_node_own_addresses, gateway6

log = structlog.get_logger()

_PAUSES_S = (0.0, 1.0, 2.0, 4.0, 8.0)
"""The delay before each reset attempt.

Resets are repeated because packets get lost, and because clients keep connecting to an old address until all firewall
rules have changed.
"""
_PAUSES_AT_START_S = (0.0, 4.0)
_POLL_S = 0.2

Spared = Callable[[], Collection[str]]
Reset = Callable[[Collection[Subnet], Spared], Awaitable[int]]
"""The signature of `resets.reset_connections`."""


class _OldWriterContainers(Struct, frozen=True):
    """The containers on a volume's old writer node, which a failover is replacing or has replaced.

    Attributes:
        since_s: when the failover started or, once it is complete, ended, in Unix seconds.
        is_replaced: whether the containers' tasks have left the cluster state, so that other tasks may now have their
            addresses.
    """

    node_id: str
    addresses: tuple[str, ...]
    since_s: float
    is_replaced: bool


class ConnectionResetter:
    """Watches the cluster state, and resets this machine's connections to containers that are gone.

    `caught_up` waits until the local state is up to date.
    """

    def __init__(
        self,
        fsm: StateMachine,
        node_id: str,
        machines: LostMachineProber,
        reset: Reset,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._fsm = fsm
        self._node_id = node_id
        self._machines = machines
        self._reset = reset
        self._caught_up = caught_up

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reset_after_failovers, nursery)
            nursery.start_soon(self._reset_after_container_restarts, nursery)
            before: frozenset[str] = frozenset()
            while True:
                off = self._machines.off
                for node_id in off - before:
                    nursery.start_soon(self._reset_node_connections, node_id)
                await self._machines.wait_changed(before := off)

    async def _reset_node_connections(self, node_id: str) -> None:
        for pause_s in _PAUSES_S:
            await trio.sleep(pause_s)
            node = self._fsm.state.nodes.get(node_id)
            if node is None or node_id not in self._machines.off:
                return
            await _try_reset(self._reset, node_id, [node.subnet, node.subnet6], tuple)

    async def _reset_after_failovers(self, nursery: trio.Nursery) -> None:
        """Reset the connections to the old writer's containers after each volume failover.

        This includes each group's most recent failover, which may have happened while this daemon was down.
        """
        # A stale state may show a writer as fenced although it is serving again.
        await self._caught_up()
        known: set[_OldWriterContainers] = set()
        while True:
            inputs = self._fsm.state.select_fields(
                "volume_groups", *(["tasks"] if self._fsm.state.volume_groups else [])
            )
            present = {
                each for group in self._fsm.state.volume_groups.values() for each in self._list_fenced_writers(group)
            }
            for each in present - known:
                nursery.start_soon(self._reset_writer_connections, each)
            known = present
            await self._fsm.wait_for_change(**inputs)
            await trio.sleep(_POLL_S)

    def _list_fenced_writers(self, group: VolumeGroup) -> Iterator[_OldWriterContainers]:
        if group.failover is not None and group.fence == "armed":
            addresses = list_writer_addresses(self._fsm.state, group)
            yield _OldWriterContainers(group.writer, addresses, group.failover.since_s, is_replaced=False)
        if group.promotion is not None and group.former_addresses:
            yield _OldWriterContainers(
                group.promotion.former, group.former_addresses, group.promotion.at_s, is_replaced=True
            )

    async def _reset_writer_connections(self, cut_off: _OldWriterContainers) -> None:
        for pause_s in _PAUSES_S:
            await trio.sleep(pause_s)
            state = self._fsm.state
            if not any(cut_off in self._list_fenced_writers(group) for group in state.volume_groups.values()):
                return
            spared = partial(_list_used_addresses, self._fsm) if cut_off.is_replaced else tuple
            await _try_reset(self._reset, cut_off.node_id, cut_off.addresses, spared)

    async def _reset_after_container_restarts(self, nursery: trio.Nursery) -> None:
        """Reset the connections to containers that restarted or changed their address while their task was running.

        A stopping engine may kill the container that holds a network namespace before the app has closed its sockets.
        """
        await self._caught_up()
        before = self._fsm.state
        nursery.start_soon(self._reset_stale_at_startup)
        while True:
            await self._fsm.wait_for_change(tasks=before.tasks)
            await trio.sleep(_POLL_S)
            after = self._fsm.state
            for node_id, addresses in _map_restarted_container_addresses(before, after).items():
                nursery.start_soon(self._reset_connections_to, node_id, addresses)
            before = after

    async def _reset_stale_at_startup(self) -> None:
        """Reset the connections to containers that disappeared from other nodes while this daemon was down."""
        for pause_s in _PAUSES_AT_START_S:
            await trio.sleep(pause_s)
            # The daemon may have hung meanwhile, and not know of new replicas.
            await self._caught_up()
            nodes = self._fsm.state.nodes.values()
            # Only ready nodes have reported all of their containers to the cluster.
            ready = [node for node in nodes if node.status is NodeStatus.READY and node.id != self._node_id]
            subnets = [each for node in ready for each in (node.subnet, node.subnet6)]
            of_nodes = [each for node in ready if node.subnet for each in derive_node_own_addresses(node.subnet)]
            of_nodes += [gateway6(node.subnet6) for node in ready if node.subnet6]
            await _try_reset(self._reset, "any", subnets, partial(_list_used_addresses, self._fsm, of_nodes))

    async def _reset_connections_to(self, node_id: str, addresses: Collection[str]) -> None:
        for pause_s in _PAUSES_S:
            await trio.sleep(pause_s)
            await _try_reset(self._reset, node_id, addresses, partial(_list_used_addresses, self._fsm))


async def reset_old_writer_connections(fsm: StateMachine, node_id: str, reset: Reset) -> None:
    """Make one attempt to reset the connections to containers that volume failovers left behind on a node."""
    groups = (each for each in fsm.state.volume_groups.values() if each.promotion and each.promotion.former == node_id)
    if addresses := [address for group in groups for address in group.former_addresses]:
        await _try_reset(reset, node_id, addresses, partial(_list_used_addresses, fsm))


async def _try_reset(reset: Reset, node_id: str, subnets: Collection[str | None], spared: Spared) -> None:
    try:
        count = await reset([ipaddress.ip_network(each) for each in subnets if each], spared)
    except (NftError, OSError) as error:
        log.warning("connections_not_reset", node=node_id, reason=str(error))
    else:
        if count:
            log.info("connections_reset", node=node_id, count=count)


def _map_restarted_container_addresses(before: State, after: State) -> dict[str, list[str]]:
    """Return the old addresses, by node, of containers that stopped or started while their task stayed running.

    A start also counts, because the loss of the network namespace may go unnoticed and the container may get the same
    address again.
    """

    def describe_run(task: Task) -> object:
        return task.addresses, task.status.ip_address, task.status.started_at_s

    found: dict[str, list[str]] = {}
    for task_id in after.tasks.diff(before.tasks):
        old, new = before.tasks.get(task_id), after.tasks.get(task_id)
        if not (old and new and new.node_id and old.status.state is new.status.state is TaskState.RUNNING):
            continue
        if describe_run(old) != describe_run(new) and (addresses := [each for each in old.addresses if each]):
            found.setdefault(new.node_id, []).extend(addresses)
    return found


def _list_used_addresses(fsm: StateMachine, others: Collection[str] = ()) -> set[str]:
    """Return the IP addresses that tasks currently have, plus the addresses in `others`."""
    return {address for task in fsm.state.tasks.values() for address in task.addresses if address} | set(others)
