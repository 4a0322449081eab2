"""The time, host, paths and tags of restic snapshots, by which restic selects and groups them.

`restic forget` applies its policy to each combination of host and paths. Each volume therefore has its own path, and
incomplete recovery points have their own host. Paths are only labels: a restore creates the entries of the root tree.
"""

import math
from collections.abc import Iterator

from consensus.model.recovery_point import BackupDataReference, RecoveryPoint, parse_time_from_point_id
from runtime.backups.repository.restic.trees import DUMP, VOLUME, format_time

PROJECT = "project"
"""The name of the top-level directory in the snapshot of a stack's compose project."""
PROJECT_TAG, INCOMPLETE_TAG = "hivemind:project", "hivemind:incomplete"
"""These tags cannot collide with volume names, which contain no colon."""
_PROJECT_OFFSET_NS, _VOLUME_OFFSET_NS = 100_000_000, 200_000_000
"""The time offsets of a backup's snapshots. The compose project's snapshot is dated before the volumes', so that
restic's `latest` selects a volume.

Both offsets are within the same second, and so within the same retention period of `restic forget`.
"""


def make_snapshot_document(
    stack: str, point_id: str, name: str, tree: str, *, is_dump: bool, is_incomplete: bool
) -> dict[str, object]:
    """Return the JSON document of a snapshot. `name` is a volume's name, or PROJECT_TAG."""
    if name == PROJECT_TAG:
        paths, offset_ns = [f"/{PROJECT}"], _PROJECT_OFFSET_NS
    else:
        # The first path lets `--path /volume` select the snapshots written by all Hivemind versions.
        root = DUMP if is_dump else VOLUME
        paths, offset_ns = [f"/{root}", f"/{root}s/{name}"], _VOLUME_OFFSET_NS
    return {
        "time": format_point_time(point_id, offset_ns),
        "tree": tree,
        "paths": paths,
        "hostname": f"{stack}:incomplete" if is_incomplete else stack,
        "username": "hivemind",
        "tags": [point_id, name, INCOMPLETE_TAG] if is_incomplete else [point_id, name],
    }


def list_possible_snapshot_documents(point: RecoveryPoint) -> Iterator[tuple[BackupDataReference, dict[str, object]]]:
    """Yield every document that any Hivemind version may have written for each of a point's snapshots.

    The manifest has the snapshot's checksum, which identifies the right document.
    """
    parts = [(each.name, each.data, bool(each.dump)) for each in point.volumes if each.data.tree]
    if point.project is not None:
        parts.append((PROJECT_TAG, point.project, False))
    for name, data, is_dump in parts:
        complete, incomplete = (
            make_snapshot_document(point.name, point.id, name, data.tree, is_dump=is_dump, is_incomplete=each)
            for each in (False, True)
        )
        version_0_7 = complete | {"time": format_point_time(point.id), "paths": [f"/{DUMP if is_dump else VOLUME}"]}
        yield from ((data, each) for each in (complete, incomplete, version_0_7))


def format_point_time(point_id: str, offset_ns: int = 0) -> str:
    at_s = parse_time_from_point_id(point_id)
    return format_time(int(at_s if math.isfinite(at_s) else 0) * 10**9 + offset_ns)
