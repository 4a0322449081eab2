"""The refusals for folders that were moved on the client's machine, where their data cannot simply follow."""

from collections.abc import Iterator

from api.formats.compose.mounts.facts import MovedPaths, SourceHome
from api.formats.compose.mounts.recorded import HomeRecord
from api.http.errors import ApiError, Conflict
from api.stacks.mounts.review import MountReview, bind_source, is_written_home
from api.views import mount_steps as steps
from consensus.model.mount_source import (
    join_sub_paths,
    list_parents,
    paths_overlap,
    spell_path_source,
)


def check_moved_folders(review: MountReview) -> Iterator[ApiError]:
    """Refuse a folder whose origin has a home that its path, or the other mounts, contradict."""
    origins = review.facts.origins
    for source, home in review.homes.items():
        record = review.recorded.find_record(source)
        if record is not None and (home is None or home.address != record.make_home().address):
            yield Conflict(f"the home of {source} has changed since the mounts were resolved: deploy again")
        if origins is None or home is None or (moved := review.recorded.find_by_origin(source)) is None:
            continue
        if record is not None and _is_confirmed(review, record):
            continue
        volume, bind = review.volumes[moved.volume], bind_source(review.stack, source, moved)
        if moved.address != home.address and review.was_moved(source, moved) and is_written_home(volume):
            problem = f"{source} is the folder whose data is in {moved.address}, but its path leads to {home.address}"
            is_known = home.volume in review.volumes
            keep = (
                bind_source(review.stack, source, home)
                if is_known
                else steps.separate_source(review.stack, source, volume)
            )
            yield steps.make_refusal(problem, [bind, keep])
        elif record is None and moved.address == home.address and (other := _find_other_user(review, source, home)):
            problem = f"{source} was moved, and its data in volume {home.address} overlaps with the data of {other}"
            yield steps.make_refusal(problem, [bind, steps.separate_source(review.stack, source, volume)])


def _is_confirmed(review: MountReview, record: HomeRecord) -> bool:
    """Return whether a user or an earlier deploy has given this home to the very folder that is there now."""
    origins = review.facts.origins
    assert origins is not None
    origin, now = (
        record.source.find_origin(origins.machine),
        origins.describe_place(origins.paths[record.source.path]),
    )
    return record.source.is_chosen or (
        origin is not None and (origin.place.identity, origin.place.rest) == (now.identity, now.rest)
    )


def _find_other_user(review: MountReview, source: str, home: SourceHome) -> str | None:
    """Return a source whose home overlaps with `home`, although its folder does not overlap with `source`."""
    paths = {} if review.facts.origins is None else review.facts.origins.paths
    others = (other for other, its in review.homes.items() if its and paths_overlap(its.address, home.address))
    return next((each for each in others if each in paths and not paths_overlap(paths[each], paths[source])), None)


def check_folders_with_known_files(review: MountReview) -> Iterator[ApiError]:
    """Refuse a new source that has the project files of a written one which is no longer mounted.

    This finds a rename that the origins do not show, as from git or after a copy, whatever its service and target.
    """
    mounted = {each.address for each in review.wanted.values() if each.volume}
    by_sample: dict[str, list[HomeRecord]] = {}
    for record in review.recorded.records:
        if record.source.is_written and not record.source.is_former and record.source.path not in review.homes:
            parents = (top[1:] for top, _ in list_parents(f"/{record.make_home().address}"))
            for sample in record.source.samples if mounted.isdisjoint(parents) else ():
                by_sample.setdefault(sample, []).append(record)
    for source, home in review.homes.items():
        volume, samples = home and review.volumes.get(home.volume), set(review.facts.get_source(source).samples)
        if volume and volume.sources:
            continue
        for record in (each for sample in sorted(samples) for each in by_sample.get(sample, ())):
            is_same = 2 * len(samples.intersection(record.source.samples)) > len(record.source.samples)
            if is_same and not review.is_separate(source, record.volume):
                old = record.make_home()
                problem = (
                    f"{source} has the files of {record.source.path}, whose written data is in volume {old.address}"
                )
                bind = bind_source(review.stack, source, old)
                yield steps.make_refusal(problem, [bind, steps.separate_source(review.stack, source, record.volume)])


def check_folders_moved_into_mounts(review: MountReview) -> Iterator[ApiError]:
    """Refuse a mount into which a written folder was moved that no longer has a mount of its own."""
    if (origins := review.facts.origins) is None:
        return
    moved, sources = MovedPaths(origins), {path: source for source, path in origins.paths.items()}
    for record in review.recorded.records:
        origin, home = record.source.find_origin(origins.machine), record.make_home()
        now = None if origin is None or origin.place.rest else moved.find_by_identity(origin.place)
        if now is None or now in sources or record.source.is_former or not record.source.is_written:
            continue
        for outer, between in ((sources[top], rest) for top, rest in list_parents(now) if top in sources):
            source, around = spell_path_source(join_sub_paths(outer, between)), review.homes.get(outer)
            is_known = review.recorded.find_record(source) is not None or review.is_separate(source, record.volume)
            if not is_known and (around is None or around.volume != home.volume):
                problem = f"{record.source.path} was moved to {source}, and has its data in volume {home.address}"
                bind = bind_source(review.stack, source, home)
                yield steps.make_refusal(problem, [bind, steps.separate_source(review.stack, source, record.volume)])
