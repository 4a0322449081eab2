"""Those of the simulation's faults that the lab can cause, with the same interface."""

from collections.abc import Callable, Collection
from functools import partial

import trio

from tests.applications.histories.containers import EngineWatcher
from tests.applications.platforms import Hivemind
from tests.sim.cluster.histories.availability import Availability
from tests.sim.cluster.histories.record import Record

SUPPORTED = ("power-off", "crash", "freeze", "freeze-machine", "isolate", "cut-link")


class RealFaults:
    """Also keeps a watcher at each engine that has power, in `nursery`."""

    def __init__(self, platform: Hivemind, record: Record, availability: Availability, nursery: trio.Nursery) -> None:
        self._platform, self._cluster = platform, platform.cluster
        self._record, self._availability, self._nursery = record, availability, nursery
        self._watchers: dict[int, EngineWatcher] = {}
        self._repairs: list[Callable[[], object]] = []

    async def watch_engines(self) -> None:
        for host in self._platform.lab.hosts:
            if host.number not in self._watchers:
                watcher = self._watchers[host.number] = EngineWatcher(host, self._record, self._availability)
                await self._nursery.start(watcher.run)

    def power_off(self, number: int) -> None:
        """The storage pool loses what it has not written."""
        node = self._cluster.node(number)
        self._watchers.pop(number).power_off()
        node.host.pause("host")
        node.host.cut_power(node.data_dir)
        self._repairs.append(node.host.start_host)
        self._repairs.append(node.host.start_engine)
        self._repairs.append(partial(self._start_daemon, number))

    def kill_daemon(self, number: int) -> None:
        self._cluster.node(number).kill9()
        self._add([number], partial(self._start_daemon, number))

    def freeze(self, number: int, *, containers: bool = False) -> None:
        node = self._cluster.node(number)
        if containers:
            node.host.pause("host")
            self._add([number], node.host.resume)
        else:
            node.sigstop()
            self._add([number], node.sigcont)

    def isolate(self, number: int) -> None:
        self._cluster.node(number).host.cut()
        self._add([number], self._cluster.node(number).host.heal)

    def partition(self, senders: Collection[int], receivers: Collection[int]) -> None:
        self._platform.lab.partition(senders, receivers)
        self._add([*senders, *receivers], self._platform.lab.unpartition)

    async def repair(self) -> None:
        """End all faults in a thread, because a host takes seconds to boot."""
        with self._platform.trust_registry():
            await trio.to_thread.run_sync(self.heal_all)
        await self.watch_engines()

    def heal_all(self) -> None:
        while self._repairs:
            self._repairs.pop(0)()

    def _start_daemon(self, number: int) -> None:
        self._cluster.node(number).start()
        self._cluster.wait_ready([number])

    def _add(self, numbers: Collection[int], repair: Callable[[], object]) -> None:
        """The kernel's fence is not visible here. If it fails, the ledger finds that acknowledged rows are missing."""
        for container in self._record.containers:
            if container.is_running and container.node in numbers:
                container.process.is_fenced = True
        self._repairs.append(repair)
