"""Writes the secret and config files of one container."""

import errno
import os
import secrets
import shutil
import struct
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from runtime.data_mounts.plan import DataMountPlan, SecretOrConfigFile, SecretOrConfigVersion, path_on_node

VARIABLES = "variables.json"
"""The file with the container's environment variables that have secret values."""
_WRITTEN = "written.json"
"""The file that records the version from which each writable file was initialized."""
_EMPTY_FILE = 0o644
_SHOWN_FOLDER = 0o755
_PASSABLE_FOLDER = 0o711
_PRIVATE_FOLDER = 0o700
_PRIVATE_FILE = 0o600
_ACL_VERSION = 2
_OWNER, _USER, _GROUP, _MASK, _OTHER = 1, 2, 4, 16, 32

Value = Callable[[SecretOrConfigVersion], bytes]


def write(folder: Path, plan: DataMountPlan, value: Value, *, reader: int | None = None) -> list[SecretOrConfigFile]:
    """Write the files and variables of `plan`, and return the files whose content changed.

    Files that are no longer in the plan are removed. No other user of the machine can read any of them, except the user
    `reader`. Raises OSError, NotText, and any error from `value`.
    """
    folder.parent.mkdir(mode=_PASSABLE_FOLDER, exist_ok=True)
    folder.mkdir(mode=_PRIVATE_FOLDER, exist_ok=True)
    if reader is not None:
        _allow_traversal(folder, reader)
    if plan.variables:
        texts = {name: _text(version, value(version)) for name, version in plan.variables.items()}
        _replace_atomically(folder, folder / VARIABLES, msgspec.json.encode(texts), _PRIVATE_FILE)
    begun = _read_written_versions(folder)
    due = [file for file in plan.files if not (file.writable and begun.get(file.path) == file.value)]
    changed = [file for file in due if _write_data_file(folder, file, value(file.value))]
    if any(file.writable for file in due):
        versions = {file.path: file.value for file in plan.files if file.writable}
        _replace_atomically(folder, folder / _WRITTEN, msgspec.json.encode(versions), _PRIVATE_FILE)
    _create_empty_entries(folder, plan)
    paths = (*(file.path for file in plan.files), *plan.empty_files, *plan.folders)
    _remove_unplanned_files(folder, (path_on_node(folder, path) for path in paths))
    return changed


def _read_written_versions(folder: Path) -> dict[str, SecretOrConfigVersion]:
    try:
        return msgspec.json.decode((folder / _WRITTEN).read_bytes(), type=dict[str, SecretOrConfigVersion])
    except FileNotFoundError:
        return {}


def _create_empty_entries(folder: Path, plan: DataMountPlan) -> None:
    """Create the empty files and folders. The process engine replaces those that are mount points with symlinks."""
    for path in (path_on_node(folder, each) for each in (*plan.empty_files, *plan.folders)):
        _refuse_symlinks_in_path(folder, path.parent)
    for path in (path_on_node(folder, each) for each in plan.empty_files):
        if not os.path.lexists(path):
            _make_readable_folder(folder, path.parent)
            _replace_atomically(folder, path, b"", _EMPTY_FILE)
    for path in (path_on_node(folder, each) for each in plan.folders):
        if not os.path.lexists(path):
            _make_readable_folder(folder, path)


def _refuse_symlinks_in_path(folder: Path, path: Path) -> None:
    """Raise OSError if `path` leads through a symlink, whose target containers might be able to write to."""
    while path != folder:
        if path.is_symlink():
            raise OSError(errno.ELOOP, "the process engine cannot put it inside another mount", path.name)
        path = path.parent


def _allow_traversal(folder: Path, user: int) -> None:
    """Let `user` traverse the folder, using an access control list. See acl(5) and linux/posix_acl_xattr.h.

    If the user owned the folder instead, they could replace a file with a symlink, which the daemon would follow.
    """
    if user != os.geteuid():
        everybody, passes = 0xFFFFFFFF, 1
        entries = ((_OWNER, 7, everybody), (_USER, passes, user), (_GROUP, 0, everybody), (_MASK, passes, everybody))
        packed = (struct.pack("<HHI", *entry) for entry in (*entries, (_OTHER, 0, everybody)))
        os.setxattr(folder, "system.posix_acl_access", struct.pack("<I", _ACL_VERSION) + b"".join(packed))


class NotText(ValueError):
    """The value for an environment variable is not text."""


def _text(version: SecretOrConfigVersion, value: bytes) -> str:
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise NotText(f"{version} is not text, so it cannot be a variable: use a file")
    return text


def _write_data_file(folder: Path, file: SecretOrConfigFile, content: bytes) -> bool:
    path = path_on_node(folder, file.path)
    _refuse_symlinks_in_path(folder, path)
    if file.writable and os.geteuid() != 0:
        # Compose files make most files writable needlessly, so failing to set their owner must not keep a container
        # from starting.
        file = replace(file, uid=None, gid=None)
    _make_readable_folder(folder, path.parent)
    if not path.exists():
        _replace_atomically(folder, path, content, file.mode, file.uid, file.gid)
        return True
    differs = path.read_bytes() != content
    if not file.in_place:
        if differs or not _has_owner_and_mode(path, file):
            _replace_atomically(folder, path, content, file.mode, file.uid, file.gid)
        return differs
    if differs:
        if not os.access(path, os.W_OK):
            # A daemon without root cannot write its own read-only file. The mode is put back below.
            path.chmod(file.mode | 0o200)
        descriptor = os.open(path, os.O_WRONLY)
        try:
            # The file is never empty in between: a reader sees the old text, the new text, or briefly a mix of both.
            os.pwrite(descriptor, content, 0)
            os.ftruncate(descriptor, len(content))
        finally:
            os.close(descriptor)
    if not _has_owner_and_mode(path, file):
        _set_owner(path, file.uid, file.gid)
        path.chmod(file.mode)
    return differs


def _has_owner_and_mode(path: Path, file: SecretOrConfigFile) -> bool:
    found = path.stat()
    return (found.st_uid, found.st_gid, found.st_mode & 0o777) == (
        _uid_or_daemon_uid(file.uid),
        _gid_or_daemon_gid(file.gid),
        file.mode,
    )


def _set_owner(file: Path | int, uid: int | None, gid: int | None) -> None:
    try:
        os.chown(file, _uid_or_daemon_uid(uid), _gid_or_daemon_gid(gid))
    except PermissionError as error:
        raise PermissionError(error.errno, f"uid {uid}, gid {gid}: the daemon must run as root to set them") from error


def _uid_or_daemon_uid(uid: int | None) -> int:
    return os.geteuid() if uid is None else uid


def _gid_or_daemon_gid(gid: int | None) -> int:
    return os.getegid() if gid is None else gid


def _replace_atomically(
    folder: Path, path: Path, content: bytes, mode: int, uid: int | None = None, gid: int | None = None
) -> None:
    """Replace the file atomically. The new file is prepared outside the folders that containers can see."""
    new = folder / f".{secrets.token_hex(8)}"
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _PRIVATE_FILE)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            if uid is not None or gid is not None:
                _set_owner(descriptor, uid, gid)
            os.fchmod(descriptor, mode)
        new.replace(path)
    except BaseException:
        new.unlink(missing_ok=True)
        raise


def _make_readable_folder(folder: Path, path: Path) -> None:
    """Create the folder `path` below `folder`, readable by every user in the container."""
    if path != folder and not path.exists():
        _make_readable_folder(folder, path.parent)
        path.mkdir()
        path.chmod(_SHOWN_FOLDER)


def _remove_unplanned_files(folder: Path, kept: Iterable[Path]) -> None:
    wanted = set(kept)
    for root, _, names in os.walk(path_on_node(folder, "/")):
        for name in names:
            if (path := Path(root, name)) not in wanted:
                path.unlink(missing_ok=True)


def remove(folder: Path) -> None:
    """Remove the files of a task."""
    shutil.rmtree(folder, ignore_errors=True)
