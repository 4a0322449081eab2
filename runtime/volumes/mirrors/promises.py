"""Lets a volume's writer keep serving without a leader, on its mirrors' promises not to be promoted.

A writer needs a promise from every node that could replace it. A mirror makes no promise once it knows of a failover,
and accepts promotion only after its last promise has expired. Two writers are therefore impossible even without a
majority. The idea comes from Patroni's failsafe mode.
"""

import math
from collections.abc import Awaitable, Callable

import trio
from msgspec.structs import replace

from consensus.log.feature_levels import WRITERS_STAY_UP
from consensus.model.volume_group import CLOCK_RATIO, LEASE_S
from consensus.store.state import State
from runtime.peers.rpc import NodeRpc
from runtime.volumes.mirrors.services import (
    MIRROR_STATUS,
    PREPARE,
    PROMISE,
    MirrorStatus,
    PrepareRequest,
    PromiseRequest,
)
from runtime.volumes.results import VolumeBusy

_PROMISE_LENGTH_S = LEASE_S * CLOCK_RATIO


class MirrorPromises:
    """Handles a mirror's PROMISE calls, and enforces its promises not to be promoted during a failover.

    The promises are enforced in the MIRROR_STATUS and PREPARE services. `report` and `prepare` do the remaining work of
    those two services.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        get_state: Callable[[], State],
        *,
        report: Callable[[list[str]], Awaitable[dict[str, MirrorStatus]]],
        prepare: Callable[[PrepareRequest], Awaitable[dict[str, str]]],
    ) -> None:
        self._node_id = nodes.node_id
        self._get_state = get_state
        self._report_rounds = report
        self._prepare_rounds = prepare
        self._is_current = False
        # The previous daemon may have made a promise just before it stopped.
        self._inherited_until_s = trio.current_time() + _PROMISE_LENGTH_S
        self._until_s: dict[str, float] = {}
        """When each promise expires, by volume key. A volume keeps its key when its group is re-created."""
        nodes.serve(PROMISE, self._handle_promise_request)
        nodes.serve(MIRROR_STATUS, self._handle_status_request)
        nodes.serve(PREPARE, self._handle_prepare_request)

    def begin(self) -> None:
        """Start making promises, now that the local cluster state has caught up.

        A stale state might lack a failover that the previous daemon took part in.
        """
        self._is_current = True

    def is_certain_no_failover_began(self, group_id: str, epoch: int) -> bool:
        """Return whether it is certain that no failover of the group has used this node's replicated data yet."""
        group = self._get_state().volume_groups.get(group_id)
        return self._is_current and group is not None and group.epoch == epoch and group.failover is None

    async def _handle_promise_request(self, request: PromiseRequest) -> list[str]:
        state, promised = self._get_state(), []
        if not self._is_current or state.feature_level < WRITERS_STAY_UP:
            return []
        keys = {key for group in state.volume_groups.values() for key in group.keys.values()}
        now_s = trio.current_time()
        self._until_s = {key: until_s for key, until_s in self._until_s.items() if key in keys or until_s > now_s}
        for group_id, epoch in request.epochs.items():
            group = state.volume_groups.get(group_id)
            if group is not None and (group.writer, group.epoch) == (request.node_id, epoch) and not group.failover:
                self._until_s |= dict.fromkeys(group.keys.values(), now_s + _PROMISE_LENGTH_S)
                promised.append(group_id)
        return promised

    def _get_promise_remaining_s(self, key: str) -> float:
        return self._until_s.get(key, self._inherited_until_s) - trio.current_time()

    async def _handle_status_request(self, keys: list[str]) -> dict[str, MirrorStatus]:
        rounds, state = await self._report_rounds(keys), self._get_state()
        if state.feature_level < WRITERS_STAY_UP:
            return rounds
        failing = {key for group in state.volume_groups.values() if group.failover for key in group.keys.values()}
        return {
            key: replace(status, promised_s=self._get_promise_remaining_s(key) if key in failing else _PROMISE_LENGTH_S)
            for key, status in rounds.items()
        }

    async def _handle_prepare_request(self, request: PrepareRequest) -> dict[str, str]:
        state = self._get_state()
        if request.failover:
            group = state.volume_groups.get(request.group)
            if group is None or group.failover is None or group.failover.id != request.failover:
                raise VolumeBusy(f"node {self._node_id} does not know of this failover")
            if max(map(self._get_promise_remaining_s, group.keys.values()), default=-math.inf) > 0:
                raise VolumeBusy(f"node {group.writer} may still hold a lease from node {self._node_id}")
        return await self._prepare_rounds(request)
