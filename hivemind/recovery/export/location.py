"""A directory or a place in S3 with backups, and the passphrase for its objects."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import trio
from msgspec.structs import replace

from consensus.model.backup import S3Target
from hivemind.recovery.export.point import ExportError
from runtime.volumes.archive import ArchiveError
from runtime.volumes.backups.directory_store import DirectoryStore
from runtime.volumes.backups.s3_store import S3Store
from runtime.volumes.backups.store import BackupStore, StoreError
from runtime.volumes.backups.stored_pieces import read_stored
from runtime.volumes.results import ArchiveRefused, VolumeError


class Location(ABC):
    """A schedule's target, or the folder of one schedule in it. `name` is the last part of its path."""

    name: str

    @abstractmethod
    def open(self, *folders: str) -> BackupStore:
        """Return the objects in a folder below the location; "" is the location itself."""

    @abstractmethod
    async def list_folders(self) -> list[str]:
        """Raises StoreError."""


class DirectoryLocation(Location):
    def __init__(self, path: Path) -> None:
        self._path = path
        self.name = path.resolve().name

    def open(self, *folders: str) -> BackupStore:
        return DirectoryStore(str(self._path), "/".join(filter(None, folders)))

    async def list_folders(self) -> list[str]:
        try:
            names = await trio.to_thread.run_sync(os.listdir, self._path)
        except OSError as error:
            raise StoreError(f"directory {self._path}: {error.strerror}") from error
        return [name for name in names if os.path.isdir(self._path / name)]  # noqa: ASYNC240 (nothing else runs)


class S3Location(Location):
    def __init__(self, target: S3Target, secret_key: str | None) -> None:
        self._target, self._secret_key = replace(target, prefix=""), secret_key
        self._prefix = target.prefix.removesuffix("/")
        self.name = self._prefix.rpartition("/")[2] or target.bucket

    def open(self, *folders: str) -> _S3Folder:
        return _S3Folder(self._target, self._secret_key, "/".join(filter(None, (self._prefix, *folders))))

    async def list_folders(self) -> list[str]:
        return await self.open().list_folders()


class _S3Folder(S3Store):
    """Also stands for the top of a bucket, where no schedule writes."""

    def __init__(self, target: S3Target, secret_key: str | None, path: str) -> None:
        super().__init__(target, secret_key, path)
        self._prefix = f"{path}/" if path else ""

    async def list_folders(self) -> list[str]:
        def list_prefixes() -> list[str]:
            listing = self._client().get_paginator("list_objects_v2")
            pages = listing.paginate(Bucket=self._target.bucket, Prefix=self._prefix, Delimiter="/")
            return [each["Prefix"] for page in pages for each in page.get("CommonPrefixes", ())]

        return [prefix[len(self._prefix) : -1] for prefix in await self._in_thread(list_prefixes)]


class Passphrase:
    """The contents of a passphrase's file; None if the user gave none.

    The command line strips white space from passphrases, but the API takes them as they are. So both forms are tried.
    """

    def __init__(self, text: bytes | None) -> None:
        forms = []
        if text is not None:
            forms = [text.decode(errors="surrogateescape").strip().encode(errors="surrogateescape"), text.strip()]
            forms += [text.removesuffix(b"\n"), text]
        self._forms = list(dict.fromkeys(forms))

    async def match(self, store: BackupStore, name: str) -> bytes:
        """Return the form that opens the start of an encrypted object. Raises ExportError, StoreError, VolumeError."""
        if not self._forms:
            raise ExportError(f"{name} is encrypted; --passphrase-file is required")
        for form in self._forms:
            with suppress(ArchiveRefused):
                async with read_stored(store, name, form) as pieces:
                    await anext(pieces, b"")
                self._forms.sort(key=form.__ne__)
                return form
        raise ExportError(f"{name}: the passphrase is wrong, or the backup is damaged")


@contextmanager
def reading(name: str) -> Iterator[None]:
    """Raise the errors of a store, and of damaged contents, as ExportError."""
    try:
        yield
    # tarfile passes odd numbers and names in headers on to the system.
    except (ArchiveError, ArchiveRefused, ValueError, OverflowError) as error:
        raise ExportError(f"{name} is damaged: {error}") from error
    except (StoreError, VolumeError) as error:
        raise ExportError(f"{name} cannot be read: {error}") from error
