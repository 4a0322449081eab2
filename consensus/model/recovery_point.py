"""Recovery points (stack backups): their manifests, selection by id or time, and retention."""

import hashlib
import math
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.encoding.timestamp import format_utc
from consensus.model.backup import Target
from consensus.model.moment import Moment
from consensus.model.namespace import Name, Reference
from consensus.model.namespace_ownership import Provenance

POINT_ID = r"[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}"
OBJECT_NAME = r"[A-Za-z0-9][A-Za-z0-9._:+-]{0,199}"
"""The regex for one path component in a backup repository."""
SNAPSHOT_PREFIX = "restic/"
"""The name prefix of data that is stored as a restic snapshot.

Version 0.6.0 rejects a manifest with such a name. That is safe, because it then deletes no old backups.
"""
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_MAX_LISTED_POINTS = 5
_ObjectName = Annotated[str, Meta(pattern=f"^{OBJECT_NAME}$")]
_Count = Annotated[int, Meta(ge=0)]
_Periods = Annotated[int, Meta(ge=0, le=10_000)]

Consistency = Literal["snapshot", "frozen", "dump", "stopped", "live"]
"""How a volume was read for a backup.

- `snapshot`: from a snapshot.
- `frozen`: with a final pass while its writers were frozen.
- `dump`: with its database's dump command.
- `stopped`: while it was not in use.
- `live`: while it was being written, which guarantees no consistency.
"""


class NoSuchPoint(ValueError):
    """A selector matches no recovery point, or more than one. The message is meant for the user."""


class RepositoryAccess(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The location and key that a node needs to open a backup repository.

    Only cluster members can decrypt the key, and the passphrase is not stored. `append_only` records that the
    credentials had no delete permission when they were configured, so the cluster never tries to delete.
    """

    target: Target
    key_sealed: bytes
    append_only: bool = False


class PointRetention(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The retention policy for a stack's recovery points.

    Days, weeks and months are in UTC. Periods without a recovery point are not counted.

    Attributes:
        last: the number of most recent points to keep.
        daily: the number of days whose last point is kept.
        weekly: the number of weeks whose last point is kept.
        monthly: the number of months whose last point is kept.
    """

    last: Annotated[int, Meta(ge=1, le=10_000)] = 3
    daily: _Periods = 7
    weekly: _Periods = 4
    monthly: _Periods = 6


class BlockObjectUsage(Struct, frozen=True, kw_only=True):
    """A repository object that holds `size_bytes` of file blocks, of which a backup references `used_bytes`."""

    name: _ObjectName
    stored_bytes: _Count
    size_bytes: _Count
    used_bytes: _Count


class BackupDataReference(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A reference to data in a backup repository.

    The data is a restic snapshot, a single object, or a file index together with the objects that hold its blocks.

    Attributes:
        name, stored_bytes: the object's name and size, or the snapshot's name and the size of its blobs.
        size_bytes, files: the size and number of files that a restore writes. A dump counts with its compressed size.
        added_bytes: how much was uploaded.
        tree: the id of a snapshot's root tree.
        settled_s: the next backup trusts a file's timestamps in this snapshot only if the file's ctime is earlier than
            this.
    """

    name: Annotated[str, Meta(pattern=f"^({OBJECT_NAME}|{SNAPSHOT_PREFIX}[0-9a-f]{{64}})$")]
    stored_bytes: _Count
    size_bytes: _Count = 0
    files: _Count = 0
    added_bytes: _Count = 0
    sources: Annotated[tuple[BlockObjectUsage, ...], Meta(max_length=64)] = ()
    warning: str = ""
    tree: Annotated[str, Meta(pattern="^([0-9a-f]{64})?$")] = ""
    settled_s: float = 0.0

    @property
    def objects(self) -> dict[str, int]:
        """The stored size of each object that a restore reads. Empty for a restic snapshot."""
        if self.tree:
            return {}
        return {self.name: self.stored_bytes} | {each.name: each.stored_bytes for each in self.sources}


class VolumeEntry(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One volume in a recovery point. A volume with separate data on each node has one entry per node.

    Attributes:
        dump, app: the database preset and the app that made the dump; "" if `data` holds the volume's files.
        node, line: the node on which the data was read, and the ID of the data's history (`LiveCopy.line`).
        architecture: that node's CPU architecture; "" if it was not recorded.
        sync_base: for a project folder, the baseline that the next deploy uses to distinguish its own edits from edits
            made by containers.
        host_path: set if the entry is a host path rather than a volume. `name` is then derived from the path.
        is_file: whether the host path is a file. It is then stored as a directory that contains only that file.
        excludes: the patterns of the files that were left out.
    """

    name: Reference
    consistency: Consistency
    data: BackupDataReference
    dump: str = ""
    app: str = ""
    node: str = ""
    line: str = ""
    architecture: str = ""
    sync_base: BackupDataReference | None = None
    warning: str = ""
    host_path: str = ""
    is_file: bool = False
    excludes: tuple[str, ...] = ()

    @property
    def title(self) -> str:
        return f"host path {self.host_path}" if self.host_path else f"volume {self.name}"


class SavedImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container image that is stored in a recovery point.

    Version 0.6.0 rejects a manifest that contains such an image, and therefore deletes no old backups.

    Attributes:
        name: the name used in the stack's specs, with the digest if they pin one.
        blobs: the blob digests. For an image saved from a container engine: the image config, then the uncompressed
            layers.
        sizes: the sizes of `blobs` for an image saved from an engine; empty for an image from the cluster's own
            registry.
        image_id: the image's ID on that engine.
        is_private: whether the image's registry required credentials.
    """

    name: str
    blobs: Annotated[tuple[Annotated[str, Meta(pattern="^sha256:[0-9a-f]{64}$")], ...], Meta(min_length=1)]
    sizes: tuple[_Count, ...] = ()
    architecture: str = ""
    image_id: str = ""
    is_private: bool = False

    def __post_init__(self) -> None:
        if len(self.sizes) not in (0, len(self.blobs)):
            raise ValueError("sizes: expected one for each blob")


class RecoveryPoint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The manifest of one backup of a stack.

    Attributes:
        incarnation, cluster: the id and name of the cluster that wrote the backup.
        name: the stack's name, which is also its namespace.
        tenant: the owner of the namespace at that time, or "".
        ownership: the ID of that ownership; "" below feature level 9, and if the namespace never had a tenant.
        at_s: the Unix time of the data.
        number: the number of the backup run.
        images: the stored images that a restore needs. Below feature level 7, only the digests of their blobs.
        uncovered: the data and images that the stack needs but the backup lacks, with the reasons.
        covers_images: whether `images` and `uncovered` also account for registry images, which they do from feature
            level 7 on.
        complete: False if a volume is missing or unreliable. Such a point is restored only if selected by id.
        sequence: orders the points that one cluster wrote for a stack, even if a clock was wrong. Set by the
            repository.
        contents: the object that holds the specs and secrets. Set by the repository.
        project: the snapshot of the compose project, from feature level 8 on. It is needed only to restore with restic
            itself.
        index: the log index at which the data was read, which is meaningful only within `incarnation`; see `Moment`.
    """

    id: Annotated[str, Meta(pattern=f"^{POINT_ID}$")]
    incarnation: _ObjectName
    name: Name
    at_s: Annotated[float, Meta(ge=0, le=253_402_300_799)]
    number: int = 0
    volumes: tuple[VolumeEntry, ...] = ()
    images: tuple[str | SavedImage, ...] = ()
    uncovered: dict[str, str] = field(default_factory=dict)
    covers_images: bool = False
    complete: bool = True
    cluster: str = ""
    tenant: str = ""
    ownership: str = ""
    sequence: int = 0
    contents: BackupDataReference | None = None
    project: BackupDataReference | None = None
    index: int = 0

    @property
    def provenance(self) -> Provenance:
        return Provenance(ownership=self.ownership, tenant=self.tenant, at_s=self.at_s)

    @property
    def history_provenance(self) -> Provenance:
        """The provenance of the point as a part of its volumes' history, which is handed over with the volumes."""
        return Provenance(ownership=self.ownership, at_s=self.at_s)

    def get_moment(self, cluster_id: str) -> Moment:
        """Return the moment of the data, for comparing it with the events of the cluster `cluster_id`."""
        return Moment(self.at_s, self.index if self.incarnation == cluster_id else 0)

    @property
    def size_bytes(self) -> int:
        return sum(each.data.size_bytes for each in self.volumes)

    @property
    def added_bytes(self) -> int:
        return sum(each.data.added_bytes for each in self.volumes)

    @property
    def objects(self) -> dict[str, int]:
        """The stored size of each object that this point needs in its stack's data folder."""
        parts = [self.contents, *(part for each in self.volumes for part in (each.data, each.sync_base))]
        return {name: size for part in parts if part is not None for name, size in part.objects.items()}

    @property
    def image_blobs(self) -> set[str]:
        return {digest for each in self.images for digest in ((each,) if isinstance(each, str) else each.blobs)}

    @property
    def images_outside_cluster_registry(self) -> list[SavedImage]:
        """The stored images that are not from the cluster's own registry."""
        return [each for each in self.images if isinstance(each, SavedImage) and each.sizes]

    @property
    def snapshots(self) -> dict[str, BackupDataReference]:
        """The restic snapshots of this point's volumes, dumps and compose project, by snapshot id."""
        parts = [*(each.data for each in self.volumes), self.project]
        return {each.name.removeprefix(SNAPSHOT_PREFIX): each for each in parts if each is not None and each.tree}

    @property
    def stored_bytes(self) -> int:
        return sum(self.objects.values()) + sum(each.stored_bytes for each in self.snapshots.values())


def make_point_id(at_s: float, seed: str) -> str:
    """Return the id of a recovery point: a timestamp followed by a short hash.

    `at_s` is the start of the backup run, and `seed` distinguishes the run from others.
    """
    stamp = f"{datetime.fromtimestamp(math.floor(at_s), UTC):%Y%m%dT%H%M%SZ}"
    return f"{stamp}-{hashlib.sha256(seed.encode()).hexdigest()[:6]}"


def parse_time_from_point_id(point_id: str) -> float:
    """Return the Unix time encoded in a recovery point's id, or infinity if the id has none."""
    try:
        return datetime.fromisoformat(point_id.partition("-")[0]).timestamp()
    except ValueError:
        return math.inf


def sort_points_newest_first(points: Iterable[RecoveryPoint]) -> list[RecoveryPoint]:
    """Sort recovery points newest first.

    A point never ranks as newer than a point that the same cluster wrote later, even if the clock was wrong.
    """
    limits_s: dict[tuple[str, str], float] = {}
    ranked = []
    for point in sorted(points, key=lambda each: (each.sequence, each.id), reverse=True):
        series = point.incarnation, point.name
        limits_s[series] = min(point.at_s, limits_s.get(series, math.inf))
        ranked.append((limits_s[series], point))
    return [point for _, point in sorted(ranked, key=lambda each: -each[0])]


def parse_selector_as_time(wanted: str) -> datetime | None:
    """Parse a recovery point selector as a time, or return None if the selector is an id.

    A date without a time means the end of that day. Raises NoSuchPoint if the time is invalid.
    """
    if not _DATE.match(wanted):
        return None
    try:
        return datetime.fromisoformat(f"{wanted}T23:59:59" if _DATE.fullmatch(wanted) else wanted.replace(" UTC", "Z"))
    except ValueError:
        example = '"2026-03-01 14:02" or 2026-03-01T13:02:30Z'
        raise NoSuchPoint(f"expected a recovery point's ID, or a time such as {example}, got {wanted!r:.80}") from None


def parse_selector_cutoff(wanted: str | None) -> float | None:
    """Return the latest Unix time that a selector accepts, or None if the selector is an id.

    The default time zone is UTC.
    """
    if wanted is None or wanted == "latest":
        return math.inf
    time = parse_selector_as_time(wanted)
    return None if time is None else time.replace(tzinfo=time.tzinfo or UTC).timestamp()


def selector_matches_point_id(point_id: str, wanted: str) -> bool:
    return bool(wanted) and (point_id.startswith(wanted) or point_id.endswith(f"-{wanted}"))


def select_point(newest_first: Sequence[RecoveryPoint], wanted: str | None) -> RecoveryPoint:
    """Return the recovery point that the selector names. Raises NoSuchPoint.

    The selector is an id, or a time that selects the newest complete point at or before it.
    """
    if (limit_s := parse_selector_cutoff(wanted)) is None:
        found = [each for each in newest_first if selector_matches_point_id(each.id, wanted or "")]
        if len(found) > 1:
            raise NoSuchPoint(f"{wanted!r} matches {len(found)} recovery points: {_format_point_ids(found)}")
        if not found:
            raise NoSuchPoint(f"there is no recovery point {wanted!r:.80}")
        return found[0]
    if not newest_first:
        raise NoSuchPoint("there are no recovery points")
    # Listings show whole seconds, and a time copied from a listing must select that point.
    if not (found := [each for each in newest_first if math.floor(each.at_s) <= limit_s]):
        oldest = format_utc(math.floor(min(each.at_s for each in newest_first)))
        raise NoSuchPoint(f"there is no recovery point at or before {wanted}; the oldest is from {oldest}")
    if (point := next((each for each in found if each.complete), None)) is None:
        raise NoSuchPoint(
            f"there are only incomplete recovery points; select one by its ID: {_format_point_ids(found)}"
        )
    return point


def _format_point_ids(points: Sequence[RecoveryPoint]) -> str:
    return ", ".join(each.id for each in points[:_MAX_LISTED_POINTS])


def select_retained_indexes(times_s: Sequence[float], keep: PointRetention) -> set[int]:
    """Return the indexes of the entries to keep in a newest-first list of Unix times.

    The current time is not used, so neither a wrong clock nor a long pause can expire everything.
    """
    kept = set(range(len(times_s))[: max(1, keep.last)])
    for count, period in ((keep.daily, "%Y-%j"), (keep.weekly, "%G-%V"), (keep.monthly, "%Y-%m")):
        newest: dict[str, int] = {}
        for position, at_s in enumerate(times_s):
            newest.setdefault(datetime.fromtimestamp(at_s, UTC).strftime(period), position)
        kept.update(list(newest.values())[:count])
    return kept


def list_expired_points(newest_first: Sequence[RecoveryPoint], keep: PointRetention) -> list[RecoveryPoint]:
    """Return the points of one stack that may be deleted. An incomplete point never displaces a complete one."""
    kept = {
        points[position].id
        for points in (newest_first, [each for each in newest_first if each.complete])
        for position in select_retained_indexes([each.at_s for each in points], keep)
    }
    return [each for each in newest_first if each.id not in kept]
