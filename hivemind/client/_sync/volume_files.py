# Made from _async by scripts/sync_client.py; change it there.
"""The operations of volume files."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncVolumeFileMethods(SyncOperations):
    """The operations of volume files."""

    def volume_files(self, name: str, *, directory: str | None = None) -> models.VolumeDirectory:
        """List a directory of a volume or a snapshot."""
        return typed(self.get(f"/volumes/{path_part(name)}/files", directory=directory), models.VolumeDirectory)
