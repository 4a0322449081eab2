"""Backup locations: a directory or an S3 bucket prefix, whose subfolders are opened as backup stores."""

import os
from abc import ABC, abstractmethod
from pathlib import Path

from consensus.model.backup import S3Target, Target
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.s3_address_pinning import Resolve
from runtime.stores.s3_store import S3Store


class Location(ABC):
    """A directory or an S3 prefix that holds backups.

    `name` is the last component of its path. `str` returns the location as users write it.
    """

    name: str

    @abstractmethod
    def open(self, *folders: str, expected_bytes: int = 0) -> DirectoryStore | S3Store:
        """Return the store for a subfolder of the location; "" means the location itself."""


class DirectoryLocation(Location):
    def __init__(self, path: Path) -> None:
        self._path = path
        self.name = os.path.basename(os.path.abspath(path))

    def __str__(self) -> str:
        return str(self._path)

    def open(self, *folders: str, expected_bytes: int = 0) -> DirectoryStore:
        return DirectoryStore(str(self._path), "/".join(filter(None, folders)))


class S3Location(Location):
    """A prefix in an S3 bucket. All stores opened from it share their connections."""

    def __init__(
        self, target: S3Target, secret_key: str | None, resolve: Resolve | None = None, *, has_worked: bool = False
    ) -> None:
        self._top = S3Store(target, secret_key, "", resolve=resolve, has_worked=has_worked)
        self._url = f"s3://{target.bucket}/{target.prefix}".removesuffix("/")
        self.name = self._url.rpartition("/")[2]

    def __str__(self) -> str:
        return self._url

    def open(self, *folders: str, expected_bytes: int = 0) -> S3Store:
        return self._top.open_folder("/".join(filter(None, folders)), expected_bytes)


def open_location(
    target: Target, secret_key: str | None, resolve: Resolve | None = None, *, has_worked: bool = False
) -> Location:
    """Return the location for a backup target. `resolve` and `has_worked` are passed on to `S3Store`."""
    if isinstance(target, S3Target):
        return S3Location(target, secret_key, resolve, has_worked=has_worked)
    return DirectoryLocation(Path(target.path))
