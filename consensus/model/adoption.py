"""The adoption of a Docker Compose project by the first deploy of a stack.

The deploy is queued while the project's node copies the data and stops the containers. Each stage is recorded before
the node acts on it, so after a crash the record says which of the two versions may run.
"""

from __future__ import annotations

import enum

from msgspec import Struct


class AdoptionStage(enum.StrEnum):
    """The stage of an adoption, or its result.

    `copying`: the project runs while its data is copied. `stopping`: it is stopped, and the last changes are copied.
    `starting`: the stack starts, without its ports and domains. `switched`: the stack has them, and the project stays
    stopped. `reverted`: the adoption has failed or was cancelled, and the project is as it was before.
    """

    COPYING = "copying"
    STOPPING = "stopping"
    STARTING = "starting"
    SWITCHED = "switched"
    REVERTED = "reverted"


class AdoptedContainer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container of the project, as it was before the adoption. `restart_policy` is as in ``docker run --restart``."""

    engine_id: str
    name: str
    restart_policy: str = "no"
    is_running: bool = False


class AnonymousOwner(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The replica that gets an anonymous volume. `app` is a bare name, and `container` as in `AnonymousMount`."""

    app: str
    slot: int
    container: str = ""
    path: str


class AdoptedVolume(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A volume of the stack, by its bare name, and the directory of the node that is copied into it.

    Attributes:
        docker_volume: the name of the volume that has `directory`; "" for a folder of the project.
        parts: the relative paths that are copied; empty for the whole directory.
        engine_name: the new copy, which the cluster names when the deploy begins.
    """

    name: str
    directory: str
    docker_volume: str = ""
    parts: tuple[str, ...] = ()
    owner: AnonymousOwner | None = None
    engine_name: str = ""


class AdoptedHostname(Struct, frozen=True, kw_only=True):
    """The hostname of the container that a replica replaces, to which its data may be tied. `app` is a bare name."""

    app: str
    slot: int
    hostname: str


class AdoptedProject(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a stack remembers of the compose project that it replaces.

    Attributes:
        namesakes: the directories of unrelated projects with the same name.
        aliases: by app, the generated names of the project's containers, such as ``shop-web-1``. Deploys keep them.
    """

    name: str
    node_id: str
    namesakes: tuple[str, ...] = ()
    aliases: dict[str, tuple[str, ...]] = {}


class Adoption(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`copied_bytes` of about `total_bytes` are copied. Without `project`, that has the name of the stack."""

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
        """Whether the new copies are incomplete. Only this row has a record of them then."""
        return self.stage in (AdoptionStage.COPYING, AdoptionStage.STOPPING)
