"""The refusal for a mount of another stack's folder, whose place a version before 0.9.0 has not recorded."""

import posixpath
from collections.abc import Iterator
from pathlib import Path

from api.formats.compose.loader.loading import derive_project_name_from_folder
from api.formats.compose.translation import list_stack_specs
from api.http.errors import ApiError
from api.stacks.mounts.container_paths import make_container_path, map_spec_mounts
from api.stacks.mounts.old_homes import (
    OldHome,
    find_last_deploy_s,
    list_old_homes,
    list_other_folder_stacks,
)
from api.stacks.mounts.review import MountReview
from api.views import mount_steps as steps
from consensus.model.mount_source import find_relative_path, list_parents, paths_overlap


def check_folders_of_older_stacks(review: MountReview) -> Iterator[ApiError]:
    """Refuse a new mount of a path at which another stack's folder is, if that stack is named after its project."""
    origins = review.facts.origins
    running = {each.host_path for each in review.running.values()}
    paths = {each.host_path: each.host_path for each in review.wanted.values() if not each.volume}
    paths = {source: path for source, path in paths.items() if path and path not in running}
    for mount in review.facts.mounts if origins else ():
        has_data = mount.home is not None and mount.home.volume in review.volumes
        if origins and mount.source in origins.paths and not (has_data or review.is_running(mount)):
            paths[mount.source] = origins.paths[mount.source]
    for stack in list_other_folder_stacks(review) if paths else ():
        for old in list_old_homes(review.state, stack):
            for source, path in sorted(paths.items()) if old.record else ():
                folders = _list_possible_folders(review, old, source, path)
                # A host path such as /srv is not meant to share the projects in it.
                may_contain = source.startswith(".")
                is_shared = any(
                    paths_overlap(path, each) if may_contain else find_relative_path(path, each) is not None
                    for each in folders
                )
                if is_shared and not (review.is_separate(source, old.volume) or _is_second_stack(review, old, source)):
                    yield _make_neighbour_refusal(review, source, old)


def _is_second_stack(review: MountReview, old: OldHome, source: str) -> bool:
    """Return whether the deploy seems to be the project of `old` under a second name, which gets separate data."""
    origins = review.facts.origins
    if origins is None or review.stack == origins.name or not old.had_source(source):
        return False
    return _mounts_like(review, old, source)


def _mounts_like(review: MountReview, old: OldHome, source: str) -> bool:
    """Return whether the project mounts `source` in a service and at a path that the stack of `old` has too."""
    mounts = (make_container_path(each.service, each.target) for each in review.facts.mounts if each.source == source)
    return not map_spec_mounts(list_stack_specs(review.state, old.stack), {}).keys().isdisjoint(mounts)


def _list_possible_folders(review: MountReview, old: OldHome, source: str, path: str) -> Iterator[str]:
    """Yield where the folder of `old` is if its project is around or beside `path`, and has its stack's name."""
    assert old.record is not None
    projects = [top for top, _ in list_parents(path) if derive_project_name_from_folder(Path(top)) == old.stack]
    if (origins := review.facts.origins) is not None and source in origins.paths:
        deployed_s = find_last_deploy_s(review.state, old)
        places = (origins.describe_place(top) for top in projects if top != origins.project)
        projects = [each.path for each in places if not each.rest and (each.created_at_s or 0.0) <= deployed_s]
        # Two projects may both mount `../shared`.
        if source.startswith("..") and origins.has_sibling(old.stack) and origins.name != old.stack:
            projects.append(posixpath.join(posixpath.dirname(origins.project), old.stack))
    return (posixpath.normpath(f"{top}/{old.record.path}") for top in projects)


def _make_neighbour_refusal(review: MountReview, source: str, old: OldHome) -> ApiError:
    stack = old.stack
    problem = (
        f"{source} seems to be an old copy of a folder of stack {stack}, whose data is in volume {old.place.address}"
    )
    record = steps.ask_person(
        f"Deploy stack {stack} once from its folder, so that the cluster knows where that is. Then deploy this project"
        " again."
    )
    ways = [record, steps.separate_source(review.stack, source, old.volume)]
    if not review.specs and _mounts_like(review, old, source):
        ways.insert(0, steps.deploy_as_stack(stack))
    return steps.make_refusal(problem, ways)
