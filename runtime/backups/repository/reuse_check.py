"""Checks that the repository's key can decrypt a stored object before a backup relies on it.

Image layers and WAL have the same names under every key, so a name does not show that an object is readable. The
folder may hold a copy of another repository, and versions up to 0.8.0 wrote no `key_markers` that would reveal it.
"""

from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.errors import ObjectCorrupt, ObjectLost
from runtime.backups.repository.manifests import Manifests
from runtime.stores.store import StoreError, read_first_bytes


class ReuseCheck:
    """Authenticates the first chunk of each reused object in one cluster's folder. All methods raise StoreError.

    Each object is read once, and again after the set of unreadable manifests has changed.
    """

    def __init__(self, manifests: Manifests) -> None:
        self._manifests = manifests
        self._unreadable_points: set[str] = set()
        self._authenticated: set[str] = set()

    async def refresh(self) -> None:
        """List the unreadable manifests. New ones may have arrived with a copy that has overwritten other objects."""
        if (found := set((await self._manifests.read_all(None)).damaged)) != self._unreadable_points:
            self._unreadable_points, self._authenticated = found, set()

    async def can_reuse(self, store: EncryptedStore, name: str) -> bool:
        """Return whether an object is readable. If not, the caller may replace it.

        Another key cannot be told apart from damage. This therefore raises StoreError for an unreadable object if a
        recovery point is unreadable too, because that point may need the object.
        """
        if (path := store.describe(name)) not in self._authenticated:
            try:
                await read_first_bytes(store, name, 1)
            except ObjectLost:
                return False
            except ObjectCorrupt as error:
                await self.refresh()
                if self._unreadable_points:
                    raise StoreError(
                        "the location has unreadable data that may belong to another backup repository. Run"
                        " `hivemind backup init` with an empty location. Cannot read recovery point"
                        f" {max(self._unreadable_points)} and {path}"
                    ) from error
                return False
            self._authenticated.add(path)
        return True
