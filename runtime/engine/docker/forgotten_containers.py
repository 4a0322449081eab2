"""Finds containers that still write to a directory, although Docker no longer lists them.

With `live-restore`, containers outlive Docker. If it then starts with another image store or data root, it does not
know them, so their replacements would be second writers. Only the kernel still shows such a container: it has a cgroup
that is named after its id, and its processes have the directory mounted.
"""

import os
import re
from collections.abc import Awaitable, Callable, Collection, Iterator
from pathlib import Path

import anyio.to_thread
import psutil

from runtime.engine.base import ForgottenWriter
from runtime.engine.cgroups import Cgroups
from runtime.engine.errors import ContainerNotFound
from runtime.engine.system_reserve import GROUP, SLICE
from runtime.mountinfo import find_mount, split_mounts, unescape_path

_PARENT_GROUPS = (GROUP, SLICE, "docker", "system.slice")
"""The parents of containers' cgroups for both cgroup drivers, with and without the node's reserve."""
_CONTAINER_GROUP = re.compile(r"(?:docker-)?([0-9a-f]{64})(?:\.scope)?\Z")

_Place = tuple[str, Path]
"""A device number, and a path from the root of its file system. It is the same in all mount namespaces."""


async def find_forgotten_writer(
    cgroups: Cgroups, paths: Collection[str], inspect: Callable[[str], Awaitable[object]]
) -> ForgottenWriter | None:
    """Return a container that has one of `paths` or a part of it mounted for writing, and is unknown to `inspect`."""
    for writer in await anyio.to_thread.run_sync(lambda: list(_list_writers(cgroups, paths))):
        try:
            await inspect(writer.engine_id)
        except ContainerNotFound:
            # The container may also have been stopped and removed since it was listed.
            if await anyio.Path(cgroups.proc, str(writer.pid)).exists():
                return writer
    return None


def _list_writers(cgroups: Cgroups, paths: Collection[str]) -> Iterator[ForgottenWriter]:
    if not (containers := list(_list_container_groups(cgroups))):
        return
    own = (cgroups.proc / "self/mountinfo").read_text(errors="surrogateescape")
    places = {path: place for path in paths if (place := _locate(path, own)) is not None}
    for engine_id, group in containers:
        pids = _read_pids(group)
        mounted = next(filter(None, (_list_writable_mounts(cgroups.proc, pid) for pid in pids)), [])
        for path, (device, root) in places.items():
            if any(each == device and inner.is_relative_to(root) for each, inner in mounted):
                yield ForgottenWriter(engine_id=engine_id, pid=min(pids, key=_read_start_s), path=path)


def _list_container_groups(cgroups: Cgroups) -> Iterator[tuple[str, Path]]:
    for parent in _PARENT_GROUPS:
        try:
            groups = list(cgroups.folder("pids", parent).iterdir())
        except FileNotFoundError, PermissionError:
            continue
        yield from ((match[1], group) for group in groups if (match := _CONTAINER_GROUP.match(group.name)))


def _read_pids(group: Path) -> list[int]:
    """Return the processes of a cgroup and its descendants that are visible in this pid namespace."""
    pids: list[int] = []
    for folder, _, _ in os.walk(group):
        try:
            pids += filter(None, map(int, Path(folder, "cgroup.procs").read_text().split()))
        except OSError:
            continue  # The container has just been removed.
    return pids


def _locate(path: str, mountinfo: str) -> _Place | None:
    real = Path(os.path.realpath(path))
    if not (fields := find_mount(real, mountinfo)):
        return None
    return fields[2], unescape_path(fields[3]) / real.relative_to(unescape_path(fields[4]))


def _list_writable_mounts(proc: Path, pid: int) -> list[_Place]:
    try:
        mounts = split_mounts((proc / f"{pid}/mountinfo").read_text(errors="surrogateescape"))
    except OSError:
        return []  # The process has just exited.
    return [(fields[2], Path(unescape_path(fields[3]))) for fields in mounts if "rw" in fields[5].split(",")]


def _read_start_s(pid: int) -> float:
    try:
        return psutil.Process(pid).create_time()
    except psutil.NoSuchProcess:
        return float("inf")
