"""Cleans up this node's replication snapshots for volumes that it no longer writes or mirrors.

Snapshots are deleted outright only when the cluster requests it. A received snapshot may be all that is left of a
volume, so one that the cluster has neither recorded nor discarded is converted into an engine volume, and reported as a
retained ("kept") copy.
"""

from collections.abc import Callable

import structlog

from consensus.commands import ForgetMirrors, ReportCopies
from consensus.model.namespace import DEFAULT, split
from consensus.model.volume_copies import FoundCopy, KeptReason
from consensus.model.volume_group import mirror_id
from consensus.queries.backups.restores import has_data
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.replica.background_proposals import try_propose, try_propose_all
from consensus.replica.proposer import Proposer
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report
from runtime.volumes.mirrors.promotion import MirrorPromoter
from runtime.volumes.mirrors.store import MirrorStore, StoredRound

log = structlog.get_logger()

_MAX_KEYS_PER_REPORT = 200


def list_used_keys(state: State, node_id: str) -> set[str]:
    """Return the keys of the volumes for which the node is the writer or a mirror."""
    groups = (group for group in state.volume_groups.values() if node_id in (group.writer, *group.mirror_ids))
    return {key for group in groups for key in group.keys.values()}


def list_discarded_volume_keys(state: State, node_id: str) -> set[str]:
    """Return the keys of the volumes whose snapshots the cluster has asked the node to remove."""
    return {order.key for order in state.mirror_discards.values() if order.node_id == node_id}


def _has_other_data(state: State, name: str, key: str) -> bool:
    """Return whether the volume now has other data than was replicated under `key`, as after a recovery."""
    volume, group = state.volumes.get(name), find_volume_group(state, name)
    return volume is not None and has_data(state, volume) and (group is None or group.keys[name] != key)


class MirrorCleaner:
    """Removes or retains the replication snapshots that this node no longer uses.

    `state` returns the local cluster state, which must be up to date.
    """

    def __init__(
        self, node_id: str, state: Callable[[], State], proposer: Proposer, store: MirrorStore, promoter: MirrorPromoter
    ) -> None:
        self._node_id = node_id
        self._state = state
        self._proposer = proposer
        self._store = store
        self._promoter = promoter

    async def clean(self) -> bool:
        """Run one cleanup pass, and return whether nothing is left to do. Raises OSError or PoolUnavailable."""
        ordered = list_discarded_volume_keys(self._state(), self._node_id)
        found: list[str] = []
        if self._store.pool.exists:
            await self._store.open()
            found = await self._store.list_keys()
        left = set(found) - list_used_keys(self._state(), self._node_id)
        for key in sorted(left):
            with catch_and_report(f"copy {key}"):
                async with self._store.take_ownership([key]):
                    if await self._remove(key):
                        left.remove(key)
        done = sorted(ordered - left - list_used_keys(self._state(), self._node_id))
        parts = (
            tuple(done[start : start + _MAX_KEYS_PER_REPORT]) for start in range(0, len(done), _MAX_KEYS_PER_REPORT)
        )
        if not await try_propose_all(self._proposer, (ForgetMirrors(self._node_id, keys) for keys in parts)):
            return False
        return not left

    async def _remove(self, key: str) -> bool:
        if key in list_used_keys(self._state(), self._node_id):
            return True
        held, kept = self._store.get_round(key), None
        if held is not None and mirror_id(key, self._node_id) not in self._state().mirror_discards:
            kept = await self._retain_as_kept_copy(key, held)
        is_gone = await self._store.remove(key)
        if is_gone:
            log.info("copy_removed", key=key, volume="" if held is None else held.volume)
        if kept is not None:
            # The volume cleaner would report it too, but only after waiting a minute for a record that never comes.
            await try_propose(self._proposer, ReportCopies(self._node_id, found=(kept,)))
        return is_gone

    async def _retain_as_kept_copy(self, key: str, held: StoredRound) -> FoundCopy:
        engine_name = await self._promoter.create_volume(key, held, "without a record")
        log.warning("copy_kept", volume=held.volume, engine_name=engine_name)
        state = self._state()
        volume = state.volumes.get(held.volume)
        namespace = split(held.volume)[0] or (DEFAULT if volume is None else volume.namespace)
        reason: KeptReason = "replaced" if _has_other_data(state, held.volume, key) else "unknown"
        return FoundCopy(volume=held.volume, namespace=namespace, engine_name=engine_name, reason=reason)
