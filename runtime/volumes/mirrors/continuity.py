"""For how long the volumes on this writer have lost no write.

A failover loses writes, and so do a reboot and a remount, which drop the page cache. A later round then succeeds
without them, so a request that began earlier must fail. A handover and the restart of a daemon lose nothing.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec
import trio

from consensus import durable
from consensus.model.volume_group import CLOCK_RATIO
from runtime.volumes.mirrors.stamps import read_stamp
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.results import VolumeUnreachable


class Continuity:
    """Volumes are given by their keys. Methods raise VolumeUnreachable."""

    def __init__(self, store: MirrorStore) -> None:
        self._store = store

    async def begin(self, keys: Collection[str], intact_s: float) -> None:
        """Note that this node is about to write the volumes, and has all their writes of the last `intact_s`."""
        now = read_stamp()
        content = msgspec.json.encode((now.boot_id, now.boot_s - intact_s / CLOCK_RATIO))
        try:
            for key in keys:
                await self._store.run_blocking(durable.write, self._store.locate_intact(key), content)
        except OSError as error:
            raise VolumeUnreachable(f"the takeover cannot be recorded: {error}") from error

    async def measure(self, keys: Collection[str]) -> float:
        """Return the seconds for which none of the volumes has lost a write, at least."""
        pool = self._store.pool
        try:
            await pool.open()
            since_s = await self._store.run_blocking(lambda: max(map(self._read_since_s, keys)))
        except (OSError, PoolUnavailable, msgspec.DecodeError) as error:
            raise VolumeUnreachable(f"the time of the last takeover cannot be read: {error}") from error
        return min(read_stamp().boot_s - since_s, trio.current_time() - pool.mounted_at_s)

    def _read_since_s(self, key: str) -> float:
        """Return a time in seconds since the boot."""
        try:
            boot_id, since_s = msgspec.json.decode(self._store.locate_intact(key).read_bytes(), type=tuple[str, float])
        except FileNotFoundError:
            return 0.0
        return since_s if boot_id == read_stamp().boot_id else 0.0
