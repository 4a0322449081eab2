"""What can be wrong with a repository. A target that is unreachable or full raises the base class, StoreError."""

from __future__ import annotations

from runtime.volumes.backups.store import StoreError


class NoRepository(StoreError):
    """The location has no repository, or a different one."""


class RepositoryExists(StoreError):
    """The location already has a repository."""


class WrongPassphrase(StoreError):
    """The key file is intact, and the passphrase does not decrypt it."""


class RepositoryDamaged(StoreError):
    """An object is missing, or differs from what was written. Retrying does not help."""


class ObjectLost(RepositoryDamaged):
    """The object does not exist."""
