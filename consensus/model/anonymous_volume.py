"""Anonymous volumes: storage for data that a replica has at a path for which its spec names no volume.

The path is a `VOLUME` of the image, or one of the spec's `anonymous_volumes`. The data is in an ordinary local volume
with a generated name, so it is listed, backed up, moved and deleted like any other. The rows in this module record
which replica mounts which of these volumes.
"""

from collections.abc import Iterable, Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from consensus.model.app_spec import RELEASE_LABEL, STACK_LABEL, AppSpec
from consensus.model.mounts import ScratchMount, VolumeMount, mount_paths, normalize_path
from consensus.model.side_container import SideContainer
from consensus.model.task import Task

APP_LABEL, PATH_LABEL = "hivemind.anonymous.app", "hivemind.anonymous.path"
"""Labels that tell users what an anonymous volume was created for. They stay when the app is deleted."""


class AnonymousMount(Struct, frozen=True):
    """An anonymous volume mounted at `path`.

    `container` names a sidecar or init container, or is "" for the main one.
    """

    container: str
    path: str
    volume: str

    @property
    def place(self) -> tuple[str, str]:
        return self.container, self.path


class SlotVolumes(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The anonymous volumes that successive replicas in one slot inherit from each other.

    Attributes:
        since_s: when the first replica with such a volume was created. A scale-down keeps the oldest slots.
        used: the volumes that the latest replica mounts. They determine the node on which its successor runs.
        unused: the volumes at paths that only earlier images or specs had. A rollback mounts them again.
    """

    since_s: float
    used: tuple[AnonymousMount, ...] = ()
    unused: tuple[AnonymousMount, ...] = ()


class AppVolumes(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The anonymous volumes of an app. The row is deleted with the app; the volumes are not.

    Attributes:
        slots: each slot's volumes, by `get_replica_slot_key`.
        left_behind: volumes that were abandoned because their node was lost. Their slots continued with new volumes.
    """

    app: str
    slots: dict[str, SlotVolumes] = field(default_factory=dict)
    left_behind: tuple[str, ...] = ()


class TaskVolumes(Struct, frozen=True):
    """The anonymous volumes that the containers of a task mount. The row is deleted with the task."""

    task_id: str
    mounts: tuple[AnonymousMount, ...]


class VolumeAdoption(Struct, frozen=True):
    """A pending copy of data into `volume` from `source`, an engine volume that the cluster did not create.

    Containers from versions before feature level 4 have such volumes. The node `node_id` copies the data once the
    container is gone, and then deletes this row. Until then, no new container mounts `volume`.

    `line` is the lineage id that the volume's `LiveCopy` had while the volume was still empty. If the lineage id has
    changed, a user has since given the volume other data.
    """

    volume: str
    node_id: str
    source: str
    line: str


def get_replica_slot_key(task: Task) -> str:
    """Return the key under which a task's anonymous volumes are stored.

    The key is the task's slot (its replica number). For a global app it is the node, because a slot can pass from one
    node to another.
    """
    return f"@{task.bound_to}" if task.bound_to else str(task.slot)


def map_containers_by_name(spec: AppSpec) -> dict[str, AppSpec | SideContainer]:
    """Return a replica's containers, keyed by the names that `AnonymousMount` uses."""
    return {"": spec, **{side.name: side for side in spec.side_containers}}


def persists_image_volume_paths(spec: AppSpec) -> bool:
    """Return whether the images' `VOLUME` paths get anonymous volumes.

    Pods of Helm releases never do. They are recognized by their label, since some predate `image_volumes`.
    """
    return spec.image_volumes == "keep" and RELEASE_LABEL not in spec.labels


def list_anonymous_paths(spec: AppSpec, name: str, image_paths: Iterable[str] = ()) -> list[str]:
    """Return the sorted paths at which the container `name` gets anonymous volumes.

    `image_paths` are the `VOLUME` paths of its image.
    """
    container = map_containers_by_name(upgrade_legacy_volumes(spec)).get(name)
    return [] if container is None else list_container_anonymous_paths(spec, container, image_paths)


def list_container_anonymous_paths(
    spec: AppSpec, container: AppSpec | SideContainer, image_paths: Iterable[str] = ()
) -> list[str]:
    """Return the paths at which `container` gets anonymous volumes.

    The container must come from a spec that `upgrade_legacy_volumes` has already converted.

    Use this when looping over all containers.
    """
    paths = set(map(normalize_path, container.anonymous_volumes))
    if persists_image_volume_paths(spec):
        taken = {normalize_path(path) for _, path in mount_paths(container)}
        taken |= {normalize_path(mount.path("secret")) for mount in container.secrets if mount.env is None}
        taken |= {normalize_path(mount.path("config")) for mount in container.configs if mount.env is None}
        paths |= set(map(normalize_path, image_paths)) - taken - {"/"}
    return sorted(paths)


def add_anonymous_mounts(spec: AppSpec, mounts: Sequence[AnonymousMount]) -> AppSpec:
    """Return `spec` with `mounts` added to the volumes of its containers."""
    return mounted(spec, "", mounts).map_side_containers(lambda side: mounted(side, side.name, mounts))


def mounted[C: AppSpec | SideContainer](container: C, name: str, mounts: Sequence[AnonymousMount]) -> C:
    """Return `container` with those of `mounts` that belong to the container `name` added as single-writer volumes.

    They replace any other mounts at the same paths.
    """
    own = {mount.path: mount.volume for mount in mounts if mount.container == name}
    if not own:
        return container
    return replace(
        container,
        volumes=[
            *(mount for mount in container.volumes if normalize_path(mount.mount_path) not in own),
            *(VolumeMount(volume, path, shared=False) for path, volume in own.items()),
        ],
        anonymous_volumes=[path for path in container.anonymous_volumes if normalize_path(path) not in own],
        scratch=[mount for mount in container.scratch if normalize_path(mount.mount_path) not in own],
    )


def upgrade_legacy_volumes(spec: AppSpec) -> AppSpec:
    """Convert the spec of a stack service or Helm pod to the format used since feature level 4.

    Before that, anonymous volumes were stored as scratch directories. The conversion is safe because a compose file has
    no other way to request an unnamed scratch directory on disk.
    """
    if RELEASE_LABEL in spec.labels:
        return replace(spec, image_volumes="discard")
    if STACK_LABEL not in spec.labels:
        return spec
    return _scratch_to_anonymous(spec).map_side_containers(_scratch_to_anonymous)


def _scratch_to_anonymous[C: AppSpec | SideContainer](container: C) -> C:
    former = [mount for mount in container.scratch if not mount.memory and mount.name is None]
    if not former:
        return container
    return replace(
        container,
        scratch=[mount for mount in container.scratch if mount not in former],
        anonymous_volumes=[*container.anonymous_volumes, *(mount.mount_path for mount in former)],
    )


def downgrade_anonymous_volumes(spec: AppSpec) -> AppSpec:
    """Convert the spec of a stack service or pod to the format that a cluster below feature level 4 can store."""
    return _anonymous_to_scratch(replace(spec, image_volumes="keep")).map_side_containers(_anonymous_to_scratch)


def _anonymous_to_scratch[C: AppSpec | SideContainer](container: C) -> C:
    scratch = [ScratchMount(mount_path=path) for path in container.anonymous_volumes]
    return replace(container, scratch=[*container.scratch, *scratch], anonymous_volumes=[])
