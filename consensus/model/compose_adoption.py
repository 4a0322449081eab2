"""The state of an adoption, in which a stack's first deploy takes over a running Docker Compose project.

The deploy is queued while the project's node copies the data and stops the containers. Each stage is recorded before
the node acts on it, so that after a crash the record says whether the project or the stack may run.
"""

import enum

from msgspec import Struct


class AdoptionStage(enum.StrEnum):
    """The current stage or the result of an adoption.

    - `copying`: the project keeps running while its data is copied.
    - `stopping`: the project is stopped, and the last changes are copied.
    - `starting`: the stack starts, without its ports and domains.
    - `switched`: the stack has its ports and domains, and the project stays stopped.
    - `reverted`: the adoption failed or was cancelled, and the project is as it was before.
    """

    COPYING = "copying"
    STOPPING = "stopping"
    STARTING = "starting"
    SWITCHED = "switched"
    REVERTED = "reverted"


class AdoptedContainer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container of the project as it was before the adoption. `restart_policy` is as in ``docker run --restart``."""

    engine_id: str
    name: str
    restart_policy: str = "no"
    is_running: bool = False


class AnonymousOwner(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The replica that receives an adopted anonymous volume.

    `app` is an unqualified name, and `container` is as in `AnonymousMount`.
    """

    app: str
    slot: int
    container: str = ""
    path: str


class AdoptedVolume(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A volume of the stack, by unqualified name, and the directory on the node that is copied into it.

    Attributes:
        docker_volume: the name of the Docker volume at `directory`, or "" for a folder of the project.
        parts: the relative paths to copy. Empty for the whole directory.
        engine_name: the container engine's name for the new copy, which the cluster chooses when the deploy begins.
    """

    name: str
    directory: str
    docker_volume: str = ""
    parts: tuple[str, ...] = ()
    owner: AnonymousOwner | None = None
    engine_name: str = ""


class AdoptedHostname(Struct, frozen=True, kw_only=True):
    """The hostname of the container that a replica replaces. It is kept because the data may depend on it.

    `app` is an unqualified name.
    """

    app: str
    slot: int
    hostname: str


class AdoptedProject(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The information that a stack keeps about the Compose project that it replaced.

    Attributes:
        namesakes: the directories of unrelated projects with the same name.
        aliases: the generated names of the project's containers, such as ``shop-web-1``, by app. Later deploys keep
            them.
    """

    name: str
    node_id: str
    namesakes: tuple[str, ...] = ()
    aliases: dict[str, tuple[str, ...]] = {}


class Adoption(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of one adoption.

    `copied_bytes` is the amount of data copied so far, and `total_bytes` is the estimated total. If `project` is None,
    the project has the same name as the stack.
    """

    node_id: str
    stage: AdoptionStage = AdoptionStage.COPYING
    containers: tuple[AdoptedContainer, ...]
    volumes: tuple[AdoptedVolume, ...] = ()
    hostnames: tuple[AdoptedHostname, ...] = ()
    copied_bytes: int = 0
    total_bytes: int = 0
    project: AdoptedProject | None = None

    @property
    def is_open(self) -> bool:
        return self.stage not in (AdoptionStage.SWITCHED, AdoptionStage.REVERTED)

    @property
    def is_copying(self) -> bool:
        """Whether the new volume copies are still incomplete. Until then, only this row records them."""
        return self.stage in (AdoptionStage.COPYING, AdoptionStage.STOPPING)
