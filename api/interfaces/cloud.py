"""The interface to cloud providers, which the leader asks; `hivemind/cloud` implements it."""

from __future__ import annotations

from typing import Literal, Protocol

from api.interfaces.cloud_instance import CloudNetwork, FoundInstances, OfferedTypes, SshKey
from consensus.model.address import FloatingAddress
from consensus.model.cloud_machine import MachineSpec
from consensus.model.cloud_provider import CloudProvider

PowerChange = Literal["start", "stop"]


class CloudGateway(Protocol):
    """`provider` is the name of a configured provider. All methods raise CloudError and GatewayError."""

    async def check(self, provider: CloudProvider) -> None:
        """Return if the provider accepts the credentials and the region."""
        ...

    async def check_address(self, row: FloatingAddress) -> None:
        """Return if the provider has the address, no machine outside the cluster uses it, and a node can take it."""
        ...

    async def instances(self, provider: str = "") -> FoundInstances:
        """Return those of one provider, or of all."""
        ...

    async def rehearse(self, name: str, spec: MachineSpec) -> None:
        """Return if the provider would create the machine, as far as it tells."""
        ...

    async def change_power(self, provider: str, instance_id: str, change: PowerChange) -> None: ...

    async def types(self, provider: str, *, needs_prices: bool = False) -> OfferedTypes:
        """List the provider's instance types. With `needs_prices`, the answer may take longer to have prices."""
        ...

    async def ssh_keys(self, provider: str) -> list[SshKey]: ...

    async def networks(self, provider: str) -> list[CloudNetwork]: ...
