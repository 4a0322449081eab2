"""Checks whether this machine can have a btrfs storage pool that its container engine can access.

The checks change nothing and start no programs.
"""

import os
import re
import shutil
import socket
import struct
from pathlib import Path
from typing import Literal

from msgspec import Struct

from runtime.mountinfo import find_mount
from runtime.volumes.pool import btrfs, image_file, location, loop_device

_CAP_SYS_ADMIN = 21
_PROC = Path("/proc")
_MODULES = Path("/lib/modules")
_CONNECT_S = 1.0


class PoolSupport(Struct, frozen=True):
    """The result of the check.

    `kind` is "path" for a directory on btrfs, or "file" for an image file on a loop device. `problem` says why no pool
    is possible, and is "" if one is.
    """

    kind: Literal["", "path", "file"] = ""
    problem: str = ""


def detect_support(directory: Path, docker_host: str) -> PoolSupport:
    """Return which kind of pool `directory` has or would get, or why it cannot have one.

    `docker_host` is "" for the process engine. An unresponsive engine does not count as a problem with the pool.
    """
    try:
        return _detect_support(directory, docker_host)
    except OSError as error:
        return PoolSupport(problem=f"this machine cannot be examined: {error}")


def _detect_support(directory: Path, docker_host: str) -> PoolSupport:
    if docker_host and not docker_host.startswith("unix://"):
        return PoolSupport(problem="the container engine is reached over the network, and would not see the pool")
    if not _has_mount_privilege():
        return PoolSupport(problem="the daemon needs root with CAP_SYS_ADMIN, outside a user namespace")
    if location.is_broken_link(directory):
        return PoolSupport(problem=f"{directory.readlink()} is missing: mount its disk")
    existing = next(path for path in (directory, *directory.parents) if path.exists()).resolve()
    is_file = (directory / location.FILE).exists() or needs_image_file(directory / location.ROOT)
    problem = docker_host and _find_engine_access_problem(docker_host.removeprefix("unix://"), existing, mounts=is_file)
    problem = problem or _find_missing_prerequisite(is_file=is_file)
    return PoolSupport(problem=problem) if problem else PoolSupport("file" if is_file else "path")


def needs_image_file(root: Path) -> bool:
    """Return whether a pool at `root`, which need not exist yet, requires an image file. Raises OSError."""
    existing = next(path for path in (root, *root.parents) if path.exists()).resolve()
    if not btrfs.is_btrfs(existing):
        return True
    is_in_use = root.exists() and any(root.iterdir())
    return not is_in_use and is_mount_root_plain_directory(existing, (_PROC / "self/mountinfo").read_text())


def is_mount_root_plain_directory(directory: Path, mountinfo: str) -> bool:
    """Return whether the mount containing `directory` is rooted at a plain btrfs directory, as a bind mount may be.

    `btrfs receive` assumes that the mount point is the root of a subvolume, so it rejects all incremental streams
    there.
    """
    fields = find_mount(directory, mountinfo)
    options = dict(option.partition("=")[::2] for option in fields[-1].split(",")) if fields else {}
    return "subvol" in options and options["subvol"] != fields[3]


def _has_mount_privilege() -> bool:
    capabilities = re.search(r"^CapEff:\s*(\w+)", (_PROC / "self/status").read_text(), re.MULTILINE)
    users = _PROC / "self/uid_map"
    is_real = not users.exists() or users.read_text().split() == ["0", "0", "4294967295"]
    return is_real and capabilities is not None and bool(int(capabilities[1], 16) >> _CAP_SYS_ADMIN & 1)


def _find_missing_prerequisite(*, is_file: bool) -> str:
    if is_file and not _kernel_supports_btrfs():
        return "the kernel has no btrfs"
    if shutil.which("btrfs") is None or (is_file and shutil.which(image_file.MKFS) is None):
        return "the package btrfs-progs is not installed"
    if is_file and not loop_device.CONTROL.exists():
        return f"the disk is not btrfs, and this machine has no loop devices ({loop_device.CONTROL})"
    return ""


def _kernel_supports_btrfs() -> bool:
    """Return whether the kernel supports btrfs. The module need not be loaded, since the first mount loads it."""
    is_loaded = "btrfs" in (_PROC / "filesystems").read_text().split()
    return is_loaded or any((_MODULES / os.uname().release / "kernel/fs/btrfs").glob("btrfs.ko*"))


def _find_engine_access_problem(socket_path: str, directory: Path, *, mounts: bool) -> str:
    """Return why the engine could not access the pool's files in `directory`, or "" if it can.

    `mounts` says whether the daemon mounts an image file there.
    """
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
    if mounts and not is_mount_propagated(directory, own, other):
        return (
            "the container engine does not see the daemon's mounts: remove settings such as PrivateTmp from its"
            " service, or mount the data directory into its container with `rshared`"
        )
    return ""


def is_mount_propagated(directory: Path, own: str, other: str) -> bool:
    """Return whether a mount under `directory` propagates to another mount namespace.

    `own` and `other` are the mountinfo texts of the two namespaces; see proc(5).
    """
    groups = {tag.partition(":")[2] for tag in _find_propagation_tags(directory, own) if tag.startswith("shared:")}
    return any(tag.partition(":")[2] in groups for tag in _find_propagation_tags(directory, other))


def _find_propagation_tags(directory: Path, mountinfo: str) -> list[str]:
    """Return the propagation tags, such as ``shared:1``, of the mount that contains `directory`."""
    fields = find_mount(directory, mountinfo)
    return fields[6 : fields.index("-", 6)] if fields else []
