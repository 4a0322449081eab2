"""The refusals for container paths that would change from written data to other files."""

import shlex
from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.mounts.facts import SourceHome
from api.formats.compose.volume_names import to_named_source
from api.http.errors import ApiError
from api.interfaces.next_step import NextStep
from api.specs.volume_contents import VolumePath
from api.stacks.mounts.container_paths import (
    ContainerPath,
    MountedData,
    find_enclosing_mount,
    make_container_path,
)
from api.stacks.mounts.review import MountReview, bind_source, create_home, describe_source, is_written_home
from api.views import mount_steps as steps
from api.views.stack import FOLDER_LABEL
from consensus.model.host_path_home import can_have_home
from consensus.model.mount_source import (
    find_relative_path,
    is_path_source,
    paths_overlap,
)
from consensus.model.mounts import BindMount
from consensus.model.namespace import strip_namespace
from consensus.model.volume import COMPOSE_NAME_LABEL, Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.volumes.host_path_homes import list_overlapping_homes


class ConditionalRefusal(Struct, frozen=True):
    """A refusal that holds if there are files in `old`, and none in `new`, if that is given."""

    error: ApiError
    old: VolumePath
    new: VolumePath | None = None


def check_replaced_homes(review: MountReview) -> Iterator[ApiError]:
    """Refuse to change a container path from a written home to a new one. The refusal names all such paths."""
    if problems := list(_list_replacements(review)):
        yield steps.make_combined_refusal(problems)


def _list_replacements(review: MountReview) -> Iterator[tuple[str, list[NextStep]]]:
    for path, new in (*review.wanted.items(), *_list_paths_taken_by_new_mounts(review)):
        old = review.running.get(path)
        if old is None or _shows_same_data(old, new):
            continue
        place, volume = f"{path[0]}: {path[1]}", review.volumes.get(old.volume)
        if _has_existing_home(review, old, new):
            record = review.recorded.find_record(new.source)
            if volume is not None and is_written_home(volume) and record is not None and not record.source.is_chosen:
                review.warnings.append(
                    f"{place} changes from the data in volume {old.address} to the data of {new.source}, in volume"
                    f" {new.address}"
                )
            continue
        gets_new_home = bool(new.source and new.volume and not new.host_path)
        if volume is None:
            is_data = BindMount(host_path=old.host_path or "/", mount_path="/").may_hold_corruptible_data
            if old.host_path and not old.read_only and is_data and gets_new_home:
                problem = f"{place} has the host path {old.host_path}, and {new.source} would replace it with a copy"
                create = create_home(review.stack, new.source, SourceHome(new.volume, new.sub_path))
                keep = steps.ask_person(f"Keep the absolute path {old.host_path} in the mount.")
                yield problem, steps.mark_alternatives([keep, create])
            continue
        is_named = not volume.sources and FOLDER_LABEL not in volume.labels
        is_written = is_written_home(volume) if volume.sources else not old.read_only
        source = new.source or _name_source(review, new) or path[1]
        if (
            is_written
            and volume.is_bound
            and (gets_new_home or not is_named)
            and not review.is_separate(source, volume)
        ):
            title = describe_source(source)
            problem = f"{place} has written data in volume {old.address}, and {title} would replace it with other files"
            if _can_move_to_host_path(review, old, new):
                yield problem, _list_steps_to_host_path(review, volume, new.source)
            else:
                yield problem, steps.mark_alternatives(_list_steps_for_replacement(review, old, new, source))


def _list_paths_taken_by_new_mounts(review: MountReview) -> Iterator[tuple[ContainerPath, MountedData]]:
    """Yield each volume's mount point that is removed, and lies in a new source instead."""
    for path, old in review.running.items():
        if old.volume and (found := find_enclosing_mount(review.wanted, path)) is not None:
            outer, inner = found
            is_new = outer.source.startswith(".") and review.recorded.find_record(outer.source) is None
            yield from [(path, inner)] if is_new else []


def _name_source(review: MountReview, data: MountedData) -> str:
    """Return the source of a named volume or a host path."""
    name = review.declared[data.volume].labels.get(COMPOSE_NAME_LABEL) if data.volume in review.declared else None
    return to_named_source(review.stack, name) if name and review.knows_sources else data.volume or data.host_path


def _has_existing_home(review: MountReview, old: MountedData, new: MountedData) -> bool:
    """Return whether the new mount has a home of its own already, or the project cannot use the old one."""
    if not new.source:
        volume = review.volumes.get(new.volume)
        return volume is not None and (volume.type != "local" or volume.node_id is not None)
    if review.recorded.find_record(new.source) is not None:
        return True
    if new.host_path and any(paths_overlap(new.host_path, path) for path in review.recorded.moved_in_place):
        return True
    moved = review.recorded.find_by_origin(new.source)
    is_followed = moved is not None and moved.address == new.address and review.was_moved(new.source, moved)
    # The old home was made for a missing path, which is a file now.
    own = (each for each in review.recorded.records if each.source.path == new.source and not each.source.is_former)
    return is_followed or any(each.make_home().address == old.address for each in own)


def _can_move_to_host_path(review: MountReview, old: MountedData, new: MountedData) -> bool:
    """Return whether a host path without written files replaces a whole volume, which nothing else needs."""
    volume = review.volumes[old.volume]
    return (
        new.source.startswith("/")
        and not (new.volume or old.sub_path)
        and volume.type == "local"
        and volume.node_id is not None
        and not is_managed(review.state, volume.name)
        and can_have_home(new.source)
        and not list_overlapping_homes(review.state, new.source)
        and all(each.volume != old.volume for each in review.wanted.values())
    )


def _list_steps_to_host_path(review: MountReview, volume: Volume, path: str) -> list[NextStep]:
    text = f"Move the live files to {path}, which must exist on the volume's node."
    return [
        bind_source(review.stack, path, SourceHome(strip_namespace(volume.name))),
        replace(steps.share_volume(volume), text=text),
        replace(steps.separate_source(review.stack, path, volume), is_alternative=True),
    ]


def _list_steps_for_replacement(
    review: MountReview, old: MountedData, new: MountedData, source: str
) -> Iterator[NextStep]:
    is_needed = any(each.address == old.address and each.source != source for each in review.wanted.values())
    is_named = not is_path_source(source) and new.volume in review.declared
    is_other_shape = review.facts.get_source(source).kind == "file" and not old.sub_path
    # If the user has moved that folder, its volume leads nowhere.
    is_own_folder = bool(old.host_path) and review.volumes[old.volume].node_id == review.own_node
    # A binding alone would leave the host path itself without the files.
    can_bind = new.source.startswith(".") or (is_named and not old.sub_path)
    if not review.knows_sources:
        yield steps.ask_person("Restore the mount, or deploy with version 0.9.0 or later of the command line.")
    elif is_needed or is_own_folder or is_other_shape or not can_bind:
        yield steps.ask_person("Restore the mount as it was.")
    else:
        yield bind_source(review.stack, source, SourceHome(old.volume, old.sub_path))
    yield steps.separate_source(review.stack, source, review.volumes[old.volume])


def _shows_same_data(old: MountedData, new: MountedData) -> bool:
    """Return whether a container path keeps its data, or a folder inside or around it."""
    if old.host_path and new.host_path:
        return paths_overlap(old.host_path, new.host_path)
    return bool(old.volume and new.volume) and paths_overlap(old.address, new.address)


def list_conditional_refusals(review: MountReview) -> Iterator[ConditionalRefusal]:
    """Yield the refusals that depend on the files in a volume."""
    yield from _list_replaced_anonymous_volumes(review)
    yield from _list_anonymous_volumes_of_moved_services(review)
    for path, new in review.wanted.items():
        if not new.source.startswith(".") or not new.volume or review.recorded.find_record(new.source) is not None:
            continue
        covered = find_enclosing_mount(review.running, path)
        old = review.running.get(path) or (None if covered is None else covered[1])
        volume = None if old is None else review.volumes.get(old.volume)
        if old is None or volume is None or volume.type != "local" or volume.node_id is None:
            continue
        if not is_written_home(volume) or review.is_separate(new.source, volume):
            continue
        problem = f"{path[0]}: {path[1]} has files in volume {old.address}, and {new.source} would hide them"
        bind = bind_source(review.stack, new.source, SourceHome(old.volume, old.sub_path))
        if covered is not None and new.volume not in review.volumes and not new.read_only:
            ways = [bind, steps.separate_source(review.stack, new.source, volume)]
            yield ConditionalRefusal(steps.make_refusal(problem, ways), VolumePath(volume, old.sub_path))
        elif covered is None and find_relative_path(new.address, old.address):
            # The user may have moved the files down into that subfolder, which the volume has not seen.
            narrow = bind_source(review.stack, new.source, SourceHome(new.volume, new.sub_path))
            text = f"Start {new.source} without those files, in the empty folder {new.address}."
            ways = [bind, replace(narrow, text=text)]
            places = VolumePath(volume, old.sub_path), VolumePath(volume, new.sub_path)
            yield ConditionalRefusal(steps.make_refusal(problem, ways), *places)


def _list_replaced_anonymous_volumes(review: MountReview) -> Iterator[ConditionalRefusal]:
    for path, name in review.anonymous:
        old, volume = MountedData(volume=name), review.volumes[name]
        new = review.wanted.get(path) or _find_new_cover(review, path)
        if new is None or not (new.volume or new.host_path) or volume.node_id is None:
            continue
        source = new.source or _name_source(review, new)
        if _shows_same_data(old, new) or review.is_separate(source, volume):
            continue
        existing = None
        if _has_existing_home(review, old, new):
            # It may be empty, as when a database's volume was mounted at the wrong path.
            home = review.volumes.get(new.volume)
            if home is None or home.type != "local" or home.node_id is None:
                continue
            existing = VolumePath(home, new.sub_path)
        problem = f"{path[0]}: {path[1]} has files in the anonymous volume {name}, and {source} would hide them"
        ways = list(_list_steps_for_replacement(review, old, new, source))
        if path not in review.wanted:
            ways[0] = steps.ask_person(f"Keep the mount `{path[1]}` beside the new one.")
        yield ConditionalRefusal(steps.make_refusal(problem, ways), VolumePath(volume), existing)


def _find_new_cover(review: MountReview, path: ContainerPath) -> MountedData | None:
    """Return the data at the path of a removed anonymous mount, if a new mount is around it."""
    found, specs = find_enclosing_mount(review.wanted, path), review.project_specs
    if found is None or not specs or find_enclosing_mount(review.running, path) is not None:
        return None
    is_removed = _declares_anonymous_volume(review.specs, path) and not _declares_anonymous_volume(specs, path)
    return found[1] if is_removed else None


def _declares_anonymous_volume(specs: Iterable[WorkloadSpec], path: ContainerPath) -> bool:
    return any(
        make_container_path(strip_namespace(container.name), target) == path
        for spec in specs
        for _, container in spec.containers
        for target in container.anonymous_volumes
    )


def _list_anonymous_volumes_of_moved_services(review: MountReview) -> Iterator[ConditionalRefusal]:
    """Anonymous volumes belong to an app, and services that share a network namespace form one app."""
    for (service, target), name in review.anonymous:
        volume, app = review.volumes[name], review.new_apps.get(service)
        if app is None or (service, target) in review.wanted or volume.node_id is None:
            continue
        if not review.is_separate(target, volume):
            problem = (
                f"{service}: {target} has files in the anonymous volume {name}, and would start without them, because"
                f" `network_mode` makes {service} part of the app {app}"
            )
            keep = steps.ask_person(
                f"Add the mount `{name}:{target}` to the service {service}, and declare that volume with"
                " `external: true`."
            )
            ways = [keep, steps.separate_source(review.stack, target, volume)]
            yield ConditionalRefusal(steps.make_refusal(problem, ways), VolumePath(volume))


def note_left_homes(review: MountReview) -> None:
    """Name the written data that loses its last mount while a new home begins.

    That is how a renamed folder looks if the project has none of its files, and its service or its target was renamed,
    too. But so does any removed and added mount, which must not be refused.
    """
    kept = {each.address for each in review.wanted.values() if each.volume}
    added = {
        path: new.source
        for path, new in review.wanted.items()
        if new.source and new.volume and new.volume not in review.volumes and not new.host_path
    }
    for (service, target), old in review.running.items() if added else ():
        volume = review.volumes.get(old.volume)
        if volume is None or not is_written_home(volume) or (service, target) in review.wanted:
            continue
        if not any(find_relative_path(old.address, each) is not None for each in kept):
            source = added[max(added, key=lambda path: (path[1] == target, path[0] == service))]
            bind = bind_source(review.stack, source, SourceHome(old.volume, old.sub_path))
            review.warnings.append(
                f"{source} starts with your local files. What {service} has written to {target} stays in volume"
                f" {old.address}. If that folder was only renamed, run `hivemind {shlex.join(bind.command or ())}`,"
                " and deploy again"
            )
