"""Machines that the cluster creates at cloud providers."""

from __future__ import annotations

import enum
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.cloud_provider import Place, Word
from consensus.model.namespace import Name
from consensus.model.older_messages import read_machine_failure, read_machine_stage

MACHINE_LABEL = "hivemind.machine"
POOL_LABEL = "hivemind.pool"
ZONE_LABEL = "topology.zone"
MachineName = Annotated[str, Meta(pattern=r"^[a-z]([a-z0-9-]{0,61}[a-z0-9])?\Z", max_length=63)]
"""What all providers accept as the name of a machine."""


class MachinePhase(enum.StrEnum):
    """
    PENDING: the provider may have been asked, and may have created the machine.
    CREATED: the machine exists.
    FAILED: it does not exist, and will not. `message` gives the reason.
    DELETING: its containers move to other nodes, then the machine is deleted.
    """

    PENDING = "pending"
    CREATED = "created"
    FAILED = "failed"
    DELETING = "deleting"


class MachineStage(enum.StrEnum):
    """How far a created machine is on its way to a node, by its own reports. After a failure it tries again."""

    INSTALLING = "installing"
    INSTALL_FAILED = "install_failed"
    INSTALLED = "installed"
    JOINED = "joined"


class MachineSpec(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a machine is like.

    Attributes:
        provider: the name of a CloudProvider.
        zone, disk_size_gb, image: by default the provider's zone, the type's disk, and Debian.
        network, ssh_keys: by default those of the CloudProvider.
        tags: at the provider.
        labels: of the node.
    """

    provider: Name
    instance_type: Word
    zone: Place = ""
    disk_size_gb: Annotated[int, Meta(ge=0, le=65536)] = 0
    image: Place = ""
    network: Place = ""
    ssh_keys: list[str] = field(default_factory=list)
    tags: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)


class Joining(Struct, frozen=True, kw_only=True):
    """How a machine becomes a node.

    Attributes:
        token_id: the join token that only this machine has.
        servers: the URLs of nodes that install it, and `members` where they admit it, as HOST:PORT.
        until_s: Unix time at which a machine that has not joined is given up.
    """

    token_id: str
    servers: tuple[str, ...]
    members: tuple[str, ...]
    until_s: float


class CloudMachine(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A machine, stored before the provider is asked for it.

    Attributes:
        operation: marks the machine at the provider, so that it is found after a lost answer.
        pool: the node pool that it belongs to.
        joining: None for a machine that does not become a node.
        node_id: the node that joined with the machine's token.
        instance_id: the provider's id; "" while it is unknown.
        zone: the one that the provider chose.
        message: why it failed or is deleted, or what it waits for.
        force: whether it is deleted even if its node still has containers.
        failed: whether it then stays as a failed machine for a day.
        stage: None before its first report, and below feature level 5; see `find_stage`.
        failure: why it has failed, while `message` also says what its deletion waits for; "" below feature level 5.
    """

    name: MachineName
    spec: MachineSpec
    operation: str
    created_at_s: float
    phase: MachinePhase = MachinePhase.PENDING
    phase_since_s: float = 0.0
    pool: str = ""
    joining: Joining | None = None
    node_id: str = ""
    instance_id: str = ""
    zone: str = ""
    message: str = ""
    force: bool = False
    failed: bool = False
    stage: MachineStage | None = None
    failure: str = ""

    def find_stage(self) -> MachineStage | None:
        """Return the stage, also of a machine that has reported to an older node."""
        stage = self.stage or read_machine_stage(self.message)
        return MachineStage(stage) if stage else None

    def describe_failure(self) -> str:
        """Return why a `failed` machine has failed, without a full stop."""
        return (self.failure or read_machine_failure(self.message)).rstrip(".")

    @property
    def counts(self) -> bool:
        """Whether it is one of the machines that its pool has, which those that are being deleted are not."""
        return self.phase in (MachinePhase.PENDING, MachinePhase.CREATED)

    @property
    def node_labels(self) -> dict[str, str]:
        """The labels that its node has from the start."""
        own = {MACHINE_LABEL: self.name, POOL_LABEL: self.pool, ZONE_LABEL: self.zone or self.spec.zone}
        return {**{key: value for key, value in own.items() if value}, **self.spec.labels}
