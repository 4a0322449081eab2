"""Object names for image blobs, cluster states and base backups in a backup repository.

They are shared by the daemon and the offline export.
"""

import hashlib
import re
from datetime import UTC, datetime

from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from runtime.stores.store import StoreError
from runtime.volumes.backups.naming_and_retention import BackupName

CLUSTERS = "clusters"
"""The top-level folder, which has one folder for each cluster that has written to the repository."""
IMAGES, LAYERS = "images", "layers"
"""The folders of image blobs; see `image_blobs`."""
POINTS = "points"
"""The folder of manifests."""
STATE_TIME_FORMAT = "%Y%m%dT%H%M%S.%fZ"


def make_state_name(at_s: float) -> str:
    """Return the object name of the cluster state that was saved at a Unix time."""
    return datetime.fromtimestamp(at_s, UTC).strftime(STATE_TIME_FORMAT)


def make_blob_name(digest: str) -> str:
    """Return the object name for a blob's digest. Raises StoreError if the digest is invalid.

    The colon is replaced, because it is not valid in file names on SMB shares and Windows.
    """
    if not re.fullmatch(r"sha256:[0-9a-f]{64}", digest):
        raise StoreError(f"image blob: expected a digest such as sha256:…, got {digest[:80]!r}")
    return digest.replace(":", "-")


def make_wal_owner_prefix(incarnation: str) -> str:
    """Return the name prefix of the WAL objects that one cluster incarnation writes."""
    return hashlib.sha256(incarnation.encode()).hexdigest()[:6]


def make_base_backup_name(point: RecoveryPoint, entry: VolumeEntry) -> BackupName:
    """Return the name under which a recovery point's volume appears as a base backup in a WAL catalog."""
    return BackupName(
        text=point.id,
        volume=entry.name,
        began_s=point.at_s,
        number=point.number,
        owner=make_wal_owner_prefix(point.incarnation),
        line=entry.line,
        dump="",
        compression="zstd",
        sealed=True,
    )
