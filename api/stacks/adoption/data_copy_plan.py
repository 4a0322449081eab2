"""Plans which data of a docker compose project is copied to which volume of the adopting stack.

Adoption means that a Hivemind stack takes over a running compose project. A volume receives the data that the service's
existing container has mounted at the same path. If no container has a mount there, the data comes from the Docker
volume that docker compose would use, or from the project folder with the same source path. Every writable mount must be
copied or used in place; otherwise the adoption is refused.
"""

import hashlib
import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby
from pathlib import PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.stacks.adoption.shared_data import HostPathUse, list_other_docker_volume_users, map_shared_paths_to_users
from api.views.stack import FOLDER_LABEL, LABEL
from consensus.model.anonymous_volume import APP_LABEL, PATH_LABEL
from consensus.model.app_spec import AppSpec
from consensus.model.compose_adoption import AdoptedHostname, AdoptedVolume, AnonymousOwner
from consensus.model.mounts import BindMount, VolumeMount, mount_paths, normalize_path
from consensus.model.side_container import SideContainer
from consensus.model.volume import COMPOSE_NAME_LABEL, Volume
from consensus.model.workload import WorkloadSpec
from runtime.adoption.inventory import ProjectContainer, ProjectSurvey
from runtime.engine.base import Mount

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_MAX_PREFIX = 44


class ReplacementContainer(Struct, frozen=True):
    """The stack container that replaces a compose service: the main container of `workload`, or sidecar `name`."""

    workload: WorkloadSpec
    name: str
    container: WorkloadSpec | SideContainer


def map_replacement_containers(wanted: DesiredObjects) -> dict[str, ReplacementContainer]:
    """Return the stack's containers, keyed by lower-case service name."""
    found = {}
    for spec in wanted.workloads:
        found[spec.name] = ReplacementContainer(spec, "", spec)
        found |= {side.name: ReplacementContainer(spec, side.name, side) for side in spec.side_containers}
    return found


class CopyPlanContext(Struct, frozen=True, kw_only=True):
    """Inputs of the copy plan other than the compose project and its file.

    Attributes:
        existing: the volumes that already exist in the namespace, by unqualified name.
        uses: the host paths that other containers and stacks mount.
        folders: maps a volume's name to the project folder that it stands for; None if the client is too old to send
            that field.
        services: the lower-case names of all services in the file, including a Traefik service that Hivemind's routes
            replace.
    """

    node_id: str
    existing: Mapping[str, Volume] = {}
    uses: Sequence[HostPathUse] = ()
    folders: Mapping[str, str] | None = None
    services: Collection[str] = ()


def plan_data_copies(
    stack: str, wanted: DesiredObjects, survey: ProjectSurvey, around: CopyPlanContext
) -> tuple[DesiredObjects, list[AdoptedVolume]]:
    """Plan the data copies of an adoption.

    Returns `wanted` with the required volumes, warnings and refusals added, and the list of copies.
    """
    planner = _DataCopyPlanner(stack, wanted, survey, around)
    successors = map_replacement_containers(wanted)
    for slot, container in _assign_replica_slots(survey):
        planner.plan_container_mounts(container, successors.get(container.service.lower()), slot)
    planner.match_bind_mounts_by_source()
    planner.add_unmounted_volumes()
    notes = [
        *planner.notes,
        *planner.check_lost_data(),
        *planner.check_shared_volumes(),
        *_check_moved_mount_sources(survey),
    ]
    wanted = replace(
        wanted,
        volumes=planner.volumes,
        external=wanted.external - planner.copies.keys(),
        volume_policies={name: each for name, each in wanted.volume_policies.items() if name not in planner.in_place},
        notes=(*wanted.notes, *dict.fromkeys(notes)),
    )
    return wanted, [copy for _, copy in sorted(planner.copies.items())]


def _check_moved_mount_sources(survey: ProjectSurvey) -> Iterator[DeployNote]:
    """Yield a refusal for each writable mount whose source was moved or replaced after its container started."""
    for each in survey.containers:
        for source in survey.moved_sources.get(each.engine_id, ()):
            text = (
                f"{source} was moved or replaced after {each.name} started, so the stack would miss the container's"
                " writes. If you moved the project, run `docker compose up -d` in its new folder. Otherwise, save what"
                f" you need with `docker exec {each.name} …`, and restart the container"
            )
            yield DeployNote(f"services.{each.service}", text, refused=True)


def _assign_replica_slots(survey: ProjectSurvey) -> list[tuple[int, ProjectContainer]]:
    """Return the project's containers, each with the slot (replica number) of the replica that replaces it."""
    ordered = sorted(survey.containers, key=lambda each: (each.service, not each.is_running, each.number))
    return [pair for _, group in groupby(ordered, key=lambda each: each.service) for pair in enumerate(group, 1)]


def list_docker_default_hostnames(wanted: DesiredObjects, survey: ProjectSurvey) -> tuple[AdoptedHostname, ...]:
    """Return the hostnames that Docker gives containers by default. A `hostname` in the file takes precedence."""
    return tuple(
        AdoptedHostname(app=each.service.lower(), slot=slot, hostname=each.engine_id[:12])
        for slot, each in _assign_replica_slots(survey)
        if each.service.lower() in wanted.apps
    )


def list_host_paths(wanted: DesiredObjects) -> list[str]:
    """Return the host paths that the stack mounts, directly or through volumes."""
    tops = {name: volume.path or "" for name, volume in wanted.volumes.items() if volume.type == "hostpath"}
    mounts = (mount for spec in wanted.workloads for mount in spec.all_volume_mounts if mount.name in tops)
    of_volumes = (str(PurePosixPath(tops[mount.name], mount.sub_path or "")) for mount in mounts)
    return sorted({*of_volumes, *(path for spec in wanted.workloads for path in spec.host_paths)})


def describe_copy_source(copy: AdoptedVolume) -> str:
    if copy.owner is not None:
        return f"the anonymous volume of {copy.owner.container or copy.owner.app} at {copy.owner.path}"
    if copy.docker_volume:
        return f"Docker volume {copy.docker_volume}"
    return ", ".join(_list_copied_paths(copy))


def _list_copied_paths(copy: AdoptedVolume) -> list[str]:
    return [str(PurePosixPath(copy.directory, part)) for part in copy.parts or ("",)]


class _DataCopyPlanner:
    def __init__(self, stack: str, wanted: DesiredObjects, survey: ProjectSurvey, around: CopyPlanContext) -> None:
        self._stack = stack
        self._wanted = wanted
        self._survey = survey
        self._around = around
        self._shared = map_shared_paths_to_users(survey, around.uses)
        self._host_paths = list_host_paths(wanted)
        self._unmatched: list[tuple[ProjectContainer, Mount]] = []
        self.volumes = dict(wanted.volumes)
        self.copies: dict[str, AdoptedVolume] = {}
        self.in_place: set[str] = set()
        self.notes: list[DeployNote] = []
        # An earlier adoption attempt may already have made a folder's volume a hostpath volume.
        self.volumes |= {
            name: replace(self.volumes[name], type=each.type, path=each.path, node_id=each.node_id)
            for name, each in around.existing.items()
            if name in self.volumes and each.type == "hostpath"
        }

    def plan_container_mounts(self, old: ProjectContainer, new: ReplacementContainer | None, slot: int) -> None:
        if new is None:
            self._unmatched += [(old, mount) for mount in old.mounts]
            return
        volumes = {normalize_path(mount.mount_path): mount for mount in new.container.volumes}
        binds = {normalize_path(mount.mount_path): mount for mount in new.container.binds}
        files = {normalize_path(mount.path("config")) for mount in new.container.configs if mount.env is None}
        files |= {normalize_path(mount.path("secret")) for mount in new.container.secrets if mount.env is None}
        directories = {normalize_path(each.mount_path) for each in new.container.data_directories}
        others = {
            normalize_path(path) for where, path in mount_paths(new.container) if not where.startswith("anonymous")
        }
        anonymous = set(map(normalize_path, new.container.anonymous_volumes))
        for mount in old.mounts:
            path = normalize_path(mount.target)
            is_anonymous = mount.kind == "volume" and (path in anonymous or _ANONYMOUS.fullmatch(mount.source))
            if (now := volumes.get(path) or binds.get(path)) is not None and now.read_only != mount.read_only:
                self._add_warning_or_refusal(old, f"{path} becomes {'read-only' if now.read_only else 'writable'}")
            if path in volumes:
                self._plan_mount_data_copy(old, mount, volumes[path])
            elif is_anonymous and path not in others | files and isinstance(new.workload, AppSpec):
                owner = AnonymousOwner(app=new.workload.name, slot=slot, container=new.name, path=path)
                self._add_anonymous_volume(mount, owner)
            elif mount.kind == "bind" and path in files | directories:
                self._check_uploaded_mount(old, mount, is_directory=path in directories)
            elif path not in binds or not self._is_mount_source_at(mount, binds[path].host_path):
                self._unmatched.append((old, mount))
        for path in sorted({*volumes, *binds} - {normalize_path(mount.target) for mount in old.mounts}):
            self._add_warning_or_refusal(
                old, f"gets a new mount at {path}, which hides the files that {old.name} has there"
            )

    def match_bind_mounts_by_source(self) -> None:
        """Match the remaining bind mounts to volumes by source folder.

        This covers services that were renamed, or that now mount the folder at another path.
        """
        mounts = [mount for spec in self._wanted.workloads for mount in spec.all_volume_mounts]
        for container, old in self._unmatched:
            for new in mounts if old.kind == "bind" and container.directory else ():
                if (folder := (self._around.folders or {}).get(new.name)) is None or not self._is_local_volume(
                    new.name
                ):
                    continue
                top = posixpath.normpath(posixpath.join(container.directory, folder))
                if PurePosixPath(old.source).is_relative_to(PurePosixPath(top, new.sub_path or "")):
                    self._copy_folder_or_use_in_place(new, top, self._list_other_folder_users(old))

    def add_unmounted_volumes(self) -> None:
        names = {name.lower(): name for name in self._survey.volumes}
        for name in sorted({*self.volumes, *self._wanted.external} - self.copies.keys()):
            volume = self.volumes.get(name)
            source = names.get(name) if volume is None else volume.labels.get(COMPOSE_NAME_LABEL)
            if source is not None and source in self._survey.volumes and self._is_local_volume(name):
                self._add_copy(self._make_volume_copy(name, source))

    def check_lost_data(self) -> Iterator[DeployNote]:
        kept = list_host_paths(replace(self._wanted, volumes=self.volumes))
        kept += [path for copy in self.copies.values() for path in _list_copied_paths(copy)]
        successors = map_replacement_containers(self._wanted)
        for container, mount in self._unmatched:
            place, path = f"services.{container.service}", self._find_host_path(mount)
            source = mount.source if mount.kind == "bind" else f"Docker volume {mount.source}"
            is_written = (
                not mount.read_only and BindMount(host_path=path or "/", mount_path="/").may_hold_corruptible_data
            )
            # A Traefik service is in the file but has no replacement container, since routes take over its job.
            service = container.service.lower()
            is_needed = service in successors or (container.is_running and service not in self._around.services)
            if any(PurePosixPath(path).is_relative_to(each) or self._is_mount_source_at(mount, each) for each in kept):
                yield DeployNote(place, f"the stack has the files of {source}, but this service not at {mount.target}")
            elif path and is_written and is_needed:
                text = (
                    f"{container.name} writes to {source} at {mount.target}, and the stack would not get that data."
                    f" Give the service {container.service} this mount in the file. If the data is not needed, apply"
                    " the file with `docker compose up -d --remove-orphans` first"
                )
                yield DeployNote(place, text, refused=True)
            else:
                yield DeployNote(place, f"{source} is not copied, and no longer mounted at {mount.target}")

    def check_shared_volumes(self) -> Iterator[DeployNote]:
        for copy in (each for each in self.copies.values() if each.docker_volume):
            place, name = f"volumes.{copy.name}", copy.docker_volume
            users = sorted(set(list_other_docker_volume_users(self._survey, self._around.uses, name)))
            if direct := [user for user, is_direct in users if is_direct]:
                text = (
                    f"Docker volume {name} is also mounted by {', '.join(direct)}, and a copy would split its data."
                    f" Stop all its containers, run `cp -a {shlex.quote(copy.directory)} /srv/{name}`, mount that path"
                    " in place of the volume in each, and start them again; or remove a container that is not needed"
                )
                yield DeployNote(place, text, refused=True)
            elif users:
                names = ", ".join(user for user, _ in users)
                yield DeployNote(
                    place, f"{names} mounts a directory above Docker volume {name}, which gets no new writes"
                )

    def _find_volume(self, name: str) -> Volume | None:
        return (
            self.volumes[name] if name in self.in_place else self._around.existing.get(name) or self.volumes.get(name)
        )

    def _is_local_volume(self, name: str) -> bool:
        """Return whether the volume is of type local, or does not exist yet.

        Other volume types need no copy: they refer to the same files as before, or the client uploads their files.
        """
        volume = self._find_volume(name)
        return volume is None or volume.type == "local"

    def _find_host_path(self, mount: Mount) -> str:
        """Return the host path of a mount's directory or file, or "" if its data is not on the node."""
        return mount.source if mount.kind == "bind" else self._survey.volumes.get(mount.source, "")

    def _is_mount_source_at(self, mount: Mount, path: str) -> bool:
        return normalize_path(path) in (
            normalize_path(self._find_host_path(mount) or "."),
            self._survey.get_real_path(mount.source),
        )

    def _list_other_folder_users(self, mount: Mount) -> list[str]:
        """List the other users of a bind-mounted folder.

        The stack itself counts if its compose file also mounts the folder, or a part of it, as a host path.
        """
        top = self._survey.get_real_path(mount.source)
        own = (each for each in self._host_paths if PurePosixPath(self._survey.get_real_path(each)).is_relative_to(top))
        return self._shared.get(mount.source) or [f"the stack's mount of {each}" for each in own]

    def _check_uploaded_mount(self, container: ProjectContainer, old: Mount, *, is_directory: bool) -> None:
        """Refuse or warn if a mount is writable or shared, and the client has uploaded its files.

        The client read the files, to send them as configs or secrets, while the project was still running.
        """
        users = ", ".join(self._shared.get(old.source, ()))
        advice = "adopt it with version 0.8.0 or later of the command line, or mount a host path outside of the project"
        if not old.read_only:
            self._add_warning_or_refusal(
                container, f"writes of {container.name} to {old.source} would be lost: {advice}", refused=True
            )
        elif users and is_directory:
            self._add_warning_or_refusal(
                container, f"{old.source} would no longer be shared with {users}: {advice}", refused=True
            )
        elif users:
            self._add_warning_or_refusal(
                container, f"changes that {users} makes to {old.source} arrive only with the next deploy"
            )

    def _plan_mount_data_copy(self, container: ProjectContainer, old: Mount, new: VolumeMount) -> None:
        if (volume := self._find_volume(new.name)) is not None and volume.type != "local":
            if volume.type == "folder" and old.kind == "bind":
                self._check_uploaded_mount(container, old, is_directory=True)
            elif volume.type == "hostpath":
                path = str(PurePosixPath(volume.path or "", new.sub_path or ""))
                self._unmatched += (
                    []
                    if self._is_mount_source_at(old, path) or self._is_mount_source_at(old, volume.path or "")
                    else [(container, old)]
                )
            elif self._find_host_path(old):
                self._unmatched.append((container, old))
            return
        if old.kind == "volume":
            self._add_copy(self._make_volume_copy(new.name, old.source))
            return
        source, parts = PurePosixPath(old.source), PurePosixPath(new.sub_path or "").parts
        depth = len(source.parts) - len(parts)
        if depth < 1 or source.parts[depth:] != parts:
            text = f"{container.name} has {source} at {old.target}, and the file has {new.sub_path}"
            self._add_volume_refusal(new.name, f"{text}: run `docker compose up -d` first")
            return
        self._copy_folder_or_use_in_place(
            new, str(PurePosixPath(*source.parts[:depth])), self._list_other_folder_users(old)
        )

    def _copy_folder_or_use_in_place(self, new: VolumeMount, directory: str, users: Sequence[str]) -> None:
        """Copy a folder, or use it in place if it has other `users`."""
        name, path = new.name, PurePosixPath(directory, new.sub_path or "")
        shared = f"{path} is shared with {', '.join(users)}"
        if not users:
            parts = (str(PurePosixPath(new.sub_path)),) if new.sub_path else ()
            self._add_copy(AdoptedVolume(name=name, directory=directory, parts=parts))
        elif name in self._around.existing:
            remove = f"hivemind volume rm {name} -n {self._stack}"
            self._add_volume_refusal(
                name, f"{shared}, and this volume has a separate copy: save what you need, and run `{remove}`"
            )
        elif self._around.folders is None or name in self.copies or name not in self.volumes:
            self._add_volume_refusal(
                name, f"{shared}: mount it by its path, with version 0.8.0 or later of the command line"
            )
        else:
            volume, node_id = self.volumes[name], self._around.node_id
            labels = {**volume.labels, FOLDER_LABEL: "true"}
            self.volumes[name] = replace(volume, type="hostpath", path=directory, node_id=node_id, labels=labels)
            self.in_place.add(name)
            text = (
                f"{shared}, so the stack uses it in place, on node {node_id}. Deploys do not upload to it, and it is"
                " neither replicated nor backed up by default"
            )
            self.notes.append(DeployNote(f"volumes.{name}", text))

    def _add_warning_or_refusal(self, container: ProjectContainer, text: str, *, refused: bool = False) -> None:
        self.notes.append(DeployNote(f"services.{container.service}", text, refused))

    def _add_anonymous_volume(self, old: Mount, owner: AnonymousOwner) -> None:
        # The name is deterministic, so the plan can show it and a retry creates no additional volume.
        prefix = re.sub(r"[^a-z0-9]+", "-", owner.app)[:_MAX_PREFIX].strip("-")
        shared = (each.name for each in self.copies.values() if each.owner and each.docker_volume == old.source)
        if other := next(shared, None):
            self._add_volume_refusal(
                other, "several containers share this anonymous volume: give it a name in the file"
            )
            return
        name = f"{prefix}-{owner.slot}-{hashlib.sha256(old.source.encode()).hexdigest()[:10]}"
        labels = {APP_LABEL: owner.app, PATH_LABEL: owner.path, LABEL: self._stack}
        self.volumes[name] = Volume(name=name, namespace=self._stack, labels=labels, created_at_s=0.0)
        self._add_copy(replace(self._make_volume_copy(name, old.source), owner=owner))

    def _make_volume_copy(self, name: str, source: str) -> AdoptedVolume:
        if not (directory := self._survey.volumes.get(source, "")):
            self._add_volume_refusal(
                name, f"Docker volume {source} has no files on the node: declare it with its `driver_opts`"
            )
        return AdoptedVolume(name=name, directory=directory, docker_volume=source)

    def _add_copy(self, copy: AdoptedVolume) -> None:
        known = self.copies.get(copy.name, copy)
        if known.directory != copy.directory:
            self._add_volume_refusal(
                copy.name, f"expected one source, got {describe_copy_source(known)} and {describe_copy_source(copy)}"
            )
            return
        self.copies[copy.name] = replace(known, parts=_merge_subpaths(known.parts, copy.parts))
        # An external volume does not belong to the stack, so `stack rm --volumes` keeps it.
        volume = self.volumes.get(copy.name) or Volume(name=copy.name, namespace=self._stack, created_at_s=0.0)
        labels = {} if copy.docker_volume else {FOLDER_LABEL: "true"}
        self.volumes[copy.name] = replace(volume, labels={**volume.labels, **labels})

    def _add_volume_refusal(self, volume: str, text: str) -> None:
        self.notes.append(DeployNote(f"volumes.{volume}", text, refused=True))


def _merge_subpaths(one: Sequence[str], other: Sequence[str]) -> tuple[str, ...]:
    """Merge two lists of subpaths to copy. An empty list means the whole directory."""
    return tuple(sorted({*one, *other})) if one and other else ()
