"""Finds the data that a docker compose project shares with other containers, before a stack adopts it.

Copying shared data would split it: the other containers would keep reading or writing the old files. A shared folder is
therefore used in place, as a hostpath volume that later deploys keep. A shared Docker volume makes the adoption fail,
since `docker compose down --volumes` and `docker volume prune` would delete the stack's data.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from msgspec import Struct

from runtime.adoption.inventory import ProjectSurvey, paths_overlap
from runtime.engine.base import Mount


class HostPathUse(Struct, frozen=True):
    """A mount of a resolved host path by a container or a stack.

    `is_own` is true if the adopted project itself mounts the path, and the path is outside the project's directory.
    """

    user: str
    path: str
    writes: bool
    is_own: bool = False


def list_host_path_uses(survey: ProjectSurvey, host_paths: Mapping[str, str]) -> list[HostPathUse]:
    """List the mounts that may overlap the project's data.

    Stopped containers count, as a scheduled task may start them.

    `host_paths` maps each path that another stack mounts to that stack, which covers stacks that have no containers.
    """
    uses = [
        HostPathUse(
            f"stack {each.stack}" if each.stack else f"container {each.name}",
            survey.get_real_path(mount.source),
            not mount.read_only,
        )
        for each in survey.neighbours
        for mount in each.mounts
    ]
    uses += [
        HostPathUse(f"container {each.name}", survey.get_real_path(mount.source), not mount.read_only, is_own=True)
        for each in survey.containers
        for mount in each.mounts
        if mount.kind == "bind" and each.directory and not PurePosixPath(mount.source).is_relative_to(each.directory)
    ]
    known = {(each.user, each.path) for each in uses}
    of_stacks = (HostPathUse(f"stack {stack}", survey.get_real_path(path), True) for path, stack in host_paths.items())
    return [*uses, *(each for each in of_stacks if (each.user, each.path) not in known)]


def map_shared_paths_to_users(survey: ProjectSurvey, uses: Sequence[HostPathUse]) -> dict[str, list[str]]:
    """Return the sources of the project's bind mounts that must stay in place, each with its other users."""
    binds = [mount for each in survey.containers for mount in each.mounts if mount.kind == "bind"]
    written = [survey.get_real_path(mount.source) for mount in binds if not mount.read_only]
    shared: dict[str, set[str]] = {}
    for mount in binds:
        path = survey.get_real_path(mount.source)
        is_written = any(paths_overlap(path, each) for each in written)
        # If no container writes the files, a monitor or backup that reads a parent directory does not count as sharing.
        near = (each for each in uses if is_written or each.writes or PurePosixPath(each.path).is_relative_to(path))
        above = set(map(str, PurePosixPath(path).parents))
        if users := {
            each.user for each in near if (each.path in above if each.is_own else paths_overlap(path, each.path))
        }:
            shared[mount.source] = users
        if users := set(_list_users_via_symlink(survey, mount)):
            shared[mount.source] = shared.get(mount.source, set()) | users
    # The project's other mounts of the same files must stay in place too.
    while more := {
        mount.source: users
        for mount in binds
        for source, users in shared.items()
        if mount.source not in shared
        and paths_overlap(survey.get_real_path(mount.source), survey.get_real_path(source))
    }:
        shared |= more
    return {source: sorted(users) for source, users in sorted(shared.items())}


def _list_users_via_symlink(survey: ProjectSurvey, mount: Mount) -> Iterator[str]:
    """Yield the project's containers that reach the files of `mount` by another path, through a symbolic link."""
    for each in survey.containers:
        for other in each.mounts:
            is_same = paths_overlap(survey.get_real_path(mount.source), survey.get_real_path(other.source))
            is_linked = other.kind == "bind" and is_same and not paths_overlap(mount.source, other.source)
            if is_linked and not (mount.read_only and other.read_only):
                yield f"container {each.name}"


def list_other_docker_volume_users(
    survey: ProjectSurvey, uses: Sequence[HostPathUse], volume: str
) -> Iterator[tuple[str, bool]]:
    """Yield (user, is_direct) for each other user of a Docker volume.

    `is_direct` is false if the user only mounts a parent directory of the volume.
    """
    path = PurePosixPath(survey.get_real_path(volume))
    # The files are in NAME/_data.
    top = path.parent if path.parent.name == volume else path
    for each in uses:
        if paths_overlap(each.path, str(path)):
            yield each.user, PurePosixPath(each.path).is_relative_to(top)
