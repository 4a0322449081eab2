"""Queries about the container images that a stack backup needs or lacks, with advice for missing ones."""

from collections.abc import Iterable

from consensus.model.app_spec import AppSpec
from consensus.model.cluster_image import find_image_version, tagged
from consensus.model.image import get_digest_from_reference
from consensus.model.image_pin import iter_pinned_images
from consensus.model.job import JobSpec
from consensus.model.recovery_point import RecoveryPoint
from consensus.model.restore import RestoreStatus
from consensus.model.stack_backup_contents import StackContents
from consensus.queries.backups.restores import find_newest_restore
from consensus.store.state import State


def make_uncovered_image_key(image: str) -> str:
    """Return the key of an image in `RecoveryPoint.uncovered`."""
    return f"image {image.partition('@')[0]}"


def list_external_images(contents: StackContents) -> list[str]:
    """Return the images used in the backup contents that are not from the cluster's own registry."""

    def is_held(image: str) -> bool:
        if get_digest_from_reference(image):
            return find_image_version(iter(contents.images), image) is not None
        return any(row.name == tagged(image) and row.digest for row in contents.images)

    return [image for image in list_images(contents.workloads) if not is_held(image)]


def list_images(specs: Iterable[AppSpec | JobSpec]) -> list[str]:
    return sorted({image for spec in specs for image in iter_pinned_images(spec)})


def describe_missing_contents(point: RecoveryPoint, images: Iterable[str]) -> list[str]:
    """Return a warning for everything missing from the recovery point. `images` are the external images needed."""
    stored = {each.name for each in point.images_outside_cluster_registry}
    # If no image was stored although the backup covers images, either the nodes had no container engine or `uncovered`
    # already lists all the images.
    missing = [each for each in images if each not in stored] if stored or not point.covers_images else []
    gaps = dict.fromkeys(map(make_uncovered_image_key, missing), "it is pulled from its registry") | point.uncovered
    return [f"not in the recovery point: {what} ({why})" for what, why in gaps.items()]


def advise_on_missing_restore_image(state: State, stack: str) -> str:
    """Return advice for a restore that is blocked by a missing image, or "" if a normal deploy can fix it.

    The advice avoids a second restore once the data is in place, because that would discard the database commits that
    the first restore replayed from the WAL archive.
    """
    row = find_newest_restore(state, stack)
    if row is None or not (
        row.blocks_containers or (not row.status.is_final and row.status is not RestoreStatus.STARTING)
    ):
        return ""
    options = "uses the current image of its tag, and `--image SERVICE=IMAGE` another one"
    if row.kind == "restore":
        return f"repeating the restore with `--pull` {options}"
    if row.kind == "cluster":
        point = "" if any(each.replays_wal for each in row.volumes) else f" --point {row.source.point}"
        return f"`hivemind backup restore {stack}{point} --pull` {options}"
    return "push that image to its registry again"
