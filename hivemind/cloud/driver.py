"""The `Driver` interface through which Hivemind manages machines at a cloud provider.

Each provider implements it in its own module.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Protocol

from msgspec import Struct

from api.interfaces.cloud_types import CloudAway, CloudError, CloudNetwork, CloudRefusal, Instance, InstanceType, SshKey

CLUSTER_TAG = "hivemind-cluster"
OPERATION_TAG = "hivemind-operation"
"""The keys of the tags (or labels) that mark the machines created by a cluster."""


class InstanceRequest(Struct, frozen=True, kw_only=True):
    """A request to create a machine. Empty fields use the provider's defaults.

    Attributes:
        cluster, operation: the values for `CLUSTER_TAG` and `OPERATION_TAG`. `operation` is also the idempotency key,
            if the provider's API supports one.
        firewalls, role: the machine's firewalls and its cloud identity, as configured in CloudProvider.
        script: the script to run on first boot. `user_data` is the same script, packaged for cloud-init.
    """

    name: str
    cluster: str
    operation: str
    instance_type: str
    zone: str = ""
    disk_size_gb: int = 0
    image: str = ""
    network: str = ""
    ssh_keys: Sequence[str] = ()
    tags: Mapping[str, str] = {}
    firewalls: Sequence[str] = ()
    role: str = ""
    script: str = ""
    user_data: str = ""


class BrokenMachine(CloudRefusal):
    """The provider accepted a create request, but the machine then failed.

    `instance` still exists, and is billed until it is deleted.
    """

    def __init__(self, message: str, instance: Instance) -> None:
        super().__init__(message)
        self.instance = instance


@contextmanager
def mark_creation_unknown_on_error() -> Iterator[None]:
    """Convert cloud errors in the block to a CloudAway error, meaning that the machine may or may not exist.

    Use this after the provider has accepted a create request. The new error does not have `refused` set. Otherwise, a
    throttled or rejected progress poll would wrongly suggest that no machine was created.
    """
    try:
        yield
    except CloudError as error:
        raise CloudAway(
            str(error), retry_after_s=error.retry_after_s if isinstance(error, CloudAway) else 0.0
        ) from error


class Driver(Protocol):
    """Manages machines at one cloud provider, in one region.

    All methods may raise CloudRefusal, CloudMissing or CloudAway. They retry throttled requests, except for the request
    that creates a machine.
    """

    async def check(self) -> None:
        """Raise an error unless the credentials and the region are valid."""
        ...

    async def instances(self, operation: str = "") -> list[Instance]:
        """List the region's machines, or only those tagged with `operation`. Deleted machines are omitted."""
        ...

    async def create(self, order: InstanceRequest) -> Instance:
        """Create a machine, and wait until the provider has created or rejected it, which may take minutes.

        Raises BrokenMachine if the machine was accepted but then failed.
        """
        ...

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        """Do a dry run: raise an error unless everything that `order` names exists.

        Quotas and capacity are not checked.
        """
        ...

    async def delete(self, instance: Instance) -> None:
        """Start deleting a machine and its disk. Returns immediately; the machine may remain for a few minutes."""
        ...

    async def start(self, instance: Instance) -> None: ...

    async def stop(self, instance: Instance) -> None: ...

    async def types(self) -> list[InstanceType]: ...

    async def ssh_keys(self) -> list[SshKey]: ...

    async def networks(self) -> list[CloudNetwork]: ...
