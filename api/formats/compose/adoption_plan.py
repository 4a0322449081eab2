"""Decides which data of a compose project goes to which volume of the stack that adopts it. Pure.

A volume gets what the service's container has at the same path. One that no container has there gets the Docker volume
that docker compose would use for it.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from pathlib import PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.notes import Note
from api.deploy_engine.wanted import Wanted
from api.views.stack import FOLDER_LABEL, LABEL
from consensus.model.adoption import AdoptedHostname, AdoptedVolume, AnonymousOwner
from consensus.model.anonymous_volume import APP_LABEL, PATH_LABEL
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount, mount_paths, normal
from consensus.model.side_container import SideContainer
from consensus.model.volume import COMPOSE_NAME_LABEL, Volume
from consensus.model.workload import WorkloadSpec
from runtime.adoption.survey import ProjectContainer, ProjectSurvey
from runtime.engine.base import Mount

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_MAX_PREFIX = 44


class Successor(Struct, frozen=True):
    """The container that replaces a service: the main one of `workload`, or its sidecar `name`."""

    workload: WorkloadSpec
    name: str
    container: WorkloadSpec | SideContainer


def map_successors(wanted: Wanted) -> dict[str, Successor]:
    """Return the stack's containers by the names of their services, in lower case."""
    found = {}
    for spec in wanted.workloads:
        found[spec.name] = Successor(spec, "", spec)
        found |= {side.name: Successor(spec, side.name, side) for side in spec.side_containers}
    return found


def plan_copies(
    stack: str, wanted: Wanted, survey: ProjectSurvey, existing: Mapping[str, Volume]
) -> tuple[Wanted, list[AdoptedVolume]]:
    """Return `wanted` with the volumes that the project's data needs and with notes, and what to copy.

    `existing`: the volumes that the namespace has, by bare name.
    """
    planner = _Planner(stack, wanted, survey, existing)
    successors = map_successors(wanted)
    for slot, container in _list_slots(survey):
        planner.add_container(container, successors.get(container.service.lower()), slot)
    planner.add_unmounted_volumes()
    notes = [*planner.notes, *planner.note_lost_data(), *planner.note_other_writers()]
    external = wanted.external - planner.copies.keys()
    wanted = replace(wanted, volumes=planner.volumes, external=external, notes=(*wanted.notes, *dict.fromkeys(notes)))
    return wanted, [copy for _, copy in sorted(planner.copies.items())]


def _list_slots(survey: ProjectSurvey) -> list[tuple[int, ProjectContainer]]:
    """Return the project's containers, each with the slot of the replica that replaces it."""
    ordered = sorted(survey.containers, key=lambda each: (each.service, not each.is_running, each.number))
    return [pair for _, group in groupby(ordered, key=lambda each: each.service) for pair in enumerate(group, 1)]


def list_hostnames(wanted: Wanted, survey: ProjectSurvey) -> tuple[AdoptedHostname, ...]:
    """Return the hostnames that Docker gives containers by default. A `hostname` in the file takes precedence."""
    return tuple(
        AdoptedHostname(app=each.service.lower(), slot=slot, hostname=each.engine_id[:12])
        for slot, each in _list_slots(survey)
        if each.service.lower() in wanted.apps
    )


def list_host_paths(wanted: Wanted) -> list[str]:
    """Return the paths of the node that the stack mounts, directly or as volumes."""
    of_volumes = (volume.path or "" for volume in wanted.volumes.values() if volume.type == "hostpath")
    return sorted({*of_volumes, *(path for spec in wanted.workloads for path in spec.host_paths)})


def describe_source(copy: AdoptedVolume) -> str:
    if copy.owner is not None:
        return f"the anonymous volume of {copy.owner.container or copy.owner.app} at {copy.owner.path}"
    if copy.docker_volume:
        return f"Docker volume {copy.docker_volume}"
    return ", ".join(_list_paths(copy))


def _list_paths(copy: AdoptedVolume) -> list[str]:
    return [str(PurePosixPath(copy.directory, part)) for part in copy.parts or ("",)]


class _Planner:
    def __init__(self, stack: str, wanted: Wanted, survey: ProjectSurvey, existing: Mapping[str, Volume]) -> None:
        self._stack = stack
        self._survey = survey
        self._existing = existing
        self._external = wanted.external
        self._unmatched: list[tuple[ProjectContainer, Mount]] = []
        self.volumes = dict(wanted.volumes)
        self.copies: dict[str, AdoptedVolume] = {}
        self.notes: list[Note] = []

    def add_container(self, old: ProjectContainer, new: Successor | None, slot: int) -> None:
        if new is None:
            self._unmatched += [(old, mount) for mount in old.mounts if mount.kind == "volume"]
            return
        volumes = {normal(mount.mount_path): mount for mount in new.container.volumes}
        others = {normal(path) for where, path in mount_paths(new.container) if not where.startswith("anonymous")}
        others |= {normal(mount.path("config")) for mount in new.container.configs if mount.env is None}
        anonymous = set(map(normal, new.container.anonymous_volumes))
        for mount in old.mounts:
            path = normal(mount.target)
            is_anonymous = mount.kind == "volume" and (path in anonymous or _ANONYMOUS.fullmatch(mount.source))
            if path in volumes:
                self._add_mount(old, mount, volumes[path])
            elif is_anonymous and path not in others and isinstance(new.workload, AppSpec):
                owner = AnonymousOwner(app=new.workload.name, slot=slot, container=new.name, path=path)
                self._add_anonymous(mount, owner)
            elif mount.kind == "volume" or not (mount.read_only or path in others):
                self._unmatched.append((old, mount))

    def add_unmounted_volumes(self) -> None:
        names = {name.lower(): name for name in self._survey.volumes}
        for name in sorted({*self.volumes, *self._external} - self.copies.keys()):
            volume = self.volumes.get(name)
            source = names.get(name) if volume is None else volume.labels.get(COMPOSE_NAME_LABEL)
            if source is not None and source in self._survey.volumes and self._is_local(name):
                self._add(self._make_volume_copy(name, source))

    def note_lost_data(self) -> Iterator[Note]:
        copied = {copy.docker_volume for copy in self.copies.values()}
        for container, mount in self._unmatched:
            if mount.kind == "bind":
                yield Note(f"services.{container.service}", f"{mount.source} is no longer mounted at {mount.target}")
            elif mount.source not in copied:
                text = f"Docker volume {mount.source} is not copied, because the stack has no volume at {mount.target}"
                yield Note(f"services.{container.service}", text)

    def note_other_writers(self) -> Iterator[Note]:
        for copy in self.copies.values():
            for source, writer in sorted(self._survey.writers.items()):
                is_inside = any(PurePosixPath(source).is_relative_to(path) for path in _list_paths(copy))
                if is_inside or source == copy.docker_volume:
                    text = f"container {writer}, which is not in the project, writes to {source}: stop it first"
                    yield Note(f"volumes.{copy.name}", text, refused=True)

    def _is_local(self, name: str) -> bool:
        """Other types of volumes lead to the same files as before, or get theirs from the client."""
        volume = self._existing.get(name) or self.volumes.get(name)
        return volume is None or volume.type == "local"

    def _add_mount(self, container: ProjectContainer, old: Mount, new: VolumeMount) -> None:
        if not self._is_local(new.name):
            return
        if old.kind == "volume":
            self._add(self._make_volume_copy(new.name, old.source))
            return
        source, parts = PurePosixPath(old.source), PurePosixPath(new.sub_path or "").parts
        depth = len(source.parts) - len(parts)
        if depth < 1 or source.parts[depth:] != parts:
            text = f"{container.name} has {source} at {old.target}, and the file has {new.sub_path}"
            self._refuse(new.name, f"{text}: run `docker compose up -d` first")
            return
        directory = str(PurePosixPath(*source.parts[:depth]))
        self._add(AdoptedVolume(name=new.name, directory=directory, parts=("/".join(parts),) if parts else ()))

    def _add_anonymous(self, old: Mount, owner: AnonymousOwner) -> None:
        # The name is the same in each attempt, so the plan shows it, and a retry leaves no further volume.
        prefix = re.sub(r"[^a-z0-9]+", "-", owner.app)[:_MAX_PREFIX].strip("-")
        shared = (each.name for each in self.copies.values() if each.owner and each.docker_volume == old.source)
        if other := next(shared, None):
            self._refuse(other, "several containers share this anonymous volume: give it a name in the file")
            return
        name = f"{prefix}-{owner.slot}-{hashlib.sha256(old.source.encode()).hexdigest()[:10]}"
        labels = {APP_LABEL: owner.app, PATH_LABEL: owner.path, LABEL: self._stack}
        self.volumes[name] = Volume(name=name, namespace=self._stack, labels=labels, created_at_s=0.0)
        self._add(replace(self._make_volume_copy(name, old.source), owner=owner))

    def _make_volume_copy(self, name: str, source: str) -> AdoptedVolume:
        if not (directory := self._survey.volumes.get(source, "")):
            self._refuse(name, f"Docker volume {source} has no files on the node: declare it with its `driver_opts`")
        return AdoptedVolume(name=name, directory=directory, docker_volume=source)

    def _add(self, copy: AdoptedVolume) -> None:
        known = self.copies.get(copy.name, copy)
        if known.directory != copy.directory:
            self._refuse(copy.name, f"expected one source, got {describe_source(known)} and {describe_source(copy)}")
            return
        self.copies[copy.name] = replace(known, parts=_merge_parts(known.parts, copy.parts))
        # An external volume does not belong to the stack, so `stack rm --volumes` keeps it.
        volume = self.volumes.get(copy.name) or Volume(name=copy.name, namespace=self._stack, created_at_s=0.0)
        labels = {} if copy.docker_volume else {FOLDER_LABEL: "true"}
        self.volumes[copy.name] = replace(volume, labels={**volume.labels, **labels})

    def _refuse(self, volume: str, text: str) -> None:
        self.notes.append(Note(f"volumes.{volume}", text, refused=True))


def _merge_parts(one: Sequence[str], other: Sequence[str]) -> tuple[str, ...]:
    """No parts stand for the whole directory."""
    return tuple(sorted({*one, *other})) if one and other else ()
