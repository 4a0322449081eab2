"""Node pools: autoscaled groups of identical cloud machines."""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.cloud_machine import MachineSpec
from consensus.model.cloud_provider import Place, Word
from consensus.model.namespace import Name
from consensus.model.node import NodeFacts
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

PoolName = Annotated[str, Meta(pattern=r"^[a-z]([a-z0-9-]{0,50}[a-z0-9])?\Z", max_length=52)]
"""The pool's name is the prefix of its machines' names: ``workers-3f9a1c42``."""
MachineCount = Annotated[int, Meta(ge=0, le=1000)]
HOURS_PER_MONTH = 730


class NodePool(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A group of identical cloud machines that is scaled automatically to fit the containers.

    Attributes:
        min, max: the minimum and maximum number of machines.
        provider: the name of a cloud provider.
        instance_type: the machine type. Changes to this field and the following ones apply only to new machines.
        disk_size_gb: the disk size; 0 for the default of the instance type or image.
        image: the provider's name for the OS image; by default the newest Debian.
        network, ssh_keys: by default the values configured for the provider.
        tags: the tags to set on the machines at the provider.
        labels: the labels to set on the nodes.
        remove_after: how long a machine must be unneeded before it is removed.
        monthly_cost_limit: the limit for all machines together, in the provider's currency.
        hourly_price: the price of one machine, in the same currency. By default the price reported by the provider;
            Google does not report prices.
    """

    name: PoolName
    min: MachineCount = 0
    max: MachineCount
    provider: Name
    instance_type: Word
    zone: Place = ""
    disk_size_gb: Annotated[int, Meta(ge=0, le=65536)] = 0
    image: Place = ""
    network: Place = ""
    ssh_keys: list[str] = field(default_factory=list)
    tags: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    remove_after: Duration = "10m"
    monthly_cost_limit: Annotated[float, Meta(gt=0)] | None = None
    hourly_price: Annotated[float, Meta(gt=0)] | None = None

    @property
    def remove_after_s(self) -> float:
        return duration_s(self.remove_after)

    @property
    def machine_spec(self) -> MachineSpec:
        return MachineSpec(
            provider=self.provider,
            instance_type=self.instance_type,
            zone=self.zone,
            disk_size_gb=self.disk_size_gb,
            image=self.image,
            network=self.network,
            ssh_keys=self.ssh_keys,
            tags=self.tags,
            labels=self.labels,
        )

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        if self.max < self.min:
            yield "max", f"expected at least min ({self.min}), got {self.max}"
        yield from duration_problems(self, ("remove_after",))


class NodePoolReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The latest status of a node pool, as determined by the leader.

    Attributes:
        message: the scaling action in progress, or why the pool cannot scale as needed; "" if there is nothing to do.
        is_problem: whether the message needs a user's attention.
        instance_type: the instance type to which the following fields apply.
        hourly_price: None if the provider does not report prices.
        facts: the facts of the latest node of this type, used to predict the size of the next node. None until the
            first node has joined.
    """

    name: str
    message: str = ""
    is_problem: bool = False
    instance_type: str = ""
    hourly_price: float | None = None
    currency: str = ""
    facts: NodeFacts | None = None
