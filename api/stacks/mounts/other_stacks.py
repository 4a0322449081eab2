"""The refusals for folders whose data lives in another stack."""

from collections import Counter
from collections.abc import Iterator

from api.admission.old_copies import list_overlaps, list_refusals
from api.formats.compose.mounts.facts import MovedPaths, SourceHome
from api.http.errors import ApiError
from api.stacks.mounts.neighbours import (
    Neighbour,
    is_second_stack_of_project,
    list_records_from_machine,
    map_neighbours,
)
from api.stacks.mounts.review import MountReview
from api.views import mount_steps as steps
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.mount_sources.folder_shares import list_mounting_specs


def check_other_projects(review: MountReview) -> Iterator[ApiError]:
    """Refuse a new home for a folder whose data lives in another project's stack."""
    for source, neighbours in map_neighbours(review.state, review.stack, review.facts, review.may_read).items():
        home = review.homes.get(source)
        if home is not None and not home.on_all_nodes and _has_data(review, source, home):
            continue
        is_running = all(review.is_running(each) for each in review.facts.mounts if each.source == source)
        if is_second_stack_of_project(neighbours):
            first = next(each for each in neighbours if each.relation == "same")
            if not is_running and first.volume is not None and first.record.is_written:
                review.warnings.append(
                    f"{source}: stack {review.stack} gets its own data, separate from {_describe(first)}"
                )
            continue
        for neighbour in sorted(neighbours, key=lambda each: (each.relation != "renamed", each.record.is_former)):
            yield from _check_neighbour(review, source, home, neighbour, is_running=is_running)


def _has_data(review: MountReview, source: str, home: SourceHome) -> bool:
    volume = review.volumes.get(home.volume)
    return volume is not None and (volume.is_bound or review.recorded.find_record(source) is not None)


def _check_neighbour(
    review: MountReview, source: str, home: SourceHome | None, neighbour: Neighbour, *, is_running: bool
) -> Iterator[ApiError]:
    volume, is_in_place = neighbour.volume, home is not None and bool(home.host_path)
    if volume is None or volume.type == "folder":
        advice = "deploy that stack again to share the folder" if is_in_place else "it will not see what is written"
        review.warnings.append(f"{source}: stack {neighbour.stack} has a copy of {neighbour.record.path}: {advice}")
        return
    if is_in_place and not neighbour.has_own_data:
        return
    problem = f"the data of {source} belongs to {_describe(neighbour)}"
    ways = [steps.separate_source(review.stack, source, volume)]
    if neighbour.relation == "renamed":
        problem += ", which was named after this project's folder"
        ways.insert(0, steps.keep_stack_name(neighbour.stack))
    elif not neighbour.has_own_data:
        ways.insert(0, steps.ask_person("To share the folder, deploy as a user who may mount host paths."))
    elif is_managed(review.state, volume.name):
        ways.insert(0, steps.connect_to_database())
    elif review.own_node is not None and neighbour.has_moved:
        ways.insert(0, steps.ask_person(_advise_on_moved_folder(review, neighbour, volume)))
    elif review.own_node is not None:
        ways.insert(0, steps.share_volume(volume))
    else:
        ways.insert(
            0,
            steps.ask_person(f"To share the folder, add this project to stack {neighbour.stack}, with `include:`."),
        )
    if is_running:
        review.warnings.append(
            f"{problem}, and this stack has only a copy of the folder; see `hivemind help compose-mounts`"
        )
    else:
        yield steps.make_refusal(f"{problem}, and stack {review.stack} would get a separate copy", ways)


def _advise_on_moved_folder(review: MountReview, neighbour: Neighbour, volume: Volume) -> str:
    """Return how to share a moved folder. `volume share` writes to the path from which the volume was last deployed."""
    if list_mounting_specs(review.state, volume.name):
        return (
            f"To share the folder, first deploy stack {neighbour.stack} again, with the folder's new path. To take the"
            " folder over, first remove its mounts from that stack."
        )
    assert review.facts.origins is not None
    origin = neighbour.record.find_origin(review.facts.origins.machine)
    assert origin is not None
    return (
        f"To get the data, move {neighbour.path} back to {origin.place.path}, run"
        f" `hivemind volume share {format_for_command(volume.name, volume.namespace)}`, and move the folder here again."
    )


def _describe(neighbour: Neighbour) -> str:
    assert neighbour.volume is not None
    return f"volume {strip_namespace(neighbour.volume.name)} of stack {neighbour.stack}"


def note_copied_projects(review: MountReview) -> None:
    """Name the stack whose old files a new home starts with, as after `cp -a` of a project.

    That is not refused, because it is also how a second instance of a project begins.
    """
    origins = review.facts.origins
    new = {source for source, home in review.homes.items() if home and home.volume not in review.volumes}
    by_sample = {each: source for source in sorted(new) for each in review.facts.get_source(source).samples}
    if origins is None or not by_sample:
        return
    moved = MovedPaths(origins)
    for stack, volume, record in list_records_from_machine(review.state, origins.machine):
        if stack == review.stack or volume is None or volume.type != "local" or not review.may_read(stack):
            continue
        for source, count in Counter(by_sample[each] for each in record.samples if each in by_sample).items():
            is_copy = moved.find_source(record) not in (None, origins.paths.get(source))
            if record.is_written and is_copy and 2 * count > len(record.samples):
                review.warnings.append(
                    f"{source} has the files of {record.path} of stack {stack}, but not its written data, which is in"
                    f" volume {strip_namespace(volume.name)}. If this is that project, deploy it as stack {stack}"
                )


def check_new_host_paths(review: MountReview) -> Iterator[ApiError]:
    """Refuse a host path that is only the old copy of a project folder, whose data lives in a volume."""
    old = {each.host_path for each in review.running.values()}
    paths = sorted({each.host_path for each in review.wanted.values() if each.host_path and not each.volume} - old)
    yield from (error for _, error in list_refusals(review.state, review.stack, paths, review.may_read))
    for path, top, volume in list_overlaps(review.state, review.stack, paths, review.may_read):
        if path != "/":
            owner = f"volume {strip_namespace(volume.name)} of stack {volume.namespace}"
            review.warnings.append(f"the host path {path} has only an old copy of {top}, whose data is in {owner}")
