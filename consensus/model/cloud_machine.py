"""Machines that the cluster creates at cloud providers."""

import enum
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.cloud_provider import Place, Word
from consensus.model.legacy_messages import read_machine_failure, read_machine_stage
from consensus.model.namespace import Name

MACHINE_LABEL = "hivemind.machine"
POOL_LABEL = "hivemind.pool"
ZONE_LABEL = "topology.zone"
MachineName = Annotated[str, Meta(pattern=r"^[a-z]([a-z0-9-]{0,61}[a-z0-9])?\Z", max_length=63)]
"""A machine name that is valid at all cloud providers."""


class MachinePhase(enum.StrEnum):
    """The lifecycle phase of a cloud machine.

    Attributes:
        PENDING: the create request may have been sent, and the provider may have created the machine.
        CREATED: the machine exists.
        FAILED: the machine does not exist and will not be created. `message` gives the reason.
        DELETING: its containers move to other nodes, then the machine is deleted.
    """

    PENDING = "pending"
    CREATED = "created"
    FAILED = "failed"
    DELETING = "deleting"


class MachineJoinStage(enum.StrEnum):
    """A new machine's self-reported progress towards joining the cluster. The machine retries after a failure."""

    INSTALLING = "installing"
    INSTALL_FAILED = "install_failed"
    INSTALLED = "installed"
    JOINED = "joined"


class MachineSpec(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The specification of a cloud machine.

    Attributes:
        provider: the name of a CloudProvider.
        zone, disk_size_gb, image: by default the provider's zone, the instance type's disk, and Debian.
        network, ssh_keys: by default taken from the CloudProvider.
        tags: the machine's tags at the provider.
        labels: the labels of the machine's node.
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
    """The settings with which a new machine joins the cluster as a node.

    Attributes:
        token_id: the ID of the join token issued only to this machine.
        servers: the URLs of the nodes that it installs Hivemind from. `members` lists the HOST:PORT addresses to join
            at.
        until_s: the deadline for joining, in Unix time.
    """

    token_id: str
    servers: tuple[str, ...]
    members: tuple[str, ...]
    until_s: float


class CloudMachine(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A cloud machine. The row is stored before the create request is sent to the provider.

    Attributes:
        operation: a unique marker set on the machine at the provider, so that the machine can be found if the response
            is lost.
        pool: the node pool that the machine belongs to.
        joining: None for a machine that does not become a node.
        node_id: the node that joined with the machine's token.
        instance_id: the provider's ID for the machine; "" while it is unknown.
        zone: the zone that the provider chose.
        message: why the machine failed or is being deleted, or what it is waiting for.
        force: whether to delete the machine even if its node still has containers.
        failed: whether the row stays for a day after the deletion, shown as a failed machine.
        stage: None before the machine's first report, and below feature level 5; see `find_join_stage`.
        failure: why the machine failed; "" below feature level 5. Unlike `message`, it omits what the deletion waits
            for.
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
    stage: MachineJoinStage | None = None
    failure: str = ""

    def find_join_stage(self) -> MachineJoinStage | None:
        """Return the join stage. Falls back to parsing `message`, where older nodes record the stage."""
        stage = self.stage or read_machine_stage(self.message)
        return MachineJoinStage(stage) if stage else None

    def describe_failure(self) -> str:
        """Return the failure reason of a `failed` machine, without a trailing period."""
        return (self.failure or read_machine_failure(self.message)).rstrip(".")

    @property
    def counts(self) -> bool:
        """Whether the machine counts towards its pool's size. Failed machines and those being deleted do not."""
        return self.phase in (MachinePhase.PENDING, MachinePhase.CREATED)

    @property
    def node_labels(self) -> dict[str, str]:
        """The initial labels of the machine's node."""
        own = {MACHINE_LABEL: self.name, POOL_LABEL: self.pool, ZONE_LABEL: self.zone or self.spec.zone}
        return {**{key: value for key, value in own.items() if value}, **self.spec.labels}
