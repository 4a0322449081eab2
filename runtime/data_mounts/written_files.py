"""Keeps the copies of writable config files on the node's disk, so that a replica's writes outlive its containers.

Each replica slot has one copy for each content that the config has had. An edit of the config therefore starts a new
copy, a rollback returns to the earlier one, and neither overwrites what a container wrote. Only copies that equal a
config are ever deleted.

Containers mount the copy itself. Those of version 0.8.0, and some of the process engine, mount the file in the
in-memory folder instead. That file is initialized from the copy, and `save` writes its changes back.

The methods block, and raise OSError.
"""

import hashlib
import os
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus import atomic_files
from consensus.model.secret_and_config_versions import MAX_BYTES
from runtime.data_mounts.memory_folder import label_for_containers
from runtime.data_mounts.plan import SecretOrConfigFile, path_on_node
from runtime.directory_listing import list_folder, read_entries
from runtime.peers.rpc import Service
from runtime.trees import remove_tree

_CONTENT, _RECORD = "content", "record.json"


class FileOwner(Struct, frozen=True, kw_only=True):
    """A container of a replica slot. `tenant` keeps a later tenant of the same namespace from getting its files."""

    tenant: str
    app: str
    slot: int
    container: str


class CopyRecord(Struct, frozen=True, kw_only=True):
    """The origin of a copy.

    Attributes:
        path: the file's path in the container.
        digest: the SHA-256 of the config that the copy began as.
        access: the mode, user and group that were last applied. Containers may have changed them since.
        is_from_memory: whether a container has written to the file in memory.
    """

    owner: FileOwner
    path: str
    digest: str
    access: tuple[int, int | None, int | None] | None = None
    is_from_memory: bool = False


class AttachedCopy(Struct, frozen=True, kw_only=True):
    """A copy that a container uses.

    Attributes:
        content: the file on disk.
        memory: the container's file in memory.
        marker: the file with the digest that `memory` had when it was last initialized or saved.
    """

    owner: FileOwner
    content: Path
    memory: Path
    marker: Path


class CopyQuery(Struct, frozen=True, kw_only=True):
    """Selects the copies of one config file of an app or job.

    Attributes:
        container: the name of an init container or sidecar; "" for the main container.
        digest: the SHA-256 of the config.
    """

    app: str
    container: str
    path: str
    digest: str


class WrittenCopy(Struct, frozen=True, kw_only=True):
    """A copy that differs from its config.

    Attributes:
        file: its path relative to the node's data directory.
        digest: the SHA-256 of its present content.
    """

    slot: int
    file: str
    digest: str


FIND_WRITTEN_COPIES = Service("node.find_written_copies", CopyQuery, list[WrittenCopy])
"""Peer service that returns the copies of a config file that containers have written to."""


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _overwrite(path: Path, data: bytes) -> None:
    """Write a file in place, because containers may have it mounted."""
    with path.open("r+b") as file:
        file.write(data)
        file.truncate()
        file.flush()
        os.fsync(file.fileno())


def _read_record(directory: Path) -> CopyRecord:
    try:
        return msgspec.json.decode((directory / _RECORD).read_bytes(), type=CopyRecord)
    except msgspec.DecodeError as error:
        raise OSError(f"{directory / _RECORD}: {error}") from error


def _write_record(directory: Path, record: CopyRecord) -> None:
    atomic_files.write(directory / _RECORD, msgspec.json.encode(record))


class WrittenFiles:
    """The copies in the directory `root`, which is created when needed."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def attach(
        self, owner: FileOwner, folder: Path, file: SecretOrConfigFile, original: bytes, *, mounts_memory: bool
    ) -> AttachedCopy:
        """Return the owner's copy of `file`, creating it from `original` if necessary.

        `folder` is the container's in-memory folder, in which the file must already exist.
        """
        record = CopyRecord(owner=owner, path=file.path, digest=_digest(original))
        directory = self.root / _digest(msgspec.json.encode([owner, file.path, record.digest]))[:24]
        copy = AttachedCopy(
            owner=owner,
            content=directory / _CONTENT,
            memory=path_on_node(folder, file.path),
            marker=folder / f".saved-{directory.name}",
        )
        if copy.content.exists():
            record = _read_record(directory)
        else:
            self.root.mkdir(mode=0o700, exist_ok=True)
            directory.mkdir(mode=0o700, exist_ok=True)
            _write_record(directory, record)
            atomic_files.write(copy.content, original)
            for parent in (self.root, self.root.parent):
                atomic_files.sync_directory(parent)
        if record.access != (access := (file.mode, file.uid, file.gid)):
            if os.geteuid() == 0:
                os.chown(copy.content, file.uid or 0, file.gid or 0)
            copy.content.chmod(file.mode)
            label_for_containers(copy.content)
            _write_record(directory, replace(record, access=access))
        if not copy.marker.exists():
            is_due = (mounts_memory or record.is_from_memory) and copy.memory.read_bytes() == original
            if (start := copy.content.read_bytes() if is_due else original) != original:
                _overwrite(copy.memory, start)
            copy.marker.write_text(_digest(start))
        self.save(copy)
        return copy

    def save(self, copy: AttachedCopy) -> None:
        """Write the changes of the file in memory to the disk, if there are any."""
        try:
            data, saved = copy.memory.read_bytes(), copy.marker.read_text()
        except FileNotFoundError:
            return
        if _digest(data) != saved:
            directory = copy.content.parent
            _write_record(directory, replace(_read_record(directory), is_from_memory=True))
            _overwrite(copy.content, data)
            copy.marker.write_text(_digest(data))

    def list_written(self, is_wanted: Callable[[CopyRecord], bool]) -> list[WrittenCopy]:
        """Return the selected copies that differ from their configs."""
        found = []
        for record, content in self._list_copies():
            if is_wanted(record) and content.exists():
                with content.open("rb") as file:
                    digest = hashlib.file_digest(file, "sha256").hexdigest()
                if digest != record.digest:
                    name = str(content.relative_to(self.root.parent))
                    found.append(WrittenCopy(slot=record.owner.slot, file=name, digest=digest))
        return found

    def remove_unchanged(
        self, attached: Collection[Path], may_be_used: Callable[[FileOwner], bool]
    ) -> list[tuple[CopyRecord, Path]]:
        """Remove the unused copies that hold no writes, and return the other unused ones with their files.

        A copy holds no writes if it equals its own config, or one that its app uses now.
        """
        found = list(self._list_copies())
        current = {(each.owner.app, each.digest) for each, content in found if content in attached}
        left = []
        for record, content in found:
            if content in attached or may_be_used(record.owner):
                continue
            if content.exists():
                digest = _digest(content.read_bytes()) if content.stat().st_size <= MAX_BYTES else ""
                if digest != record.digest and (record.owner.app, digest) not in current:
                    left.append((record, content))
                    continue
            remove_tree(content.parent)
        return left

    def _list_copies(self) -> Iterator[tuple[CopyRecord, Path]]:
        # A user may delete a copy at any time.
        for folder, record in read_entries(filter(Path.is_dir, list_folder(self.root)), _read_record):
            yield record, folder / _CONTENT
