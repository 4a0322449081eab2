"""Replaces what a daemon with a seed gets from its machine: clocks, metrics, disks, btrfs, fences and the freezer."""

import errno
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psutil
import pytest
import trio

from consensus import clock
from hivemind.cluster import clock_watch
from hivemind.node import daemon
from hivemind.node.components import cluster, fences
from hivemind.reboots import machine_rebooter
from runtime.engine.base import ContainerState, ContainerUsage
from runtime.network import occupied_port_reporter
from runtime.node import disks
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.store import StoreError
from runtime.usage_history import sampler
from runtime.volumes import freezer
from runtime.volumes.fence.interface import FenceError
from runtime.volumes.mirrors import lag_clock
from tests.support.simulated.btrfs import SimulatedBtrfs
from tests.support.simulated.engine import SimulatedEngine
from tests.support.simulated.fence import SimulatedFence
from tests.support.simulated.host import current_host, get_host
from tests.support.simulated.lockstep import LockstepLoop
from tests.support.simulated.programs import Process

_GIB = 1 << 30


def replace_kernel(stack: ExitStack, loop: LockstepLoop, get_engine: Callable[[], SimulatedEngine]) -> None:
    """Replace all of it until `stack` closes. `get_engine` returns that of the calling daemon."""
    patch = stack.enter_context(pytest.MonkeyPatch.context())

    def sync(*_: object) -> None:
        if (host := current_host.get()) is not None:
            loop.pause_worker(host.fsync_s)

    btrfs, open_process = SimulatedBtrfs(loop.nursery, sync), trio.lowlevel.open_process
    btrfs.install(patch)
    stack.callback(btrfs.close)

    async def start_program(command: Sequence[str], **options: Any) -> Any:
        match command:
            case ["btrfs", *arguments]:
                await trio.lowlevel.checkpoint()
                return btrfs.start_program(arguments, **options)
            case ["sh", "-c", _, "freeze", longest_s, *switches]:
                await trio.lowlevel.checkpoint()
                return _FreezerShell(loop, get_engine(), float(longest_s), [Path(each) for each in switches])
        return await open_process(command, **options)

    async def reset_connections(*_: object) -> int:
        return 0

    patch.setattr(trio.lowlevel, "open_process", start_program)
    patch.setattr(
        freezer, "_find_freezer_file", lambda container: get_engine().locate_cgroup(container) / "cgroup.freeze"
    )
    patch.setattr(fences, "LinuxKernel", lambda: _FenceKernel(get_engine()))
    patch.setattr(fences, "_find_fencing_blocker", lambda core: "")
    patch.setattr(fences, "reset_connections", reset_connections)
    for name in ("fsync", "fdatasync", "sync"):
        patch.setattr(os, name, sync)
    _replace_clocks(patch, loop)
    _fix_metrics(patch)
    _sort_directories(patch)
    _guard_backup_targets(patch)
    _create_backup_folders_instantly(patch)


def _replace_clocks(patch: pytest.MonkeyPatch, loop: LockstepLoop) -> None:
    read_clock = time.clock_gettime

    def read_host_clock(number: int) -> float:
        host = current_host.get()
        if host is None or number != time.CLOCK_BOOTTIME:
            return read_clock(number)
        return loop.elapsed_s() - host.booted_at_s

    patch.setattr(time, "clock_gettime", read_host_clock)
    for module in (clock, cluster, daemon):
        patch.setattr(module, "CLOCK", _HostClock())
    patch.setattr(clock_watch, "is_clock_synchronised", lambda: True)
    patch.setattr(lag_clock, "_read_boot_id", lambda: get_host().boot_id)
    patch.setattr(machine_rebooter, "read_boot_id", lambda: get_host().boot_id)


class _HostClock:
    """Leads to the `Clock` of the calling daemon."""

    _outside = clock.Clock()

    def __getattr__(self, name: str) -> Any:
        host = current_host.get()
        return getattr(self._outside if host is None else host.clock, name)


def _fix_metrics(patch: pytest.MonkeyPatch) -> None:
    """Other processes of this machine must not affect placements, conditions or alerts."""
    disk = SimpleNamespace(total=100 * _GIB, free=80 * _GIB, used=20 * _GIB, percent=20.0)
    patch.setattr(disks, "measure_disk", lambda path: disks.DiskSpace(disk.total, disk.free))
    patch.setattr(psutil, "disk_usage", lambda path: disk)
    patch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(total=16 * _GIB, available=12 * _GIB))
    patch.setattr(psutil, "cpu_percent", lambda interval: 5.0)
    patch.setattr(os, "getloadavg", lambda: (0.1, 0.1, 0.1))
    patch.setattr(sampler, "read_host_usage", lambda: ContainerUsage(cpu_s=0.0, memory_bytes=4 * _GIB))
    patch.setattr(occupied_port_reporter, "list_listening_ports", lambda *_: ())
    no_kills = SimpleNamespace(poll=lambda: None, close=lambda: None)
    patch.setattr(cluster, "OomKillDetector", lambda look_back: no_kills)


def _sort_directories(patch: pytest.MonkeyPatch) -> None:
    """Each file system has its own order of entries."""
    listdir, scandir = os.listdir, os.scandir

    def scan_sorted(*path: Any) -> Any:
        return scandir(*path) if current_host.get() is None else _SortedEntries(scandir(*path))

    patch.setattr(os, "listdir", lambda *path: sorted(listdir(*path)))
    patch.setattr(os, "scandir", scan_sorted)


class _SortedEntries(AbstractContextManager["_SortedEntries"], Iterator[os.DirEntry[str]]):
    def __init__(self, entries: Any) -> None:
        with entries:
            self._entries: Iterator[os.DirEntry[str]] = iter(sorted(entries, key=lambda entry: entry.name))

    def __next__(self) -> os.DirEntry[str]:
        return next(self._entries)

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._entries = iter(())


def _guard_backup_targets(patch: pytest.MonkeyPatch) -> None:
    """Every operation on a directory target enters `_translate_store_errors`. It fails as on a share whose server is
    down.
    """
    translate_errors = DirectoryStore._translate_store_errors

    def fail_if_blocked(store: DirectoryStore) -> AbstractContextManager[None]:
        if (host := current_host.get()) is not None and host.backup_target_blocks:
            raise StoreError(f"directory {store._folder}: {os.strerror(errno.EHOSTDOWN)}")
        return translate_errors(store)

    patch.setattr(DirectoryStore, "_translate_store_errors", fail_if_blocked)


def _create_backup_folders_instantly(patch: pytest.MonkeyPatch) -> None:
    """A pack's folder is named after its hash, which covers real inode numbers and file times.

    So no seed decides whether the folder already exists, and its `fsync` must take no simulated time.
    """
    create_folder = DirectoryStore._create_folder

    def create_outside_host(store: DirectoryStore) -> None:
        token = current_host.set(None)
        try:
            create_folder(store)
        finally:
            current_host.reset(token)

    patch.setattr(DirectoryStore, "_create_folder", create_outside_host)


class _FenceKernel:
    """The `Kernel` of the fences."""

    def __init__(self, engine: SimulatedEngine) -> None:
        self._engine = engine

    def check_support(self) -> None:
        """Every simulated machine can have fences."""

    def identify_network(self, container: ContainerState) -> int:
        return self._find(container).fence.number

    def open(self, container: ContainerState, network: int) -> SimulatedFence:
        return self._find(container).fence

    def _find(self, container: ContainerState) -> Process:
        process = self._engine.processes.get(container.engine_id)
        if process is None or process.ended.is_set():
            raise FenceError(f"the daemon does not see the process of {container.name}")
        return process


class _FreezerShell:
    """Stands in for the shell of `freezer.freeze`, and for its pipes. It thaws when its input ends, or at a limit."""

    def __init__(self, loop: LockstepLoop, engine: SimulatedEngine, longest_s: float, switches: list[Path]) -> None:
        self.stdin = self.stdout = self
        self._closed, self._ended = trio.Event(), trio.Event()
        thaws = ExitStack()
        for folder in (switch.parent for switch in switches):
            if (process := engine.processes.get(folder.name)) is not None and not process.ended.is_set():
                thaws.callback(process.freeze())
                folder.mkdir(parents=True, exist_ok=True)
                (folder / "cgroup.events").write_text("frozen 1\n")
                thaws.callback((folder / "cgroup.events").write_text, "frozen 0\n")
        loop.start_detached(self._thaw, thaws, longest_s)

    async def _thaw(self, thaws: ExitStack, longest_s: float) -> None:
        with thaws, trio.move_on_after(longest_s):
            thaws.callback(self._ended.set)
            await self._closed.wait()

    async def receive_some(self) -> bytes:
        await trio.lowlevel.checkpoint()
        return b"\n"

    async def aclose(self) -> None:
        self._closed.set()

    async def wait(self) -> int:
        await self._ended.wait()
        return 0
