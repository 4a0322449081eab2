"""Unlock the encrypted objects in a backup location with a passphrase, and translate read errors."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from api.formats.text_files import decode_file
from hivemind.recovery.export.exportable_point import ExportError
from runtime.backups.repository.errors import KeyFileMissing, NoRepository, WrongPassphrase
from runtime.backups.repository.key_file import read_key_file
from runtime.backups.repository.repository import Repository
from runtime.stores.location import Location
from runtime.stores.store import BackupStore, StoreError
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.backups.encrypted_chunks import read_stored
from runtime.volumes.results import ArchiveRefused, VolumeError


class PassphraseCandidates:
    """The variants of the user's passphrase to try, from `list_passphrase_candidates`.

    Empty if no passphrase file was given.
    """

    def __init__(self, forms: Sequence[bytes]) -> None:
        self._forms = list(forms)
        self._text = forms[0] if forms else None
        self._unlocked: dict[Location, Repository] = {}

    async def unlock_repository(self, location: Location) -> Repository | None:
        """Unlock and return the backup repository at a location, or None if there is none. Raises StoreError."""
        try:
            await read_key_file(location)
        except KeyFileMissing:
            raise
        except NoRepository:
            return None
        if self._text is None:
            raise WrongPassphrase(f"the backup repository at {location} is encrypted; --passphrase-file is required")
        try:
            text = decode_file(self._text)
        except ValueError as error:
            raise WrongPassphrase(f"--passphrase-file: {error}") from error
        if location not in self._unlocked:
            self._unlocked[location] = await Repository.unlock(location, text)
        return self._unlocked[location]

    async def find_matching_variant(self, store: BackupStore, name: str) -> bytes:
        """Return the passphrase variant that decrypts the start of an object.

        Raises ExportError, StoreError or VolumeError.
        """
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
def translate_read_errors(name: str) -> Iterator[None]:
    """Translate storage errors and corruption errors in the block to ExportError."""
    try:
        yield
    # tarfile passes invalid numbers and names from headers on to the system, which raises these errors.
    except (ArchiveError, ArchiveRefused, ValueError, OverflowError) as error:
        raise ExportError(f"{name} is damaged: {error}") from error
    except (StoreError, VolumeError) as error:
        raise ExportError(f"{name} cannot be read: {error}") from error
