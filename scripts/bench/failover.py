"""Compares the time without writes after the loss of the leader with etcd's and the last release's.

    .venv/bin/python -m scripts.bench.failover [--rounds 10] [--nodes 7] [--fsync 0.5]

Three clusters of seven real servers take turns, each with its default timeouts. Five of Hivemind's nodes vote, and all
of etcd's. The leader is killed, which closes its connections, or frozen, which looks like a machine without power. From
then on a client begins a write at each other node every 50 ms. The time ends when the slowest node has acknowledged a
write; it is infinite if that takes over a minute.

With --fsync, strace delays each fsync and fdatasync of the survivors, and writes begin less often.
"""

import argparse
import itertools
import math
import os
import random
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from statistics import median
from typing import Protocol

import httpx2
import trio

from scripts.bench.crowd import Crowd
from scripts.bench.etcd_client import EtcdClient, EtcdCluster
from scripts.bench.requirements import require_programs
from tests.support.addresses import free_addresses
from tests.support.leaders import wait_voters_chosen
from tests.support.released import LAST_RELEASE, released_program

FAULTS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
_WRITE_EVERY_S = 0.05
_TIMEOUT_S = 60.0
_ETCD_PORTS = (2379, 2380)

Write = Callable[[], Awaitable[bool]]
"""Makes one write, and returns whether it was acknowledged."""


class Servers(Protocol):
    """A cluster whose servers are numbered from 0."""

    @property
    def pids(self) -> Sequence[int]: ...

    async def find_leader(self) -> int: ...

    def connect(self, number: int) -> AbstractAsyncContextManager[Write]: ...

    async def restart(self, number: int) -> None:
        """Start a killed or frozen server anew, and wait until the cluster can lose another."""


class Hivemind:
    def __init__(self, crowd: Crowd) -> None:
        self._crowd = crowd
        self._numbers = itertools.count()
        wait_voters_chosen(crowd)

    @property
    def pids(self) -> Sequence[int]:
        return [node.pid for node in self._crowd.nodes]

    async def find_leader(self) -> int:
        return (await trio.to_thread.run_sync(self._crowd.find_leader)).number - 1

    @asynccontextmanager
    async def connect(self, number: int) -> AsyncIterator[Write]:
        async def write() -> bool:
            app = {"name": f"app-{next(self._numbers)}", "image": "hivemind/whoami", "replicas": 0}
            return (await client.post("/api/deploy", json=app)).is_success

        async with httpx2.AsyncClient(
            base_url=self._crowd.nodes[number].url,
            headers={"Authorization": f"Bearer {self._crowd.token}"},
            limits=httpx2.Limits(max_connections=None),
            timeout=_TIMEOUT_S,
            trust_env=False,
            verify=False,
        ) as client:
            yield write

    async def restart(self, number: int) -> None:
        node = self._crowd.nodes[number]
        await trio.to_thread.run_sync(node.kill9)
        node.start()
        await trio.to_thread.run_sync(wait_voters_chosen, self._crowd)


class Etcd:
    def __init__(self, cluster: EtcdCluster) -> None:
        self._cluster = cluster

    @property
    def pids(self) -> Sequence[int]:
        return self._cluster.pids

    async def find_leader(self) -> int:
        return self._cluster.addresses.index(await self._cluster.leader())

    @asynccontextmanager
    async def connect(self, number: int) -> AsyncIterator[Write]:
        async def write() -> bool:
            try:
                await client.put(b"key", b"value")
            except RuntimeError:
                return False
            return True

        await self._cluster.wait_following(number)
        async with EtcdClient(self._cluster.addresses[number], _ETCD_PORTS[0]) as client:
            yield write

    async def restart(self, number: int) -> None:
        await trio.to_thread.run_sync(self._cluster.restart, number)
        async with self.connect(number) as write:
            await time_first_write(write)


@contextmanager
def delay_syncs(pid: int, delay_s: float) -> Iterator[None]:
    """Delay each sync of a running process. A preloaded library would miss those of etcd, which does not use libc."""
    injection = f"inject=fsync,fdatasync:delay_enter={round(delay_s * 1e6)}"
    argv = ["strace", "-f", "-o", os.devnull, "-e", "trace=fsync,fdatasync", "-e", injection, "-p", str(pid)]
    with subprocess.Popen(argv, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert tracer.stderr is not None
            if "attached" not in (line := tracer.stderr.readline()):
                raise RuntimeError(line)
            yield
        finally:
            tracer.terminate()


async def time_first_write(write: Write, period_s: float = _WRITE_EVERY_S) -> float:
    """Begin writes until one is acknowledged, and return the seconds until then. Raises trio.TooSlowError."""
    began_s, acknowledged_s = trio.current_time(), []

    async def attempt() -> None:
        if await write():
            acknowledged_s.append(trio.current_time())

    with trio.fail_after(_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            while not acknowledged_s:
                nursery.start_soon(attempt)
                await trio.sleep(period_s)
            nursery.cancel_scope.cancel()
    return acknowledged_s[0] - began_s


async def time_slowest_node(writes: Sequence[Write], period_s: float = _WRITE_EVERY_S) -> float:
    """Return the seconds until each of `writes` has been acknowledged once, or infinity."""
    times_s: list[float] = []

    async def time_node(write: Write) -> None:
        try:
            times_s.append(await time_first_write(write, period_s))
        except trio.TooSlowError:
            times_s.append(math.inf)

    async with trio.open_nursery() as nursery:
        for write in writes:
            nursery.start_soon(time_node, write)
    return max(times_s)


async def measure(servers: Servers, fault: signal.Signals, fsync_s: float) -> float:
    """The seconds without writes at the slowest node, after the leader gets a signal."""
    leader = await servers.find_leader()
    async with AsyncExitStack() as clients:
        survivors = [number for number in range(len(servers.pids)) if number != leader]
        writes = [await clients.enter_async_context(servers.connect(number)) for number in survivors]
        for write in writes:
            await time_first_write(write)
        # Faults come at any point between two heartbeats.
        await trio.sleep(random.uniform(0.5, 1.0))
        if await servers.find_leader() != leader:
            raise RuntimeError("the leader changed without a fault: the machine is too busy for this benchmark")
        with ExitStack() as delays:
            for number in survivors if fsync_s else ():
                delays.enter_context(delay_syncs(servers.pids[number], fsync_s))
            os.kill(servers.pids[leader], fault)
            pause_s = await time_slowest_node(writes, max(_WRITE_EVERY_S, fsync_s / 2))
    await servers.restart(leader)
    return pause_s


async def compare(
    ours: Servers, peers: Mapping[str, Servers], faults: Sequence[str], rounds: int, fsync_s: float
) -> None:
    for fault in faults:
        results = [
            [await measure(each, FAULTS[fault], fsync_s) for each in (ours, *peers.values())] for _ in range(rounds)
        ]
        own_s, *others_s = zip(*results, strict=True)
        print(f"leader {fault}, slowest node: hivemind {_format_times(own_s)}")
        for name, other_s in zip(peers, others_s, strict=True):
            print(f"  {name} {_format_times(other_s)}: ratio {median(own_s) / median(other_s):.2f}", flush=True)
    print(f"medians of {rounds} rounds; load {os.getloadavg()[0]:.1f}")


def _format_times(times_s: Sequence[float]) -> str:
    return f"{median(times_s):.2f} s ({min(times_s):.2f} to {max(times_s):.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--nodes", type=int, default=7)
    parser.add_argument("--fsync", type=float, default=0.0, metavar="SECONDS")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    settings = parser.parse_args()
    require_programs("etcd", *(["strace"] if settings.fsync else []))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        tempfile.TemporaryDirectory(prefix="hivemind-failover-") as folder,
        EtcdCluster(Path(folder), free_addresses(settings.nodes, _ETCD_PORTS)).running() as etcd,
        Crowd(data_dir=Path(folder, "hivemind"), nodes=settings.nodes) as crowd,
        Crowd(
            data_dir=Path(folder, "released"),
            nodes=settings.nodes,
            program=released_program(Path(folder, "source"), LAST_RELEASE),
        ) as released,
    ):
        peers: dict[str, Servers] = {"etcd": Etcd(etcd), LAST_RELEASE: Hivemind(released)}
        trio.run(compare, Hivemind(crowd), peers, settings.faults, settings.rounds, settings.fsync)


if __name__ == "__main__":
    main()
