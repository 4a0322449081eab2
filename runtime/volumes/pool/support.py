"""Finds out whether this machine can have a pool that its engine sees. It changes nothing and starts no program."""

from __future__ import annotations

import os
import re
import shutil
import socket
import struct
from pathlib import Path
from typing import Literal

from msgspec import Struct

from runtime.volumes.pool import btrfs, image, loop, place

_CAP_SYS_ADMIN = 21
_PROC = Path("/proc")
_MODULES = Path("/lib/modules")
_CONNECT_S = 1.0


class Support(Struct, frozen=True):
    """`kind`: a directory on btrfs, or a file on a loop device. `problem`: why there is no pool; "" if there can be."""

    kind: Literal["", "path", "file"] = ""
    problem: str = ""


def examine(directory: Path, docker_host: str) -> Support:
    """Say what pool `directory` has or would get. `docker_host` is "" for the process engine.

    An engine that does not answer is no problem of the pool's.
    """
    try:
        return _examine(directory, docker_host)
    except OSError as error:
        return Support(problem=f"this machine cannot be examined: {error}")


def _examine(directory: Path, docker_host: str) -> Support:
    if docker_host and not docker_host.startswith("unix://"):
        return Support(problem="the container engine is reached over the network, and would not see the pool")
    if not _may_mount():
        return Support(problem="the daemon needs root with CAP_SYS_ADMIN, outside a user namespace")
    if place.is_detached(directory):
        return Support(problem=f"{directory.readlink()} is missing: mount its disk")
    existing = next(path for path in (directory, *directory.parents) if path.exists()).resolve()
    is_file = (directory / place.FILE).exists() or needs_file(directory / place.ROOT)
    problem = docker_host and _find_engine_problem(docker_host.removeprefix("unix://"), existing, mounts=is_file)
    problem = problem or _find_missing(is_file=is_file)
    return Support(problem=problem) if problem else Support("file" if is_file else "path")


def needs_file(root: Path) -> bool:
    """Whether a pool with its files at `root`, which need not exist, must be in a file. Raises OSError."""
    existing = next(path for path in (root, *root.parents) if path.exists()).resolve()
    if not btrfs.is_btrfs(existing):
        return True
    is_in_use = root.exists() and any(root.iterdir())
    return not is_in_use and is_below_subvolume(existing, (_PROC / "self/mountinfo").read_text())


def is_below_subvolume(directory: Path, mountinfo: str) -> bool:
    """Whether the mount with `directory` shows a plain folder of btrfs, as a bind mount may.

    `btrfs receive` takes the mount point for the top of a subvolume, and so refuses all increments there.
    """
    fields = _find_mount(directory, mountinfo)
    options = dict(option.partition("=")[::2] for option in fields[-1].split(",")) if fields else {}
    return "subvol" in options and options["subvol"] != fields[3]


def _may_mount() -> bool:
    capabilities = re.search(r"^CapEff:\s*(\w+)", (_PROC / "self/status").read_text(), re.MULTILINE)
    users = _PROC / "self/uid_map"
    is_real = not users.exists() or users.read_text().split() == ["0", "0", "4294967295"]
    return is_real and capabilities is not None and bool(int(capabilities[1], 16) >> _CAP_SYS_ADMIN & 1)


def _find_missing(*, is_file: bool) -> str:
    if is_file and not _has_btrfs():
        return "the kernel has no btrfs"
    if shutil.which("btrfs") is None or (is_file and shutil.which(image.MKFS) is None):
        return "the package btrfs-progs is not installed"
    if is_file and not loop.CONTROL.exists():
        return f"the disk is not btrfs, and this machine has no loop devices ({loop.CONTROL})"
    return ""


def _has_btrfs() -> bool:
    """The first mount loads the module."""
    is_loaded = "btrfs" in (_PROC / "filesystems").read_text().split()
    return is_loaded or any((_MODULES / os.uname().release / "kernel/fs/btrfs").glob("btrfs.ko*"))


def _find_engine_problem(socket_path: str, directory: Path, *, mounts: bool) -> str:
    """Return why the engine would not find the pool's files in `directory`, which is where the daemon `mounts` them."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_CONNECT_S)
        if connection.connect_ex(socket_path):
            return ""
        pid, uid, _ = struct.unpack("=iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    if uid != 0:
        return "the container engine is rootless, and would not see the pool"
    if pid == 0:
        return "the daemon runs in a container without `--pid host`, and cannot tell what the container engine sees"
    engine = _PROC / str(pid)
    if not engine.exists() or (engine / "ns/mnt").samefile(_PROC / "self/ns/mnt"):
        return ""
    seen = engine / "root" / directory.relative_to("/")
    if not seen.exists() or not seen.samefile(directory):
        return f"the container engine does not see the daemon's {directory}"
    own, other = ((process / "mountinfo").read_text() for process in (_PROC / "self", engine))
    if mounts and not is_propagated(directory, own, other):
        return (
            "the container engine does not see the daemon's mounts: remove settings such as PrivateTmp from its"
            " service, or mount the data directory into its container with `rshared`"
        )
    return ""


def is_propagated(directory: Path, own: str, other: str) -> bool:
    """Whether a mount below `directory` reaches another mount namespace, by the mountinfo of both (proc(5))."""
    groups = {tag.partition(":")[2] for tag in _find_tags(directory, own) if tag.startswith("shared:")}
    return any(tag.partition(":")[2] in groups for tag in _find_tags(directory, other))


def _find_tags(directory: Path, mountinfo: str) -> list[str]:
    """Return the tags, such as ``shared:1``, of the mount that has `directory`."""
    fields = _find_mount(directory, mountinfo)
    return fields[6 : fields.index("-", 6)] if fields else []


def _find_mount(directory: Path, mountinfo: str) -> list[str]:
    """Return the fields of the mount that has `directory`; empty if there is none."""
    found: list[str] = []
    depth = 0
    for fields in map(str.split, mountinfo.splitlines()):
        point = Path(re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), fields[4]))
        if directory.is_relative_to(point) and len(point.parts) >= depth:
            found, depth = fields, len(point.parts)
    return found
