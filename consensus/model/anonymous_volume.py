"""Anonymous volumes: the data that a replica has at a path for which its spec names no volume.

The path is a `VOLUME` of the image, or one of the spec's `anonymous_volumes`. The data is in an ordinary local volume
with a generated name, so it is listed, backed up, moved and deleted like any other. The rows here say which replica
mounts which of these volumes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypeVar

from msgspec import Struct, field
from msgspec.structs import replace

from consensus.model.app_spec import RELEASE_LABEL, STACK_LABEL, AppSpec
from consensus.model.mounts import ScratchMount, VolumeMount, mount_paths, normal
from consensus.model.side_container import SideContainer
from consensus.model.task import Task

C = TypeVar("C", bound=AppSpec | SideContainer)

APP_LABEL, PATH_LABEL = "hivemind.anonymous.app", "hivemind.anonymous.path"
"""Labels that tell users what an anonymous volume was created for. They stay when the app is deleted."""


class AnonymousMount(Struct, frozen=True):
    """A volume at `path` of a container. `container` names a sidecar or init container; "" is the main one."""

    container: str
    path: str
    volume: str

    @property
    def place(self) -> tuple[str, str]:
        return self.container, self.path


class SlotVolumes(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The anonymous volumes that the replicas of one slot pass on to each other.

    Attributes:
        since_s: when the first replica with such a volume was created. A scale-down keeps the oldest slots.
        used: the volumes that the latest replica mounts. They decide on which node its successor runs.
        unused: the volumes at paths that only earlier images or specs had. A rollback finds them again.
    """

    since_s: float
    used: tuple[AnonymousMount, ...] = ()
    unused: tuple[AnonymousMount, ...] = ()


class AppVolumes(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The anonymous volumes of an app. The row is deleted with the app; the volumes are not.

    Attributes:
        slots: by `slot_key`.
        left_behind: volumes whose slot has continued with a new volume, because their node was lost.
    """

    app: str
    slots: dict[str, SlotVolumes] = field(default_factory=dict)
    left_behind: tuple[str, ...] = ()


class TaskVolumes(Struct, frozen=True):
    """The anonymous volumes that the containers of a task mount. The row is deleted with the task."""

    task_id: str
    mounts: tuple[AnonymousMount, ...]


class VolumeAdoption(Struct, frozen=True):
    """The data of `volume` is still in the engine's volume `source` on `node_id`, which the cluster did not create.

    Containers of versions before feature level 4 have such volumes. The node copies the data when the container is
    gone, and then deletes this row. Until then, no new container mounts `volume`.

    `line` is that of the volume's empty `LiveCopy`. If it has changed, a user has given the volume other data.
    """

    volume: str
    node_id: str
    source: str
    line: str


def slot_key(task: Task) -> str:
    """The key of the task's data: its slot, or in a global app its node, because nodes take over each other's slots."""
    return f"@{task.bound_to}" if task.bound_to else str(task.slot)


def containers_of(spec: AppSpec) -> dict[str, AppSpec | SideContainer]:
    """The containers of a replica by their names in `AnonymousMount`."""
    return {"": spec, **{side.name: side for side in spec.side_containers}}


def keeps_image_volumes(spec: AppSpec) -> bool:
    """Whether the `VOLUME` paths of the images get anonymous volumes.

    The pods of Helm releases that were installed before `image_volumes` existed are known by their label.
    """
    return spec.image_volumes == "keep" and RELEASE_LABEL not in spec.labels


def anonymous_paths(spec: AppSpec, name: str, image_paths: Iterable[str] = ()) -> list[str]:
    """The sorted paths at which container `name` gets anonymous volumes, if its image has `image_paths` as `VOLUME`."""
    container = containers_of(upgraded(spec)).get(name)
    return [] if container is None else container_paths(spec, container, image_paths)


def container_paths(spec: AppSpec, container: AppSpec | SideContainer, image_paths: Iterable[str] = ()) -> list[str]:
    """As `anonymous_paths`, for a container of ``upgraded(spec)``. Loops over all containers use this."""
    paths = set(map(normal, container.anonymous_volumes))
    if keeps_image_volumes(spec):
        taken = {normal(path) for _, path in mount_paths(container)}
        taken |= {normal(mount.path("secret")) for mount in container.secrets if mount.env is None}
        taken |= {normal(mount.path("config")) for mount in container.configs if mount.env is None}
        paths |= set(map(normal, image_paths)) - taken - {"/"}
    return sorted(paths)


def with_mounts(spec: AppSpec, mounts: Sequence[AnonymousMount]) -> AppSpec:
    """`spec` with `mounts` among the volumes of its containers."""
    return mounted(spec, "", mounts).with_sides(lambda side: mounted(side, side.name, mounts))


def mounted(container: C, name: str, mounts: Sequence[AnonymousMount]) -> C:
    """The container `name` with its `mounts` as volumes with a single writer, instead of what it had at their paths."""
    own = {mount.path: mount.volume for mount in mounts if mount.container == name}
    if not own:
        return container
    return replace(
        container,
        volumes=[
            *(mount for mount in container.volumes if normal(mount.mount_path) not in own),
            *(VolumeMount(volume, path, shared=False) for path, volume in own.items()),
        ],
        anonymous_volumes=[path for path in container.anonymous_volumes if normal(path) not in own],
        scratch=[mount for mount in container.scratch if normal(mount.mount_path) not in own],
    )


def upgraded(spec: AppSpec) -> AppSpec:
    """The spec of a stack's service or of a Helm release's pod, as it is written since feature level 4.

    Before, anonymous volumes were stored as scratch directories. A compose file has no other way to ask for an unnamed
    scratch directory on disk.
    """
    if RELEASE_LABEL in spec.labels:
        return replace(spec, image_volumes="discard")
    if STACK_LABEL not in spec.labels:
        return spec
    return _upgraded(spec).with_sides(_upgraded)


def _upgraded(container: C) -> C:
    former = [mount for mount in container.scratch if not mount.memory and mount.name is None]
    if not former:
        return container
    return replace(
        container,
        scratch=[mount for mount in container.scratch if mount not in former],
        anonymous_volumes=[*container.anonymous_volumes, *(mount.mount_path for mount in former)],
    )


def downgraded(spec: AppSpec) -> AppSpec:
    """The spec of a stack's service or a pod as a cluster below feature level 4 can store it."""
    return _downgraded(replace(spec, image_volumes="keep")).with_sides(_downgraded)


def _downgraded(container: C) -> C:
    scratch = [ScratchMount(mount_path=path) for path in container.anonymous_volumes]
    return replace(container, scratch=[*container.scratch, *scratch], anonymous_volumes=[])
