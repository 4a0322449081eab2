"""What cloud providers answer: machines, their types, networks and SSH keys, and errors."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct, field

InstanceState = Literal["pending", "running", "stopping", "stopped", "deleting", "unknown"]


class CloudError(Exception):
    """A provider did not do what it was asked for. The text has its own words, and no credentials."""


class CloudRefusal(CloudError):
    """The provider refused, and would again: a wrong value or login, or an exhausted quota."""


class CloudMissing(CloudRefusal):
    """The provider does not have what the request names."""


class CloudAway(CloudError):
    """The provider did not answer, or asks for a pause of `retry_after_s`.

    Unless it was `refused`, the request may have had its effect.
    """

    def __init__(self, message: str, *, retry_after_s: float = 0.0, refused: bool = False) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s
        self.refused = refused


class Instance(Struct, frozen=True, kw_only=True):
    """A machine at a provider.

    Attributes:
        created_at: in ISO 8601, or "".
        tags: without those that mark Hivemind's own machines.
        cluster, operation: these marks; "" on other machines.
    """

    id: str
    name: str
    region: str
    zone: str = ""
    instance_type: str = ""
    public_ip: str = ""
    private_ip: str = ""
    state: InstanceState = "unknown"
    created_at: str = ""
    tags: dict[str, str] = field(default_factory=dict)
    cluster: str = ""
    operation: str = ""


class InstanceType(Struct, frozen=True, kw_only=True):
    """A size of machines.

    Attributes:
        architecture: ``amd64`` or ``arm64``.
        hourly_price: in `currency`, of an on-demand Linux machine; None if the provider does not report it.
    """

    name: str
    cpu_cores: float
    memory_bytes: int
    disk_bytes: int = 0
    architecture: str = "amd64"
    hourly_price: float | None = None
    currency: str = ""


class OfferedTypes(Struct, frozen=True):
    """What a provider offers. `price_problem`: why it has no prices; "" if that is normal."""

    types: list[InstanceType]
    price_problem: str = ""


class CloudNetwork(Struct, frozen=True, kw_only=True):
    """A network or subnet for machines. `id` is the value for `network`."""

    id: str
    name: str
    range: str = ""
    zone: str = ""


class SshKey(Struct, frozen=True, kw_only=True):
    """An SSH key at a provider. `id` is the value for `ssh_keys`."""

    id: str
    name: str
    fingerprint: str = ""


class ProviderTrouble(Struct, frozen=True):
    """Why a provider's instances, or its prices, are missing from a list."""

    provider: str
    message: str


class FoundInstances(Struct, frozen=True):
    """The instances of each provider by its name, and the providers that did not answer."""

    instances: dict[str, list[Instance]]
    troubles: list[ProviderTrouble]
