"""The refusals for a source that lies inside another one, but has a separate home."""

import posixpath
from collections.abc import Iterator, Mapping

from api.formats.compose.mounts.facts import ProjectMount, SourceHome
from api.http.errors import ApiError
from api.stacks.mounts.container_paths import (
    ContainerPath,
    MountedData,
    make_container_path,
)
from api.stacks.mounts.review import MountReview, bind_source
from api.views import mount_steps as steps
from consensus.model.mount_source import (
    find_relative_path,
    is_path_source,
    join_sub_paths,
    list_parents,
)


def check_hidden_homes(review: MountReview) -> Iterator[ApiError]:
    """Refuse a mount that would show old files where a path inside it has its own home."""
    written = {mount.source for mount in review.facts.mounts if not mount.read_only}
    inner = {
        each.source.path: (each.make_home(), each.source.is_written)
        for each in review.recorded.records
        if not each.source.is_former and not review.recorded.has_moved(each)
    }
    inner |= {
        source: (home, source in written or inner.get(source, (home, False))[1])
        for source, home in review.homes.items()
        if home is not None and not home.on_all_nodes
    }
    real_paths = {} if review.facts.origins is None else review.facts.origins.paths
    by_path: dict[str, list[ProjectMount]] = {}
    by_real_path: dict[str, list[ProjectMount]] = {}
    for mount in review.facts.mounts:
        by_path.setdefault(review.facts.make_absolute(mount.source), []).append(mount)
        by_real_path.setdefault(real_paths.get(mount.source, ""), []).append(mount)

    def list_outer_mounts(source: str) -> Iterator[tuple[ProjectMount, str | None]]:
        """Yield the mounts around a source, each with the path between. Real paths see through links."""
        if source in real_paths:
            for path, between in list_parents(real_paths[source]):
                yield from ((each, between) for each in by_real_path.get(path, ()))
            return
        for path, _ in list_parents(review.facts.make_absolute(source)):
            yield from ((each, review.facts.find_inner_path(source, each.source)) for each in by_path.get(path, ()))

    for source, (home, is_written) in inner.items():
        for mount, between in list_outer_mounts(source) if home.volume in review.volumes else ():
            if between and (is_written or mount.source in written):
                yield from _check_hidden_home(review, mount, source, home, between)


def _check_hidden_home(
    review: MountReview, mount: ProjectMount, source: str, home: SourceHome, between: str
) -> Iterator[ApiError]:
    volume, target = review.volumes[home.volume], posixpath.join(mount.target, between)
    if review.is_separate(mount.source, volume) or _is_shown(review, mount, target, home):
        return
    record = review.recorded.find_record(source)
    is_new = volume.sources is not None if record is None else record.source.is_chosen
    if review.is_running(mount) and not is_new and not _has_inner_mount(review.running, mount, target):
        return  # The split exists already, and has an alert.
    outer = review.wanted[make_container_path(mount.service, mount.target)]
    if source not in review.homes and outer.volume and find_relative_path(home.address, outer.address) is not None:
        return  # The source was a link to files that the mount shows.
    problem = (
        f"{mount.service}: {mount.source} contains {source}, whose data is in volume {home.address}, so {target}"
        " would show other files"
    )
    add = steps.add_mount(mount.service, f"{source}:{target}{':ro' * mount.read_only}")
    yield steps.make_refusal(problem, [add, steps.separate_source(review.stack, mount.source, volume)])


def _is_shown(review: MountReview, mount: ProjectMount, target: str, home: SourceHome) -> bool:
    """Return whether `target` has the data of `home`, or belongs to another mount, which is checked separately."""
    if _has_inner_mount(review.wanted, mount, target):
        return True
    service, top = make_container_path(mount.service, mount.target)
    _, path = make_container_path(service, target)
    outer = review.wanted[service, top]
    between, volume = find_relative_path(path, top) or "", review.volumes[home.volume]
    if volume.type == "hostpath" and outer.host_path:
        return join_sub_paths(outer.host_path, between) == join_sub_paths(volume.path or "", home.sub_path)
    return bool(outer.volume) and join_sub_paths(outer.address, between) == home.address


def _has_inner_mount(mounts: Mapping[ContainerPath, MountedData], outer: ProjectMount, target: str) -> bool:
    """Return whether a path within the target of `outer` belongs to another mount of its service."""
    service, top = make_container_path(outer.service, outer.target)
    paths = (path for path, _ in list_parents(make_container_path(service, target)[1]))
    return any((service, path) in mounts for path in paths if find_relative_path(path, top))


def check_returns_to_left_homes(review: MountReview) -> Iterator[ApiError]:
    """Refuse a home that a user has left for a folder around it, since that folder may have newer files."""
    in_use = {each.volume for each in review.running.values()}
    for source in review.homes:
        record = review.recorded.find_record(source)
        if record is None or record.source.is_chosen or record.name in in_use:
            continue
        for outer in (each.source for each in record.volume.separations if each.stack == review.stack):
            between = review.facts.find_inner_path(source, outer) if is_path_source(outer) else None
            if between and (around := review.recorded.find_record(outer)) and around.name != record.name:
                old, new = record.make_home(), around.make_home(between)
                problem = f"{source} has data in {new.address}, as a part of {outer}, and from before in {old.address}"
                yield steps.make_refusal(problem, [bind_source(review.stack, source, each) for each in (new, old)])
