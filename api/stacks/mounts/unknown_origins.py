"""The refusals for written data whose project folder is not recorded, because a version before 0.9.0 deployed it.

The other checks recognise a folder by its origin. Until the stack's next deploy records one, these use what the older
version has left: the stack's name and services, and the list of the files that it last copied to the volume.
"""

import posixpath
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from itertools import islice

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.call import Call
from api.formats.compose.mounts.facts import ProjectOrigins
from api.formats.compose.mounts.layout import derive_names
from api.formats.compose.translation import list_stack_specs
from api.http.errors import ApiError
from api.stacks.mounts.namesakes import make_namesake_refusal
from api.stacks.mounts.old_homes import (
    FileMatch,
    OldHome,
    compare_files,
    list_old_homes,
    list_other_folder_stacks,
    may_be_edited_in_place,
    may_be_its_folder,
)
from api.stacks.mounts.review import MountReview, bind_source
from api.views import mount_steps as steps
from consensus.model.app_spec import AppSpec
from consensus.model.image import repository
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec

_ANY: tuple[FileMatch, ...] = ("same", "similar", "different", "unknown")
_MAX_NOTES = 3


class _Doubt(Struct, frozen=True):
    """A refusal that holds if the files of `source` compare with those of `home` in one of the ways `refused`."""

    error: ApiError
    source: str
    home: OldHome
    refused: tuple[FileMatch, ...]


async def raise_for_unknown_origins(call: Call, review: MountReview) -> None:
    """Raise the first refusal, if any. It needs the deploy's specs."""
    for each in await trio.to_thread.run_sync(lambda: list(_list_doubts(review))):
        if each.refused == _ANY or await compare_files(call, review, each.source, each.home) in each.refused:
            raise each.error


def _list_doubts(review: MountReview) -> Iterator[_Doubt]:
    if not review.knows_sources:
        yield from _check_project_of_older_client(review)
    if (origins := review.facts.origins) is not None:
        yield from _check_namesake(review, origins)
        yield from _check_renamed_mounts(review)
        yield from _check_renamed_project(review, origins)
        review.warnings.extend(islice(_note_second_stacks(review), _MAX_NOTES))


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


def _replaces_most_services(review: MountReview, origins: ProjectOrigins) -> bool:
    """Return whether at least half of the stack's services give way to others. Adding or removing some does not count.

    A service stays if its image does. If a user has named the stack, it also stays if it keeps its name and its
    folder, as with a fork of the same program. A folder's name, such as `docker`, says too little for that.
    """
    old, new = (_map_programs(review.stack, each) for each in (review.specs, review.project_specs))
    mounting = {each.service.lower() for each in review.facts.mounts if each.home and review.is_running(each)}
    mounting = set() if review.stack == origins.name else mounting
    staying = [service for service, program in old.items() if program in new.values() or service in mounting]
    return bool(old) and 2 * len(staying) <= min(len(old), len(new))


def _replaces_all_domains(review: MountReview) -> bool:
    old, new = (
        {route.domain for spec in specs if isinstance(spec, AppSpec) for route in spec.routes}
        for specs in (review.specs, review.project_specs)
    )
    return bool(old and new) and old.isdisjoint(new)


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
            yield _Doubt(steps.make_refusal(problem, ways), "", OldHome(volume), _ANY)


def _check_namesake(review: MountReview, origins: ProjectOrigins) -> Iterator[_Doubt]:
    """Refuse written data to a project that has mostly other services, only other domains, or other files."""
    is_named_after_folder = review.stack == origins.name
    replaced = "services" if _replaces_most_services(review, origins) else ""
    replaced = replaced or ("domains" if is_named_after_folder and _replaces_all_domains(review) else "")
    is_changed = _describe_settings(review.stack, review.specs) != _describe_settings(
        review.stack, review.project_specs
    )
    for old in list_old_homes(review.state, review.stack):
        for source, home in review.homes.items():
            if home is None or home.address != old.place.address or not old.had_source(source):
                continue
            if replaced:
                error = make_namesake_refusal(review, origins, source, home, f"a project with other {replaced}")
                yield _Doubt(error, source, old, ("similar", "different", "unknown"))
            elif is_named_after_folder and (is_changed or not may_be_edited_in_place(review, source, old)):
                error = make_namesake_refusal(review, origins, source, home, "a project with other files")
                yield _Doubt(error, source, old, ("different",))
            if not (review.specs or may_be_its_folder(review, old)):
                review.warnings.append(
                    f"{source} gets the data that the removed stack {review.stack} has left in volume {home.address}"
                )


def _check_renamed_mounts(review: MountReview) -> Iterator[_Doubt]:
    """Refuse a new source that may be a folder whose written data the deploy leaves behind.

    A running stack shows by its mounts what was replaced. A removed one does not, so only other files rule that out.
    """
    mounted = {each.volume for each in review.wanted.values()}
    left = [each for each in list_old_homes(review.state, review.stack) if each.place.volume not in mounted]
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
    stacks = (each for each in list_other_folder_stacks(review) if not origins.has_sibling(each))
    for stack in sorted(stacks, key=lambda each: _measure_difference(each, review.stack)):
        for old in list_old_homes(review.state, stack):
            if may_be_its_folder(review, old):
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


def _note_second_stacks(review: MountReview) -> Iterator[str]:
    """Yield a note for each stack of which this first deploy may be a second instance, with separate data."""
    sources = [] if review.specs else _list_new_written_sources(review)
    for stack in list_other_folder_stacks(review) if sources else ():
        homes = list_old_homes(review.state, stack) if _has_same_services(review, stack) else ()
        pairs = ((source, old) for old in homes for source in sources if old.had_source(source))
        for source, old in islice((each for each in pairs if not review.is_separate(each[0], each[1].volume)), 1):
            yield (
                f"{source} gets a new volume. If this is the project of stack {stack}, which has the same services,"
                f" deploy it under that name to get the data in volume {old.place.address}"
            )


def _make_rename_refusal(review: MountReview, source: str, old: OldHome) -> ApiError:
    problem = (
        f"{source} would get a new volume, but this folder may be the renamed project of stack {old.stack}, whose"
        f" written data is in volume {old.place.address}"
    )
    keep = steps.deploy_as_stack(old.stack)
    return steps.make_refusal(problem, [keep, steps.separate_source(review.stack, source, old.volume)])


def _measure_difference(one: str, other: str) -> float:
    return 1 - SequenceMatcher(None, one, other).ratio()
