"""The API's interface to cloud providers. Calls run on the leader, and `hivemind/cloud` implements them."""

from typing import Literal, Protocol

from api.interfaces.cloud_types import CloudNetwork, FoundInstances, OfferedTypes, SshKey
from consensus.model.cloud_machine import MachineSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.model.floating_address import FloatingAddress

PowerChange = Literal["start", "stop"]


class CloudGateway(Protocol):
    """Operations on cloud providers, where `provider` is the name of a configured provider.

    All methods may raise CloudError and GatewayError.
    """

    async def check(self, provider: CloudProvider) -> None:
        """Verify that the provider accepts the credentials and the region."""
        ...

    async def check_address(self, row: FloatingAddress) -> None:
        """Verify that the floating address exists, is not used outside the cluster, and can be assigned to a node."""
        ...

    async def instances(self, provider: str = "") -> FoundInstances:
        """List the instances of one provider, or of all providers."""
        ...

    async def dry_run_machine_creation(self, name: str, spec: MachineSpec) -> None:
        """Do a dry run of creating the machine, and raise any error that the provider reports in advance."""
        ...

    async def change_power(self, provider: str, instance_id: str, change: PowerChange) -> None: ...

    async def types(self, provider: str, *, needs_prices: bool = False) -> OfferedTypes:
        """List the provider's instance types.

        With `needs_prices`, the call may take longer in order to include prices.
        """
        ...

    async def ssh_keys(self, provider: str) -> list[SshKey]: ...

    async def networks(self, provider: str) -> list[CloudNetwork]: ...
