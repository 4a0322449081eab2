"""Stands in for btrfs with plain directories, so that pooled and replicated volumes need no root.

Only the ioctls and the programs `btrfs send` and `btrfs receive` are replaced. A snapshot is a copy, and a stream has
all files even if it has a parent, so keep volumes small. Limits and read-only flags are recorded, but not enforced.
Owners, hard links and extended attributes are not copied.
"""

import errno
import itertools
import os
import shutil
import socket
import stat
import uuid
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Any

import msgspec
import pytest
import trio
from msgspec import Struct
from msgspec.structs import replace

from runtime.volumes.mirrors import consistent_snapshots
from runtime.volumes.pool import btrfs, damage, quotas, scrub, support
from runtime.volumes.pool.btrfs import SubvolumeInfo
from runtime.volumes.sync import last_sync_record


class _Entry(Struct, frozen=True, array_like=True):
    """A file, directory or link. `data` is the content or the target."""

    path: bytes
    mode: int
    data: bytes
    mtime_ns: int


class _Stream(Struct, frozen=True):
    name: str
    uuid: str
    parent_uuid: str
    entries: list[_Entry]


@dataclass
class _Subvolume:
    """`descriptor` stays open, so that the inode is not reused. `digest` is that of the files at `ctransid`."""

    descriptor: int
    info: SubvolumeInfo
    digest: int
    limit_bytes: int | None = None


class SimulatedBtrfs:
    """The file systems of all nodes. `sync` is called wherever btrfs waits for the disk."""

    def __init__(self, nursery: trio.Nursery, sync: Callable[[], None]) -> None:
        self._nursery = nursery
        self._sync = sync
        self._subvolumes: dict[int, _Subvolume] = {}
        """By inode, which a rename keeps."""
        self._transactions = itertools.count(1)

    def install(self, patch: pytest.MonkeyPatch) -> None:
        for name in (
            "create_subvolume",
            "snapshot",
            "delete_subvolume",
            "find_subvolumes",
            "read_info",
            "is_subvolume",
        ):
            patch.setattr(btrfs, name, getattr(self, name))
        patch.setattr(btrfs, "has_nested_subvolumes", lambda path: any(self.find_subvolumes(path)))
        patch.setattr(btrfs, "sync", lambda path: self._sync())
        patch.setattr(btrfs, "count_allocated_chunk_bytes", lambda path: 0)
        patch.setattr(scrub, "count_device_errors", lambda root: 0)
        patch.setattr(scrub, "scrub", _scrub)
        patch.setattr(damage, "_read_with_direct_io", lambda name, folder, buffer: iter(()))
        patch.setattr(quotas, "set_limit", lambda path, limit: setattr(self._get(path), "limit_bytes", limit))
        patch.setattr(quotas, "read_usage", self._read_usage)
        patch.setattr(quotas, "maintain_quota_groups", lambda root, may_disable: None)
        patch.setattr(support, "detect_support", lambda directory, docker_host: support.PoolSupport("path"))
        patch.setattr(support, "needs_image_file", lambda root: False)
        patch.setattr(consistent_snapshots, "_snapshot_together", self._snapshot_together)
        patch.setattr(last_sync_record, "_can_store_in_xattrs", lambda directory: False)

    def close(self) -> None:
        for subvolume in self._subvolumes.values():
            os.close(subvolume.descriptor)

    def create_subvolume(self, path: Path) -> None:
        self._create(path, [_Entry(b"", stat.S_IFDIR | 0o755, b"", 0)])

    def snapshot(self, source: Path, target: Path, *, read_only: bool) -> None:
        self._copy(source, target, read_only=read_only)
        self._sync()

    def delete_subvolume(self, path: Path) -> None:
        self._get(path)
        for nested in list(self.find_subvolumes(path)):
            self.delete_subvolume(nested)
        subvolume = self._subvolumes.pop(path.lstat().st_ino)
        shutil.rmtree(path)
        os.close(subvolume.descriptor)

    def find_subvolumes(self, directory: Path) -> Iterator[Path]:
        for parent, folders, _ in os.walk(directory):
            for name in list(folders):
                if self.is_subvolume(Path(parent, name)):
                    folders.remove(name)
                    yield Path(parent, name)

    def read_info(self, path: Path) -> SubvolumeInfo:
        subvolume = self._get(path)
        if not subvolume.info.read_only:
            self._note_changes(subvolume, _read_tree(path))
        return subvolume.info

    def is_subvolume(self, path: Path) -> bool:
        with suppress(FileNotFoundError, NotADirectoryError):
            return os.lstat(path).st_ino in self._subvolumes
        return False

    def start_program(
        self, arguments: Sequence[str], *, stdin: Any, stdout: Any, stderr: IO[bytes], **_: object
    ) -> Any:
        """Stand in for `trio.lowlevel.open_process`, with the arguments that follow ``btrfs``."""
        match arguments:
            case ["send", "-q", "-p", parent, snapshot]:
                work, connection = partial(self._send, Path(snapshot), Path(parent)), stdout
            case ["send", "-q", snapshot]:
                work, connection = partial(self._send, Path(snapshot), None), stdout
            case ["receive", "-q", "--chroot", folder]:
                work, connection = partial(self._receive, Path(folder)), stdin
            case _:
                raise ValueError(f"expected `btrfs send` or `btrfs receive`, got {arguments}")
        program = _Program()
        self._nursery.start_soon(program.run, work, connection.dup(), stderr.fileno())
        return program

    def _get(self, path: Path) -> _Subvolume:
        if (subvolume := self._subvolumes.get(os.lstat(path).st_ino)) is None:
            raise OSError(errno.EINVAL, "expected a subvolume", str(path))
        return subvolume

    def _create(self, path: Path, entries: Sequence[_Entry], **fields: Any) -> None:
        _write_tree(path, entries)
        number, descriptor = next(self._transactions), os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        info = SubvolumeInfo(
            uuid=str(uuid.uuid4()),
            parent_uuid="",
            received_uuid="",
            generation=number,
            ctransid=number,
            otransid=number,
            read_only=False,
            id=number,
        )
        self._subvolumes[os.fstat(descriptor).st_ino] = _Subvolume(
            descriptor, replace(info, **fields), _digest(entries)
        )

    def _copy(self, source: Path, target: Path, *, read_only: bool) -> None:
        subvolume, entries = self._get(source), _read_tree(source)
        self._note_changes(subvolume, entries)
        self._create(
            target, entries, parent_uuid=subvolume.info.uuid, ctransid=subvolume.info.ctransid, read_only=read_only
        )

    def _snapshot_together(self, pairs: list[tuple[Path, Path]]) -> None:
        for source, target in pairs:
            self._copy(source, target, read_only=True)
        transaction = next(self._transactions)
        for _, target in pairs:
            self._get(target).info = replace(self._get(target).info, otransid=transaction)
        if pairs:
            self._sync()

    def _note_changes(self, subvolume: _Subvolume, entries: Sequence[_Entry]) -> None:
        if (digest := _digest(entries)) != subvolume.digest:
            number = next(self._transactions)
            subvolume.digest, subvolume.info = digest, replace(subvolume.info, ctransid=number, generation=number)

    def _read_usage(self, path: Path) -> quotas.QuotaUsage | None:
        limit_bytes = self._get(path).limit_bytes
        return (
            None if limit_bytes is None else quotas.QuotaUsage(sum(len(e.data) for e in _read_tree(path)), limit_bytes)
        )

    def _identify(self, snapshot: Path) -> str:
        info = self._get(snapshot).info
        return info.received_uuid or info.uuid

    async def _send(self, snapshot: Path, parent: Path | None, stream: trio.SocketStream) -> None:
        if not self._get(snapshot).info.read_only:
            raise OSError(f"subvolume {snapshot} is not read-only")
        parent_uuid = "" if parent is None else self._identify(parent)
        sent = _Stream(snapshot.name, self._identify(snapshot), parent_uuid, _read_tree(snapshot))
        await stream.send_all(msgspec.msgpack.encode(sent))

    async def _receive(self, folder: Path, stream: trio.SocketStream) -> None:
        sent = msgspec.msgpack.decode(b"".join([chunk async for chunk in stream]), type=_Stream)
        if sent.parent_uuid and sent.parent_uuid not in map(self._identify, self.find_subvolumes(folder)):
            raise OSError("cannot find parent subvolume")
        self._create(folder / sent.name, sent.entries, received_uuid=sent.uuid, read_only=True)


class _Program:
    """What the product uses of a `trio.Process`."""

    def __init__(self) -> None:
        self.returncode: int | None = None
        self._scope, self._ended = trio.CancelScope(), trio.Event()

    async def run(
        self, work: Callable[[trio.SocketStream], Awaitable[None]], connection: socket.socket, errors: int
    ) -> None:
        status = -9
        try:
            with self._scope, trio.socket.from_stdlib_socket(connection) as end:
                await work(trio.SocketStream(end))
                status = 0
        except (OSError, trio.BrokenResourceError, msgspec.DecodeError) as error:
            os.write(errors, f"ERROR: {error}\n".encode())
            status = 1
        finally:
            self.returncode = status
            self._ended.set()

    async def wait(self) -> int | None:
        await self._ended.wait()
        return self.returncode

    def kill(self) -> None:
        self._scope.cancel()


async def _scrub(root: Path) -> bool:
    await trio.lowlevel.checkpoint()
    return True


def _read_tree(root: Path) -> list[_Entry]:
    """Return the entries below `root` and itself, each directory before its content."""
    top = os.fsencode(root)
    entries, waiting = [], [b""]
    while waiting:
        path = waiting.pop()
        place = os.path.join(top, path)
        status, data = os.lstat(place), b""
        if stat.S_ISDIR(status.st_mode):
            waiting += (os.path.join(path, name) for name in sorted(os.listdir(place)))
        elif stat.S_ISLNK(status.st_mode):
            data = os.readlink(place)
        else:
            with open(place, "rb") as file:
                data = file.read()
        entries.append(_Entry(path, status.st_mode, data, status.st_mtime_ns))
    return entries


def _write_tree(root: Path, entries: Sequence[_Entry]) -> None:
    places = [os.path.join(os.fsencode(root), entry.path) for entry in entries]
    for place, entry in zip(places, entries, strict=True):
        if stat.S_ISDIR(entry.mode):
            os.mkdir(place)
        elif stat.S_ISLNK(entry.mode):
            os.symlink(entry.data, place)
        else:
            with open(place, "xb") as file:
                file.write(entry.data)
    for place, entry in zip(reversed(places), reversed(entries), strict=True):
        if not stat.S_ISLNK(entry.mode):
            os.chmod(place, stat.S_IMODE(entry.mode))
        if entry.mtime_ns:
            os.utime(place, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)


def _digest(entries: Sequence[_Entry]) -> int:
    """Without times: the kernel's ticks would decide whether a write counts."""
    return hash(tuple((entry.path, entry.mode, entry.data) for entry in entries))
