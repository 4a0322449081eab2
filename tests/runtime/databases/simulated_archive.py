"""An archiver's surroundings under a simulated clock: a store in memory with latency, and a server with commits."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import trio

from runtime.stores.store import StoredBackup, StoreError
from tests.runtime.databases.test_wal_archiver import OWNER, FakeServer

LATENCY_S = 0.1
PAGE = 1000


def run_threads_inline(monkeypatch):
    """A simulated clock jumps while a thread runs."""

    async def run_sync(function, *arguments, **_):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


class Bucket:
    """`mode` is `up`, `hanging` or `failing`. Without `has_batches`, each deletion is a request."""

    def __init__(self, *, has_batches=True):
        self.objects, self.mode, self.has_batches = {}, "up", has_batches

    async def request(self):
        await trio.sleep(LATENCY_S)
        while self.mode == "hanging":  # noqa: ASYNC110
            await trio.sleep(1)
        if self.mode == "failing":
            raise StoreError("no route")


class SlowStore:
    def __init__(self, bucket, folder):
        self._bucket, self._objects = bucket, bucket.objects.setdefault(folder, {})

    async def stored(self):
        names = list(self._objects)
        for _ in range(0, len(names) + 1, PAGE):
            await self._bucket.request()
        return [StoredBackup(name, 0) for name in names]

    async def clear(self, names, is_own):
        await self._bucket.request()

    async def write(self, name, pieces):
        data = b"".join([piece async for piece in pieces])
        await self._bucket.request()
        self._objects[name] = data

    async def remove_many(self, names):
        size = PAGE if self._bucket.has_batches else 1
        for start in range(0, len(names), size):
            await self._bucket.request()
            for name in names[start : start + size]:
                self._objects.pop(name, None)

    @asynccontextmanager
    async def read(self, name):
        async def pieces():
            yield self._objects[name]

        await self._bucket.request()
        yield pieces()


def make_backups(open_store):
    """Return what an archive needs of `VolumeBackups`. `open_store` takes a folder."""
    return SimpleNamespace(
        mark_owner=lambda schedule: OWNER,
        open_store=lambda spec, folder="": open_store(folder),
        find_passphrase=lambda spec: None,
    )


class TimedServer(FakeServer):
    """Has trio's clock, and remembers when it made its commits."""

    def __init__(self):
        self._times = []
        super().__init__()

    def commit(self, size_bytes):
        super().commit(size_bytes)
        self._times.append((len(self.wal), trio.current_time()))

    async def read_wal_clock(self):
        self.now_s = 1_800_000_000 + trio.current_time() - 1
        return await super().read_wal_clock()

    async def drop_slots(self, prefix, kept=()):
        self.slot = self.slot if kept else None

    async def keep_committing(self):
        while True:
            self.commit(10)
            await trio.sleep(1)

    def measure_lag_s(self):
        """Return the true age of the oldest commit that the archiver has not confirmed by the slot."""
        self._times = [each for each in self._times if each[0] > (self.slot or 0)]
        return trio.current_time() - self._times[0][1] if self._times else 0.0
