"""A tmpfs-backed folder for the secrets and configs of containers, which does not survive a reboot."""

import ctypes
import errno
import os
import stat
from pathlib import Path

from msgspec import Struct

from runtime.mountinfo import split_mounts
from runtime.trees import remove_tree

_libc = ctypes.CDLL(None, use_errno=True)
_NOSUID, _NODEV = 2, 4
_DETACH = 2
_SELINUX = Path("/sys/fs/selinux/enforce")
_SELINUX_LABEL = "system_u:object_r:container_file_t:s0"
"""The SELinux label that lets confined containers open the files. The default tmpfs label does not."""
_MODE = 0o711
"""Lets other users traverse the folder but not list it. The subfolders have their own modes."""


def default_path(name: str) -> Path:
    """Return the default path of the in-memory folder `name` on this machine.

    Only root may write to `/run`, so other users get a path under `XDG_RUNTIME_DIR` or `/dev/shm`.
    """
    if os.geteuid() == 0:
        return Path("/run/hivemind") / name
    return Path(os.environ.get("XDG_RUNTIME_DIR") or "/dev/shm") / f"hivemind-{os.geteuid()}" / name


def node_memory_folder(cluster_id: str, node_id: str) -> MemoryFolder:
    """Return the in-memory folder of a node. Each node has its own, since several can share a machine."""
    return MemoryFolder(default_path(f"{cluster_id[:12]}-{node_id}"))


class NotInMemory(OSError):
    """Raised if this machine has no in-memory file system that the daemon may use."""


class MountPoint(Struct, frozen=True):
    """A mounted file system, parsed from a line of /proc/self/mountinfo (see proc_pid_mountinfo(5)).

    `receives` is True for a slave mount: mounts propagate to it from another mount namespace, but not in the opposite
    direction.
    """

    device: str
    file_system: str
    receives: bool


def find_mount_point(device: int, text: str) -> MountPoint | None:
    """Find the mount with the device number `device` in the mountinfo `text`; None if there is none."""
    wanted = f"{os.major(device)}:{os.minor(device)}"
    for fields in split_mounts(text):
        if fields[2] == wanted:
            separator = fields.index("-", 6)
            receives = any(field.startswith("master:") for field in fields[6:separator])
            return MountPoint(wanted, fields[separator + 1], receives)
    return None


class MemoryFolder:
    """An in-memory folder at `path`.

    The folder is a dedicated tmpfs. If the daemon may not mount file systems, it is a directory in an existing tmpfs
    instead. A dedicated tmpfs is never swapped out, if the kernel supports that (since Linux 6.4).
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def open(self) -> Path:
        """Create the folder if necessary, and return its path.

        Raises NotInMemory if the folder would be on a disk, and OSError for other failures.
        """
        if self.path.is_mount():
            return self.path
        self.path.mkdir(mode=_MODE, parents=True, exist_ok=True)
        for folder in (self.path.parent, self.path):
            # In a world-writable directory, another user may have created the folder first in order to read its
            # contents.
            found = folder.lstat()
            if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode):
                raise PermissionError(errno.EPERM, "expected a folder of the daemon's own user", str(folder))
        where = find_mount_point(self.path.stat().st_dev, Path("/proc/self/mountinfo").read_text())
        in_memory = where is not None and where.file_system == "tmpfs"
        if in_memory and where is not None and where.receives:
            # The container engine is in another mount namespace, and would not see a tmpfs mounted here.
            return self.path
        try:
            _mount_tmpfs(self.path)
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
        """Delete the folder and its contents, and unmount its tmpfs."""
        if not self.path.exists():
            return
        for entry in self.path.iterdir():
            remove_tree(entry)
        if self.path.is_mount() and _libc.umount2(os.fsencode(self.path), _DETACH):
            raise _make_errno_error(self.path)
        self.path.rmdir()


def label_for_containers(path: Path) -> None:
    """Let SELinux-confined containers open a file on disk. Raises OSError, unless the policy lacks the label."""
    if _SELINUX.exists():
        try:
            os.setxattr(path, "security.selinux", _SELINUX_LABEL.encode())
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
                raise


def _mount_tmpfs(path: Path) -> None:
    """Mount a tmpfs at `path`, omitting any options that the kernel or its SELinux policy rejects."""
    labels = (f",context={_SELINUX_LABEL}", "") if _SELINUX.exists() else ("",)
    for options in (f"mode={_MODE:o}{swap}{label}" for label in labels for swap in (",noswap", "")):
        if not _libc.mount(b"tmpfs", os.fsencode(path), b"tmpfs", _NOSUID | _NODEV, options.encode()):
            return
        if ctypes.get_errno() != errno.EINVAL:
            break
    raise _make_errno_error(path)


def _make_errno_error(path: Path) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number), str(path))
