"""Tracks the writer leases for replicated volumes that the leader has granted in the current Raft term.

A writer (the node with a volume's live data) may serve only while it holds a lease, so a failover is safe once the
lease has expired. All times are on this node's monotonic clock.

The writer counts its lease from the moment just before it sent the request. The leader confirms that it still leads
after it has received the request. A lease from an earlier term therefore expires no later than a lease granted at the
start of this term.
"""

import math
from collections.abc import Mapping

from consensus.model.volume_group import CLOCK_RATIO, LEASE_S, RENEW_S, VolumeGroup
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_volume_group, merge_policies
from consensus.store.state import State

_LOW_LAG_PERIOD_S = 10.0
"""How long replication lag must stay low before a lag bound is recorded.

This prevents a delayed request from setting a bound, and avoids a Raft entry for every slow replication round.
"""


class WriterLeases:
    """The writer leases granted in one Raft term. `began_s` is a time at which this node was already the leader."""

    def __init__(self, began_s: float) -> None:
        self._began_s = began_s
        self._granted_s: dict[str, float] = {}
        self._low_since_s: dict[str, dict[str, float]] = {}
        """The time since which the lag has been within `max_loss`, by group and then by mirror."""

    def choose_lag_bounds(
        self, state: State, group: VolumeGroup, lags: Mapping[str, float], now_s: float
    ) -> dict[str, float]:
        """Return the upper bounds on the mirrors' replication lag.

        They must be committed before the group's writer is granted a lease.

        `lags` are the lags that the writer reports.
        """
        max_loss_s, before = merge_policies(state, group.volumes).max_loss_s, self._low_since_s.get(group.id, {})
        low = (each for each in group.mirror_ids if lags.get(each, math.inf) + RENEW_S <= max_loss_s)
        self._low_since_s[group.id] = since_s = {each: before.get(each, now_s) for each in low}
        return {
            each: max_loss_s
            for each in since_s
            if each in group.lag_bounds or now_s - since_s[each] >= _LOW_LAG_PERIOD_S
        }

    def grant(self, state: State, node_id: str, copies: Mapping[str, str], now_s: float) -> dict[str, float]:
        """Grant leases for the volume copies that may keep serving.

        Return the durations in seconds, by the container engine's volume name.

        `copies` maps the container engine's volume names to Hivemind's. `state` must include all entries that were
        committed when the request arrived.
        """
        granted = {}
        for engine_name, name in copies.items():
            copy, group = find_live_copy(state, name, node_id), find_volume_group(state, name)
            if copy is None or copy.engine_name != engine_name:
                continue
            if group is None or (group.writer == node_id and group.failover is None):
                granted[engine_name] = LEASE_S if group is None else group.lease_s
                self._granted_s[name] = now_s
        return granted

    def forget_deleted_volumes_and_groups(self, state: State) -> None:
        self._granted_s = {name: at_s for name, at_s in self._granted_s.items() if name in state.volumes}
        self._low_since_s = {key: each for key, each in self._low_since_s.items() if key in state.volume_groups}

    def compute_expiry_s(self, group: VolumeGroup) -> float:
        """Return when the writer's lease expires unless renewed.

        If fencing is active for the group, the traffic of the writer's containers is blocked by then.
        """
        return max(self._find_last_grant_s(group), self._began_s) + group.lease_s * CLOCK_RATIO

    def compute_writer_last_alive_s(self, group: VolumeGroup) -> float:
        """Return the latest time at which a dead writer can still have been serving.

        A writer that was still alive after that time would have asked to renew its lease.
        """
        if group.long_lease_s:
            return self.compute_expiry_s(group)
        return max(self._find_last_grant_s(group) + RENEW_S, self._began_s)

    def _find_last_grant_s(self, group: VolumeGroup) -> float:
        return max(self._granted_s.get(name, float("-inf")) for name in group.keys)
