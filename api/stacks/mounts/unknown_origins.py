"""The refusals for written data whose project folder is not recorded, because a version before 0.9.0 deployed it.

The other checks recognise a folder by its origin. Until the stack's next deploy records one, these use what the older
version has left: the stack's name and services, and the list of the files that it last copied to the volume.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from pathlib import Path
from typing import Literal

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.call import Call
from api.formats.compose.loader.loading import derive_project_name_from_folder
from api.formats.compose.mounts.facts import ProjectOrigins, SourceHome
from api.formats.compose.mounts.layout import derive_names
from api.formats.compose.translation import list_stack_specs
from api.http.errors import ApiError
from api.stacks.mounts.container_paths import make_container_path, map_spec_mounts
from api.stacks.mounts.namesakes import make_namesake_refusal
from api.stacks.mounts.review import MountReview, bind_source
from api.views import mount_steps as steps
from api.views.stack import FOLDER_LABEL, find_stack_files_secret
from consensus.model.anonymous_volume import APP_LABEL
from consensus.model.app_spec import AppSpec
from consensus.model.image import repository
from consensus.model.mount_source import MountSource, find_relative_path, list_parents, paths_overlap
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.store import secondary_indexes
from consensus.store.state import State

FileMatch = Literal["same", "similar", "different", "unknown"]
"""How a source's files compare with those last copied to a volume: most are the `same`, they may be edits of those
and are `similar`, or they are all `different`. It is `unknown` if there are none to compare.
"""
_ANY: tuple[FileMatch, ...] = ("same", "similar", "different", "unknown")
_MAX_NOTES = 3


class _Doubt(Struct, frozen=True):
    """A refusal that holds if the files of `source` compare with those of `home` in one of the ways `refused`."""

    error: ApiError
    source: str
    home: _OldHome
    refused: tuple[FileMatch, ...]


class _OldHome(Struct, frozen=True):
    """A home without an origin. It has no `record` if its stack or mount was removed before the upgrade."""

    volume: Volume
    record: MountSource | None = None

    @property
    def stack(self) -> str:
        return self.volume.namespace

    @property
    def place(self) -> SourceHome:
        return SourceHome(strip_namespace(self.volume.name), self.record.sub_path if self.record else "")

    def had_source(self, source: str) -> bool:
        return self.record.path == source if self.record else self.place.volume in derive_names(source)


async def raise_for_unknown_origins(call: Call, review: MountReview) -> None:
    """Raise the first refusal, if any. It needs the deploy's specs."""
    for each in await trio.to_thread.run_sync(lambda: list(_list_doubts(review))):
        if each.refused == _ANY or await _compare_files(call, review, each) in each.refused:
            raise each.error


def _list_doubts(review: MountReview) -> Iterator[_Doubt]:
    if not review.knows_sources:
        yield from _check_project_of_older_client(review)
    if (origins := review.facts.origins) is not None:
        yield from _check_namesake(review, origins)
        yield from _check_renamed_mounts(review)
        yield from _check_renamed_project(review, origins)


async def _compare_files(call: Call, review: MountReview, doubt: _Doubt) -> FileMatch:
    facts, volume = review.facts.get_source(doubt.source), doubt.home.volume
    local = facts.first_files
    if not local or volume.node_id is None:
        return "unknown"
    entries, top = await call.deps.volumes.fetch_last_sync(volume.node_id, volume.name), doubt.home.place.sub_path
    copied = {
        inner or ".": entry.content
        for path, entry in entries.items()
        if entry.kind == "file" and (inner := find_relative_path(path, top)) is not None
        # The client skips hidden files.
        if "/." not in f"/{inner}"
    }
    if 2 * sum(copied.get(path) == digest for path, digest in local.items()) > min(len(local), len(copied)):
        return "same"
    is_newer = facts.modified_at_s > _find_last_deploy_s(review.state, doubt.home)
    if not (entries or FOLDER_LABEL in volume.labels):
        # The stack's folder had no files, but may have got some since.
        return "unknown" if is_newer and _may_be_its_folder(review, doubt.home) else "different"
    if any(is_newer or local[path] in ("", copied[path]) for path in copied.keys() & local.keys()):
        return "similar"
    return "different" if copied else "unknown"


def _find_last_deploy_s(state: State, old: _OldHome) -> float:
    """Return the time of the stack's last deploy or, if it was removed, of the home's first."""
    files = find_stack_files_secret(state, old.stack)
    return max(old.volume.created_at_s, 0.0 if files is None else files.updated_at_s)


def _may_be_its_folder(review: MountReview, old: _OldHome) -> bool:
    """Return False if the project's folder was created after the last deploy of `old`, as a clone or a copy is."""
    origins = review.facts.origins
    created_at_s = origins and origins.describe_place(origins.project).created_at_s
    return not created_at_s or created_at_s <= _find_last_deploy_s(review.state, old)


def _list_old_homes(state: State, stack: str) -> Iterator[_OldHome]:
    """Yield the homes of a stack that may have written data, and that no deploy has reported any facts about."""
    indexes = secondary_indexes.HOMES_BY_STACK, secondary_indexes.UNRECORDED_VOLUMES_BY_STACK
    for key in sorted(key for index in indexes for key in state.find(index, stack)):
        volume = state.volumes[key]
        if volume.type != "local" or volume.node_id is None or APP_LABEL in volume.labels:
            continue
        if volume.sources is None and not is_managed(state, key):
            yield _OldHome(volume)
        for each in volume.sources or ():
            is_known = each.origins or each.samples or each.is_chosen or each.is_former
            yield from [_OldHome(volume, each)] if each.is_written and each.path[0] == "." and not is_known else []


def _list_other_folder_stacks(review: MountReview) -> Iterator[str]:
    """Yield the other stacks with volumes that the user may read, except clones and those from git."""
    state = review.state
    indexes = secondary_indexes.HOMES_BY_STACK, secondary_indexes.UNRECORDED_VOLUMES_BY_STACK
    for stack in sorted({stack for index in indexes for stack in state.list_terms(index)} - {review.stack}):
        has_no_folder = stack in state.previews or stack in state.clones or find_stack_pipeline(state, stack)
        if review.may_read(stack) and not has_no_folder:
            yield stack


def _map_programs(stack: str, specs: Iterable[WorkloadSpec]) -> dict[str, str]:
    """Map each service to its image's name, without the registry, the version, and the stack that built it."""
    return {
        strip_namespace(each.name).lower(): posixpath.basename(repository(each.image)).removeprefix(f"{stack}-")
        for spec in specs
        for _, each in spec.containers
    }


def _describe_settings(stack: str, specs: Iterable[WorkloadSpec]) -> set[object]:
    """Return the settings that tell two projects apart, and that a routine deploy keeps."""
    return {
        (
            *_map_programs(stack, [spec]).items(),
            (*(spec.command or ()), *(spec.args or ())),
            frozenset(spec.env),
            frozenset(port.host_port for port in spec.ports) if isinstance(spec, AppSpec) else None,
        )
        for spec in specs
    }


def _has_same_services(review: MountReview, stack: str) -> bool:
    old = _map_programs(stack, list_stack_specs(review.state, stack))
    new = _map_programs(review.stack, review.project_specs)
    return 2 * len(old.items() & new.items()) > min(len(old), len(new))


def _replaces_most_services(review: MountReview) -> bool:
    """Return whether at least half of the stack's services give way to others. Adding or removing some does not count.

    A service stays if its image does, or if it keeps its name and its folder, as with a fork of the same program.
    """
    old, new = (_map_programs(review.stack, each) for each in (review.specs, review.project_specs))
    mounting = {each.service.lower() for each in review.facts.mounts if each.home and review.is_running(each)}
    staying = [service for service, program in old.items() if program in new.values() or service in mounting]
    return bool(old) and 2 * len(staying) <= min(len(old), len(new))


def _list_new_written_sources(review: MountReview) -> list[str]:
    """Return the writable sources that would get a new volume."""
    mounts = (each for each in review.facts.mounts if not each.read_only and each.source.startswith("."))
    return sorted({each.source for each in mounts if each.home and each.home.volume not in review.volumes})


def _check_project_of_older_client(review: MountReview) -> Iterator[_Doubt]:
    """Refuse written data to a project that has none of the stack's services and images.

    An older client reports nothing about its folder, so that is all that the cluster can know.
    """
    old, new = (_map_programs(review.stack, each) for each in (review.specs, review.project_specs))
    if not old or old.keys() & new.keys() or set(old.values()) & set(new.values()):
        return
    for data in review.wanted.values():
        volume = review.volumes.get(data.volume)
        if volume and volume.node_id and any(each.is_written and not each.is_chosen for each in volume.sources or ()):
            problem = (
                f"the project would get the written data in volume {data.address}, but stack {review.stack} has that"
                " from a project with other services and images"
            )
            ways = [
                steps.ask_person("Give this project a stack of its own, with `name:` in the compose file."),
                steps.ask_person("If it is the same project, deploy with version 0.9.0 or later of the command line."),
            ]
            yield _Doubt(steps.make_refusal(problem, ways), "", _OldHome(volume), _ANY)


def _check_namesake(review: MountReview, origins: ProjectOrigins) -> Iterator[_Doubt]:
    """Refuse written data to a project that has mostly other services, or other settings and files."""
    is_replacement = _replaces_most_services(review)
    is_changed = _describe_settings(review.stack, review.specs) != _describe_settings(
        review.stack, review.project_specs
    )
    for old in _list_old_homes(review.state, review.stack):
        for source, home in review.homes.items():
            if home is None or home.address != old.place.address or not old.had_source(source):
                continue
            if is_replacement:
                error = make_namesake_refusal(review, origins, source, home, "a project with other services")
                yield _Doubt(error, source, old, ("similar", "different", "unknown"))
            elif is_changed and review.stack == origins.name:
                error = make_namesake_refusal(review, origins, source, home, "a project with other files")
                yield _Doubt(error, source, old, ("different",))
            if not (review.specs or _may_be_its_folder(review, old)):
                review.warnings.append(
                    f"{source} gets the data that the removed stack {review.stack} has left in volume {home.address}"
                )


def _check_renamed_mounts(review: MountReview) -> Iterator[_Doubt]:
    """Refuse a new source that may be a folder whose written data the deploy leaves behind.

    A running stack shows by its mounts what was replaced. A removed one does not, so only other files rule that out.
    """
    mounted = {each.volume for each in review.wanted.values()}
    left = [each for each in _list_old_homes(review.state, review.stack) if each.place.volume not in mounted]
    refused: tuple[FileMatch, ...] = ("same",) if review.specs else ("same", "similar", "unknown")
    pairs = [(source, old) for source in _list_new_written_sources(review) for old in left]
    # If several folders were renamed at once, the advice must not swap their data.
    pairs.sort(key=lambda pair: _measure_difference(derive_names(pair[0])[0], pair[1].place.volume))
    for source, old in pairs:
        if not review.is_separate(source, old.volume):
            problem = (
                f"{source} would get a new volume, but may be a renamed folder whose written data is in volume"
                f" {old.place.address}, which nothing mounts any more"
            )
            ways = [
                bind_source(review.stack, source, old.place),
                steps.separate_source(review.stack, source, old.volume),
            ]
            yield _Doubt(steps.make_refusal(problem, ways), source, old, refused)


def _check_renamed_project(review: MountReview, origins: ProjectOrigins) -> Iterator[_Doubt]:
    """Refuse the first deploy of a folder that another stack may have been deployed from under its former name.

    It is not that folder if it was created after the stack's last deploy, or if one with the stack's name is beside it.
    """
    created_at_s, sources = origins.describe_place(origins.project).created_at_s, _list_new_written_sources(review)
    if review.specs or review.stack != origins.name or created_at_s is None or not sources:
        return
    doubts = []
    stacks = (each for each in _list_other_folder_stacks(review) if not origins.has_sibling(each))
    for stack in sorted(stacks, key=lambda each: _measure_difference(each, review.stack)):
        for old in _list_old_homes(review.state, stack):
            if _may_be_its_folder(review, old):
                own = (each for each in sources if old.had_source(each) and not review.is_separate(each, old.volume))
                doubts += [_Doubt(_make_rename_refusal(review, each, old), each, old, ("same",)) for each in own]
    # Of several instances of one application, the one with the same files is the most likely.
    yield from doubts
    yield from (replace(each, refused=_ANY) for each in doubts if _has_same_services(review, each.home.stack))
    # A removed stack has no services to compare. Any old volume would fit, so that is too little for a refusal.
    for each in [each for each in doubts if not any(list_stack_specs(review.state, each.home.stack))][:_MAX_NOTES]:
        review.warnings.append(
            f"{each.source} gets a new volume. If this folder is the renamed project of the removed stack"
            f" {each.home.stack}, deploy it under that name to get the data in volume {each.home.place.address}"
        )


def _make_rename_refusal(review: MountReview, source: str, old: _OldHome) -> ApiError:
    problem = (
        f"{source} would get a new volume, but this folder may be the renamed project of stack {old.stack}, whose"
        f" written data is in volume {old.place.address}"
    )
    text = f"If it is that project, deploy it under that name. Later deploys need `name: {old.stack}` in the file."
    keep = replace(steps.keep_stack_name(old.stack), text=text)
    return steps.make_refusal(problem, [keep, steps.separate_source(review.stack, source, old.volume)])


def _measure_difference(one: str, other: str) -> float:
    return 1 - SequenceMatcher(None, one, other).ratio()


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
    for stack in _list_other_folder_stacks(review) if paths else ():
        for old in _list_old_homes(review.state, stack):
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


def _is_second_stack(review: MountReview, old: _OldHome, source: str) -> bool:
    """Return whether the deploy seems to be the project of `old` under a second name, which gets separate data."""
    origins = review.facts.origins
    if origins is None or review.stack == origins.name or not old.had_source(source):
        return False
    mounts = (make_container_path(each.service, each.target) for each in review.facts.mounts if each.source == source)
    return not map_spec_mounts(list_stack_specs(review.state, old.stack), {}).keys().isdisjoint(mounts)


def _list_possible_folders(review: MountReview, old: _OldHome, source: str, path: str) -> Iterator[str]:
    """Yield where the folder of `old` is if its project is around or beside `path`, and has its stack's name."""
    assert old.record is not None
    projects = [top for top, _ in list_parents(path) if derive_project_name_from_folder(Path(top)) == old.stack]
    if (origins := review.facts.origins) is not None and source in origins.paths:
        deployed_s = _find_last_deploy_s(review.state, old)
        places = (origins.describe_place(top) for top in projects if top != origins.project)
        projects = [each.path for each in places if not each.rest and (each.created_at_s or 0.0) <= deployed_s]
        # Two projects may both mount `../shared`.
        if source.startswith("..") and origins.has_sibling(old.stack) and origins.name != old.stack:
            projects.append(posixpath.join(posixpath.dirname(origins.project), old.stack))
    return (posixpath.normpath(f"{top}/{old.record.path}") for top in projects)


def _make_neighbour_refusal(review: MountReview, source: str, old: _OldHome) -> ApiError:
    stack = old.stack
    problem = (
        f"{source} seems to be an old copy of a folder of stack {stack}, whose data is in volume {old.place.address}"
    )
    record = steps.ask_person(
        f"Deploy stack {stack} once from its folder, so that the cluster knows where that is. Then deploy this project"
        " again."
    )
    return steps.make_refusal(problem, [record, steps.separate_source(review.stack, source, old.volume)])
