"""Prevent a PostgreSQL image from starting on data of a different major version.

Such a server normally refuses to start. But since version 18 the official image has a separate data directory for each
version, so it could instead silently start with an empty directory next to the existing data.
"""

import posixpath
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import trio

from consensus.model.added_database import find_added_database_volume
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.queries.volumes.databases import format_major_version_mismatch
from runtime.engine.base import ImageRef
from runtime.engine.errors import InvalidSpec
from runtime.volumes import file_access
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.results import VolumeError

_MAX_DEPTH = 3
_MAX_FOLDERS = 20


def map_container_path_to_volume(spec: AppSpec, path: str) -> tuple[str, str] | None:
    """Map a container path to `(volume name, path within the volume)`, or None if it is not in a volume."""
    path = posixpath.normpath(path)
    places = {posixpath.normpath(each.mount_path): each for each in spec.volumes}
    others = [posixpath.normpath(each.mount_path) for mounts in (spec.binds, spec.scratch) for each in mounts]
    above = [each for each in (*places, *others) if f"{path}/".startswith(f"{each.rstrip('/')}/")]
    if (mount := places.get(place := max(above, key=len, default=""))) is None:
        return None
    return mount.name, "/".join(file_access.split_path(f"{mount.sub_path or ''}/{path.removeprefix(place)}"))


async def check_major_version(spec: AppSpec, image: ImageRef, volumes: VolumeProvider) -> None:
    """Raise InvalidSpec if the image's PG_MAJOR differs from the major version of the data in the app's volumes."""
    major = image.env.get("PG_MAJOR", "")
    if not major.isdecimal():
        return
    own = map_container_path_to_volume(spec, spec.env.get("PGDATA") or image.env.get("PGDATA", "/"))
    found: dict[tuple[str, str], int] = {}
    for mount in spec.volumes:
        if not mount.read_only and (volume := await volumes.existing(mount.name)) is not None:
            for directory, version in await trio.to_thread.run_sync(
                list, _find_data(Path(volume.path), [], _MAX_DEPTH)
            ):
                found[mount.name, directory] = version
    versions = {found[own]} if own in found else set(found.values())
    if versions and int(major) not in versions:
        describe = (
            format_major_version_mismatch if find_added_database_volume(spec) is None else _describe_added_db_mismatch
        )
        raise InvalidSpec(describe(spec, int(major), max(versions)))


def _describe_added_db_mismatch(spec: AppSpec, of_image: int, of_data: int) -> str:
    """Return the mismatch message for a database from `hivemind database add`, whose image is a stack setting."""
    name = strip_namespace(spec.name)
    return (
        f"{spec.image} is PostgreSQL {of_image}, and the data of {name} is of version {of_data}: choose an image of"
        f" that version, as with `hivemind database add postgres --name {name} -n {spec.namespace}"
        f" --image postgres:{of_data}`"
    )


def _find_data(root: Path, names: list[str], depth: int) -> Iterator[tuple[str, int]]:
    """Yield the data directories at and below a directory of a volume, with their versions. Blocks."""
    # A daemon that cannot read the files leaves the refusal to the server.
    with suppress(OSError, VolumeError):
        entries = file_access.list_directory(root, "/".join(names)).entries
        if {"PG_VERSION", "global"} <= {entry.name for entry in entries}:
            with file_access.open_file(root, "/".join([*names, "PG_VERSION"])) as file:
                if (version := file.read(16).partition(b".")[0].strip()).isdigit():
                    yield "/".join(names), int(version)
        elif depth:
            for entry in [each for each in entries if each.type == "directory"][:_MAX_FOLDERS]:
                yield from _find_data(root, [*names, entry.name], depth - 1)
