"""Makes the specs of earlier deploys follow the folders that were moved on their node since."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.model.mount_source import find_relative_path, join_sub_paths
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.queries.mount_sources.source_homes import map_homes, map_moved_homes
from consensus.store.state import State


def follow_moved_homes(state: State, stack: str, objects: ReplacedObjects) -> ReplacedObjects:
    """Return `objects` with each mount of a moved folder's former volume changed to its present one."""
    if not (moves := map_moved_homes(map_homes(state, stack))):
        return objects

    def follow(mount: VolumeMount) -> VolumeMount:
        address = join_sub_paths(strip_namespace(mount.name), mount.sub_path or "")
        for old in sorted(moves, key=len, reverse=True):
            if (inner := find_relative_path(address, old)) is not None:
                name, _, sub_path = join_sub_paths(moves[old], inner).partition("/")
                return replace(mount, name=name, sub_path=sub_path or None)
        return mount

    return replace(
        objects,
        apps={name: spec and spec.map_volume_mounts(follow) for name, spec in objects.apps.items()},
        jobs={name: spec and spec.map_volume_mounts(follow) for name, spec in objects.jobs.items()},
    )
