"""Read containers' cumulative CPU, memory and network usage from cgroups and /proc, bypassing the engine.

Sources: Linux admin guide, cgroup-v2 and cgroup-v1/memory; proc_pid_net(5).
"""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from runtime.engine import process_trees
from runtime.engine.base import ContainerState, ContainerUsage

_FILE_BYTES = 64 * 1024
"""A read size that is larger than any of these files."""


class _CgroupFiles(Struct, frozen=True):
    """The paths and formats of a cgroup's usage files. `cpu_unit` is the number of `cpu_field` units per second.

    `memory` is "" without the kernel's memory controller, as on Raspberry Pi OS.
    """

    cpu: str
    cpu_field: bytes
    cpu_unit: float
    memory: str
    detail: str
    cache_field: bytes

    def read(self) -> tuple[float, int]:
        """Return the CPU seconds and the memory bytes, excluding the page cache. Raises OSError or ValueError."""
        cpu_s = _parse_number_after(_read_kernel_file(self.cpu), self.cpu_field) / self.cpu_unit
        if not self.memory:
            return cpu_s, 0
        return cpu_s, max(
            0,
            int(_read_kernel_file(self.memory)) - _parse_number_after(_read_kernel_file(self.detail), self.cache_field),
        )


class _UsageFiles(Struct, frozen=True):
    """The cached locations of a container's usage files.

    `network` is its network directory in /proc, or "" if it uses the host's network.
    """

    pid: int
    group: _CgroupFiles | None
    network: str


class UsageReader:
    """Reads the usage of containers, caching the location of each container's files."""

    def __init__(self, *, proc: Path = Path("/proc"), groups: Path = Path("/sys/fs/cgroup")) -> None:
        self._proc = proc
        self._groups = groups
        self._known: dict[str, _UsageFiles] = {}

    def read(self, containers: Iterable[ContainerState]) -> dict[str, ContainerUsage]:
        """Return the usage of running containers by engine id, omitting any that have exited. Call it in a thread."""
        found: dict[str, ContainerUsage] = {}
        known: dict[str, _UsageFiles] = {}
        by_processes: dict[str, int] = {}
        own_network = _read_network_namespace(self._proc / "self")
        for container in containers:
            engine_id, pid = container.engine_id, container.pid
            if pid is None:
                continue
            before = self._known.get(engine_id)
            place = (
                before
                if before is not None and before.pid == pid
                else self._locate_usage_files(engine_id, pid, own_network)
            )
            known[engine_id] = place
            try:
                if place.group is not None:
                    cpu_s, memory_bytes = place.group.read()
                    found[engine_id] = ContainerUsage(cpu_s=cpu_s, memory_bytes=memory_bytes)
                if place.group is None or not place.group.memory:
                    by_processes[engine_id] = pid
            except OSError, ValueError:
                del known[engine_id]  # it has ended
        self._known = known
        if by_processes:
            for engine_id, (cpu_s, memory_bytes) in process_trees.usage(by_processes, self._proc).items():
                # A cgroup also counts the CPU time of processes that have ended.
                used = found.get(engine_id) or ContainerUsage(cpu_s=cpu_s, memory_bytes=0)
                found[engine_id] = replace(used, memory_bytes=memory_bytes)
        return {engine_id: _add_network_usage(used, known[engine_id].network) for engine_id, used in found.items()}

    def _locate_usage_files(self, engine_id: str, pid: int, own_network: str) -> _UsageFiles:
        process = self._proc / str(pid)
        network = _read_network_namespace(process)
        try:
            group = _locate_cgroup_files(process, engine_id, self._groups)
        except OSError, ValueError:
            group = None
        return _UsageFiles(pid, group, "" if network in ("", own_network) else str(process / "net"))


def _locate_cgroup_files(process: Path, engine_id: str, groups: Path) -> _CgroupFiles | None:
    """Locate the container's cgroup, or return None if it has none of its own. Raises OSError or ValueError."""
    paths = {name: path for name, path in _read_process_cgroups(process) if engine_id in path}
    if "" in paths and (folder := _find_cgroup_directory(groups, paths[""], engine_id)).exists():
        memory, detail = str(folder / "memory.current"), str(folder / "memory.stat")
        memory = memory if os.path.exists(memory) else ""
        return _CgroupFiles(str(folder / "cpu.stat"), b"usage_usec ", 1e6, memory, detail, b"\ninactive_file ")
    if "cpuacct" in paths and "memory" in paths:
        cpu = str(_find_cgroup_directory(groups / "cpuacct", paths["cpuacct"], engine_id) / "cpuacct.usage")
        folder = _find_cgroup_directory(groups / "memory", paths["memory"], engine_id)
        memory, detail = str(folder / "memory.usage_in_bytes"), str(folder / "memory.stat")
        return _CgroupFiles(cpu, b"", 1e9, memory, detail, b"\ntotal_inactive_file ")
    return None


def _read_process_cgroups(process: Path) -> Iterator[tuple[str, str]]:
    """Yield `(controller, cgroup path)` for a process. The controller is "" for cgroup v2, which unifies them."""
    for line in (process / "cgroup").read_text().splitlines():
        _, names, path = line.split(":", 2)
        for name in names.split(","):
            yield name, path


def _find_cgroup_directory(root: Path, path: str, engine_id: str) -> Path:
    """Return the container's cgroup directory. Its main process may be in a child cgroup, as with systemd inside."""
    after = path.index(engine_id) + len(engine_id)
    end = path.find("/", after)
    return root / path[: end if end >= 0 else None].lstrip("/")


def _read_kernel_file(path: str) -> bytes:
    """Read a kernel file, in a third of the time that `Path.read_bytes` takes."""
    file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.read(file, _FILE_BYTES)
    finally:
        os.close(file)


def _parse_number_after(content: bytes, field: bytes) -> int:
    """Parse the number that follows `field`. Raises ValueError."""
    start = content.index(field) + len(field)
    end = content.find(b"\n", start)
    return int(content[start : end if end >= 0 else None])


def _read_network_namespace(process: Path) -> str:
    try:
        return os.readlink(process / "ns/net")
    except OSError:
        return ""


def _add_network_usage(used: ContainerUsage, folder: str) -> ContainerUsage:
    if not folder:
        return used
    try:
        received, sent = read_traffic_bytes(folder)
        connections = _parse_accepted_connections(_read_kernel_file(f"{folder}/snmp"))
    except OSError, ValueError, IndexError:
        return used
    return replace(used, received_bytes=received, sent_bytes=sent, connections=connections)


def read_traffic_bytes(folder: str, interfaces: Iterable[bytes] | None = None) -> tuple[int, int]:
    """Return the bytes received and sent by `interfaces`, by default all except loopback.

    `folder` is a directory such as ``/proc/self/net``. Raises OSError or ValueError.
    """
    received, sent = 0, 0
    for line in _read_kernel_file(f"{folder}/dev").splitlines()[2:]:
        name, _, figures = line.partition(b":")
        name = name.strip()
        if name != b"lo" if interfaces is None else name in interfaces:
            fields = figures.split()
            received += int(fields[0])
            sent += int(fields[8])
    return received, sent


def _parse_accepted_connections(snmp: bytes) -> int:
    """Return the number of accepted TCP connections (``PassiveOpens``). Raises ValueError or IndexError."""
    start = snmp.index(b"\nTcp: ") + 1
    names, values = snmp[start:].split(b"\n", 2)[:2]
    return int(values.split()[names.split().index(b"PassiveOpens")])
