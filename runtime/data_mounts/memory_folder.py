"""A folder that is in memory, and so is gone when the machine restarts."""

from __future__ import annotations

import ctypes
import errno
import os
import stat
from pathlib import Path

from msgspec import Struct

from runtime.trees import remove_tree

_libc = ctypes.CDLL(None, use_errno=True)
_NOSUID, _NODEV = 2, 4
_DETACH = 2
_SELINUX = Path("/sys/fs/selinux/enforce")
_SELINUX_LABEL = "system_u:object_r:container_file_t:s0"
"""Confined containers may open files with this label, and not those with a tmpfs's own."""
_MODE = 0o711
"""Other users may pass to the folders below, which have modes of their own, but cannot list them."""


def usual_path(name: str) -> Path:
    """The path for the folder `name` on this machine. Only root may write to `/run`."""
    if os.geteuid() == 0:
        return Path("/run/hivemind") / name
    return Path(os.environ.get("XDG_RUNTIME_DIR") or "/dev/shm") / f"hivemind-{os.geteuid()}" / name


def folder_of_node(cluster_id: str, node_id: str) -> MemoryFolder:
    """The folder of a node, of which several can be on one machine."""
    return MemoryFolder(usual_path(f"{cluster_id[:12]}-{node_id}"))


class NotInMemory(OSError):
    """This machine has no file system in memory that the daemon may use."""


class MountPoint(Struct, frozen=True):
    """A line of /proc/self/mountinfo (proc_pid_mountinfo(5)).

    `receives` is whether mounts come here from another mount namespace, which then does not see those made here.
    """

    device: str
    file_system: str
    receives: bool


def mount_point(device: int, text: str) -> MountPoint | None:
    """The mounted file system with the device number `device`, by the content of mountinfo."""
    wanted = f"{os.major(device)}:{os.minor(device)}"
    for line in text.splitlines():
        before, _, after = line.partition(" - ")
        fields = before.split(" ")
        if fields[2] == wanted:
            receives = any(field.startswith("master:") for field in fields[6:])
            return MountPoint(wanted, after.split(" ")[0], receives)
    return None


class MemoryFolder:
    """The folder at `path`: a tmpfs of its own, or a part of one where the daemon may not mount file systems.

    Its own tmpfs is never written to swap, if the kernel can do that (since 6.4).
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def open(self) -> Path:
        """Create the folder if necessary, and return it. Raises OSError; NotInMemory if it would be on a disk."""
        if self.path.is_mount():
            return self.path
        self.path.mkdir(mode=_MODE, parents=True, exist_ok=True)
        for folder in (self.path.parent, self.path):
            # Where everybody may create folders, another user can have made this one first, to read what is in it.
            found = folder.lstat()
            if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode):
                raise PermissionError(errno.EPERM, "expected a folder of the daemon's own user", str(folder))
        where = mount_point(self.path.stat().st_dev, Path("/proc/self/mountinfo").read_text())
        in_memory = where is not None and where.file_system == "tmpfs"
        if in_memory and where is not None and where.receives:
            # The engine is in another mount namespace, and would not see a file system that is mounted here.
            return self.path
        try:
            _mount(self.path)
        except PermissionError as error:
            if not in_memory:
                kind = "an unknown file system" if where is None else where.file_system
                raise NotInMemory(
                    errno.EPERM, f"{self.path} is on {kind}, and the daemon may not mount a tmpfs there"
                ) from error
        return self.path

    def close(self) -> None:
        """Remove the folder if it is empty."""
        if self.path.exists() and not any(self.path.iterdir()):
            self.remove()

    def remove(self) -> None:
        """Remove the folder with all that is in it."""
        if not self.path.exists():
            return
        for entry in self.path.iterdir():
            remove_tree(entry)
        if self.path.is_mount() and _libc.umount2(os.fsencode(self.path), _DETACH):
            raise _error(self.path)
        self.path.rmdir()


def _mount(path: Path) -> None:
    """Mount a tmpfs, with those options that this kernel and its SELinux policy know."""
    labels = (f",context={_SELINUX_LABEL}", "") if _SELINUX.exists() else ("",)
    for options in (f"mode={_MODE:o}{swap}{label}" for label in labels for swap in (",noswap", "")):
        if not _libc.mount(b"tmpfs", os.fsencode(path), b"tmpfs", _NOSUID | _NODEV, options.encode()):
            return
        if ctypes.get_errno() != errno.EINVAL:
            break
    raise _error(path)


def _error(path: Path) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number), str(path))
