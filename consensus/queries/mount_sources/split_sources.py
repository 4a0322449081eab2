"""Finds mounts that Docker Compose would give the same files, but whose data is in different volumes.

Deploys refuse to create such a split, but earlier versions did not. Finding the pairs needs only the volumes' records;
whether a pair matters also depends on what is mounted.
"""

import posixpath
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import PurePosixPath

from msgspec import Struct

from consensus.model.alert import Severity
from consensus.model.mount_source import (
    MountSource,
    Separation,
    SourceOrigin,
    find_relative_path,
    is_path_source,
    paths_overlap,
)
from consensus.model.mounts import VolumeMount, mount_paths, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.queries.alert_reconciliation import ObservedProblem
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.mount_sources.folder_owners import FolderOwners, is_same_place
from consensus.queries.mount_sources.folder_shares import list_current_sources, list_mounting_specs
from consensus.queries.mount_sources.source_homes import find_machine_node
from consensus.store.state import State


class Home(Struct, frozen=True):
    """A source with its volume and, if it is compared with other projects, its origin on one machine."""

    volume: Volume
    source: MountSource
    origin: SourceOrigin | None = None

    @property
    def stack(self) -> str:
        return self.volume.namespace

    @property
    def name(self) -> str:
        return strip_namespace(self.volume.name)

    @property
    def is_in_place(self) -> bool:
        return self.volume.type == "hostpath"

    def is_separate_from(self, other: Home) -> bool:
        return Separation(other.stack, other.source.path) in self.volume.separations


class Split(Struct, frozen=True):
    """Two homes that should be one. The source of `inner` is that of `outer`, or lies inside it."""

    inner: Home
    outer: Home


def list_splits(volumes: Iterable[Volume]) -> list[Split]:
    """Return the splits among `volumes` that no user has accepted, whether or not they are mounted."""
    by_stack, by_machine = defaultdict[str, list[Home]](list), defaultdict[tuple[str, str], list[Home]](list)
    for volume in sorted(volumes, key=lambda each: each.name):
        for source in (each for each in list_current_sources(volume) if is_path_source(each.path)):
            by_stack[volume.namespace].append(Home(volume, source))
            for origin in source.origins if source.is_written else ():
                by_machine[origin.machine, origin.place.path].append(Home(volume, source, origin))
    splits = [
        Split(inner, outer)
        for (machine, path), homes in by_machine.items()
        for parent in (PurePosixPath(path), *PurePosixPath(path).parents)
        for outer in by_machine.get((machine, str(parent)), ())
        for inner in homes
        if _are_of_different_projects(inner, outer) and (str(parent) != path or _sort_key(inner) < _sort_key(outer))
    ]
    splits += [
        Split(inner, outer)
        for homes in by_stack.values()
        for inner in homes
        for outer in homes
        if inner.source.is_written
        and inner.volume.name != outer.volume.name
        and find_relative_path(inner.source.path, outer.source.path)
    ]
    return [each for each in splits if not _is_intended(each.inner, each.outer)]


def _sort_key(home: Home) -> tuple[bool, float, str]:
    """Order two homes of one folder: the first one's files take precedence when both are shared."""
    return not home.is_in_place, home.volume.created_at_s, home.volume.name


def _are_of_different_projects(one: Home, other: Home) -> bool:
    assert one.origin is not None
    assert other.origin is not None
    return one.stack != other.stack and not is_same_place(one.origin.project, other.origin.project)


def _is_intended(one: Home, other: Home) -> bool:
    return (one.is_in_place and other.is_in_place) or one.is_separate_from(other) or other.is_separate_from(one)


def map_split_problems(state: State, splits: Sequence[Split]) -> dict[str, ObservedProblem]:
    """Return one problem for each volume that is in a mounted split, by the volume's key."""
    problems: dict[str, ObservedProblem] = {}
    owners = FolderOwners(state)
    # The separate data of a project's second stack must not be merged into the folder.
    splits = [
        split
        for split in splits
        if not any(
            each.origin and owners.is_second_copy(each.volume, each.origin) for each in (split.inner, split.outer)
        )
    ]
    for split in splits:
        inner, outer = split.inner, split.outer
        subject = (outer if inner.is_in_place else inner).volume.name
        if subject in problems or not (_is_mounted(state, inner) and _is_mounted(state, outer)):
            continue
        if inner.origin is not None:
            # The message names two stacks and a machine's path, so the alert belongs to no namespace.
            message = _describe_projects(state, inner, outer, _list_stacks_writing_around(subject, splits))
            problems[subject] = ObservedProblem(Severity.WARNING, "cluster", message)
        elif message := next(_describe_blind_mounts(state, inner, outer), ""):
            problems[subject] = ObservedProblem(Severity.WARNING, f"volume/{subject}", message)
    return problems


def _get_sub_path(mount: VolumeMount) -> str:
    return normalize_path(f"/{mount.sub_path or ''}")[1:]


def _is_mounted(state: State, home: Home) -> bool:
    mounts = (each for spec in list_mounting_specs(state, home.volume.name) for each in spec.all_volume_mounts)
    return any(
        each.name == home.volume.name and paths_overlap(_get_sub_path(each), home.source.sub_path) for each in mounts
    )


def _format_command(*words: str) -> str:
    return f"`hivemind {shlex.join(words)}`"


def _suggest_separation(owner: Home, other: Home) -> str:
    stack = () if owner.stack == other.stack else ("--stack", other.stack)
    command = _format_command("volume", "separate", owner.name, other.source.path, "-n", owner.stack, *stack)
    return f"To keep them apart, run {command}"


def _list_stacks_writing_around(volume: str, splits: Iterable[Split]) -> list[str]:
    """Return the other stacks that use a parent of the volume's folder in place."""
    return sorted(
        {
            each.outer.stack
            for each in splits
            if each.inner.volume.name == volume
            and each.outer.is_in_place
            and each.inner.origin is not None
            and each.outer.origin is not None
            and each.inner.origin.place.path != each.outer.origin.place.path
        }
    )


def _describe_projects(state: State, inner: Home, outer: Home, around: Sequence[str]) -> str:
    assert inner.origin is not None
    places = " and ".join(
        f"stack {each.stack} has {each.source.path} " + ("in place" if each.is_in_place else f"in volume {each.name}")
        for each in (inner, outer)
    )
    problem = f"two projects mount {inner.origin.place.path}, but do not see each other's files: {places}"
    if any(is_managed(state, each.volume.name) for each in (inner, outer) if not each.is_in_place):
        return f"{problem}. A managed database cannot share its files. {_suggest_separation(inner, outer)}"
    if find_machine_node(state, inner.origin.machine) is None:
        way = "To share the folder, deploy both projects as one stack, with `include:`"
        return f"{problem}. {way}. {_suggest_separation(inner, outer)}"
    shares = [
        _format_command("volume", "share", each.name, "-n", each.stack, "--yes")
        for each in (inner, outer)
        if not each.is_in_place
    ]
    # The files are unpacked next to the folder, where no container may write meanwhile.
    for stack in around:
        shares = [_format_command("stack", "stop", stack), *shares, _format_command("stack", "start", stack)]
    return (
        f"{problem}. To merge them in the folder, run {', then '.join(shares)}. This ends their replication. Where both"
        f" have a file, stack {inner.stack}'s version is used, and the other is kept."
        f" {_suggest_separation(inner, outer)}"
    )


def _describe_blind_mounts(state: State, inner: Home, outer: Home) -> Iterator[str]:
    """Yield a message for each mount of the outer source that does not show the inner source's live files."""
    relative = find_relative_path(inner.source.path, outer.source.path) or ""
    for spec in list_mounting_specs(state, outer.volume.name):
        for _, container in spec.containers:
            targets = [normalize_path(path) for _, path in mount_paths(container)]
            for mount in container.volumes:
                if (mount.name, _get_sub_path(mount)) != (outer.volume.name, outer.source.sub_path):
                    continue
                top = normalize_path(mount.mount_path)
                path = posixpath.join(top, relative)
                if not any(
                    find_relative_path(each, top) and find_relative_path(path, each) is not None for each in targets
                ):
                    service, line = strip_namespace(spec.name), f"{inner.source.path}:{path}" + ":ro" * mount.read_only
                    yield (
                        f"service {service} of stack {outer.stack} mounts {outer.source.path}, but sees only old files"
                        f" in {path}, because {inner.source.path} is in volume {inner.name}. To show the live files,"
                        f" add the mount `{line}` to that service, and deploy. {_suggest_separation(inner, outer)}"
                    )
