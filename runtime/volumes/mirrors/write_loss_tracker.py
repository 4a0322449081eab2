"""Tracks how long the replicated volumes on this writer node have gone without losing a write.

A failover loses writes, and so do a reboot and a remount, which drop the page cache. Later replication then succeeds
without those writes, so a request that began before the loss must fail. A planned move and a daemon restart lose
nothing.
"""

from collections.abc import Collection

import msgspec
import trio

from consensus import atomic_files
from consensus.model.volume_group import CLOCK_RATIO
from runtime.volumes.mirrors.lag_clock import read_stamp
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.results import VolumeUnreachable


class WriteLossTracker:
    """Records and measures the time since volumes last lost a write.

    Volumes are identified by their keys. Methods raise VolumeUnreachable.
    """

    def __init__(self, store: MirrorStore) -> None:
        self._store = store

    async def record_takeover(self, keys: Collection[str], intact_s: float) -> None:
        """Record that this node is taking over the volumes, with all their writes from the last `intact_s` seconds."""
        now = read_stamp()
        content = msgspec.json.encode((now.boot_id, now.boot_s - intact_s / CLOCK_RATIO))
        try:
            for key in keys:
                await self._store.run_blocking(atomic_files.write, self._store.get_continuity_path(key), content)
        except OSError as error:
            raise VolumeUnreachable(f"the takeover cannot be recorded: {error}") from error

    async def measure(self, keys: Collection[str]) -> float:
        """Return a lower bound on the seconds for which none of the volumes has lost a write."""
        pool = self._store.pool
        try:
            await pool.open()
            since_s = await self._store.run_blocking(lambda: max(map(self._read_lossless_since_s, keys)))
        except (OSError, PoolUnavailable, msgspec.DecodeError) as error:
            raise VolumeUnreachable(f"the time of the last takeover cannot be read: {error}") from error
        return min(read_stamp().boot_s - since_s, trio.current_time() - pool.mounted_at_s)

    def _read_lossless_since_s(self, key: str) -> float:
        """Return the time since which the volume has lost no write, in seconds since boot."""
        try:
            boot_id, since_s = msgspec.json.decode(
                self._store.get_continuity_path(key).read_bytes(), type=tuple[str, float]
            )
        except FileNotFoundError:
            return 0.0
        return since_s if boot_id == read_stamp().boot_id else 0.0
