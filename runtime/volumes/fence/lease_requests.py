"""Obtains the leases that let this node keep serving its replicated volumes.

The leader normally grants them. Without a leader, the volumes' mirrors can promise not to be promoted. As a last
resort, an admin can override fencing.
"""

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

import structlog
import trio

from consensus.log.feature_levels import WRITERS_STAY_UP
from consensus.model.volume_group import LEASE_S, RENEW_S, VolumeGroup
from consensus.queries.volumes.volume_groups import list_promotable_nodes
from runtime.volumes.fence.plan import FencePlan
from runtime.volumes.mirrors.services import LeaseRequest, PromiseRequest
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

_TIMEOUT_S = 3.0
_LEADER_HEAD_START_S = 0.3
"""The leader's head start before the mirrors are asked too. It is short because, after a stall, a lease may have only a
second left.
"""


class FencingOverride(Protocol):
    """An admin's instruction to serve without leases until a leader responds."""

    def acknowledge_if_active(self) -> bool:
        """Return whether an override is in effect, and acknowledge it to the admin."""

    def end(self) -> None: ...


class LeaseRequester:
    """Requests leases from the leader, falling back to the mirrors and then to an admin's override.

    The callables raise VolumeError.

    Args:
        ask_leader: sends a lease request to the leader.
        ask_mirror: sends a request for promises to the node with the given ID.
        measure_lags: returns `LeaseRequest.lags`.
    """

    def __init__(
        self,
        node_id: str,
        *,
        ask_leader: Callable[[LeaseRequest], Awaitable[Mapping[str, float]]],
        ask_mirror: Callable[[str, PromiseRequest], Awaitable[list[str]]],
        measure_lags: Callable[[], dict[str, dict[str, float]]],
        override: FencingOverride | None = None,
    ) -> None:
        self._node_id = node_id
        self._ask_leader = ask_leader
        self._ask_mirror = ask_mirror
        self._measure_lags = measure_lags
        self._override = override

    async def get(self, plan: FencePlan, copies: dict[str, str], length_s: float) -> Mapping[str, float] | None:
        """Request leases, and return each granted lease's length in seconds, or None if nobody responded in time.

        Args:
            copies: as in `LeaseRequest`.
            length_s: the required lease length. Only the leader grants long leases.
        """
        lags, has_failed = self._measure_lags(), trio.Event()
        of_leader: Mapping[str, float] | None = None
        promised: dict[str, float] = {}

        async def ask_leader() -> None:
            nonlocal of_leader
            try:
                of_leader = await self._ask_leader(LeaseRequest(self._node_id, copies, lags))
            except VolumeError as error:
                log.debug("lease_not_renewed", reason=str(error))
                has_failed.set()
            else:
                nursery.cancel_scope.cancel()

        with trio.move_on_after(_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(ask_leader)
                with trio.move_on_after(_LEADER_HEAD_START_S):
                    await has_failed.wait()
                if length_s <= LEASE_S:
                    volumes = await self._gather_mirror_promises(plan, lags)
                    promised = {name: LEASE_S for name, volume in copies.items() if volume in volumes}
                    if promised.keys() == copies.keys():
                        nursery.cancel_scope.cancel()
        if of_leader is not None:
            if self._override is not None:
                self._override.end()
            return of_leader
        if self._override is not None and self._override.acknowledge_if_active():
            failing = {name for group in plan.groups if group.failover is not None for name in group.keys}
            return {name: LEASE_S for name, volume in copies.items() if volume not in failing}
        return promised or None

    async def _gather_mirror_promises(self, plan: FencePlan, lags: Mapping[str, Mapping[str, float]]) -> set[str]:
        """Ask the mirrors to promise not to become the writer.

        Return the volumes of the groups in which all mirrors that could be promoted have promised.
        """
        # A stale cluster state may be missing a mirror.
        if not plan.is_current or plan.state.feature_level < WRITERS_STAY_UP:
            return set()
        groups = [
            each for each in plan.groups if each.failover is None and _is_within_lag_bounds(each, lags.get(each.id, {}))
        ]
        awaited = {group.id: set(list_promotable_nodes(plan.state, group)) for group in groups}
        epochs: dict[str, dict[str, int]] = defaultdict(dict)
        for group in groups:
            for node_id in awaited[group.id]:
                epochs[node_id][group.id] = group.epoch
        # Without a mirror, nobody can confirm that this node is still the group's writer.
        groups = [group for group in groups if awaited[group.id]]

        async def ask(node_id: str) -> None:
            try:
                for group_id in await self._ask_mirror(node_id, PromiseRequest(self._node_id, epochs[node_id])):
                    awaited[group_id].discard(node_id)
            except VolumeError as error:
                log.debug("promise_not_given", node=node_id, reason=str(error))

        async with trio.open_nursery() as nursery:
            for node_id in epochs:
                nursery.start_soon(ask, node_id)
        return {name for group in groups if not awaited[group.id] for name in group.keys}


def _is_within_lag_bounds(group: VolumeGroup, lags: Mapping[str, float]) -> bool:
    """Return whether a new lease would respect the group's limits on replication lag (`lag_bounds`).

    Only a leader can lift those limits.
    """
    bounds = ((node_id, bound_s) for node_id, bound_s in group.lag_bounds.items() if node_id in group.mirror_ids)
    return all(lags.get(node_id, math.inf) + RENEW_S <= bound_s for node_id, bound_s in bounds)
