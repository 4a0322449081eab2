"""Data types for cloud provider responses: instances, instance types, networks, SSH keys and errors."""

from typing import Literal

from msgspec import Struct, field

InstanceState = Literal["pending", "running", "stopping", "stopped", "deleting", "unknown"]


class CloudError(Exception):
    """A cloud provider request failed. The message quotes the provider, and contains no credentials."""


class CloudRefusal(CloudError):
    """The provider rejected the request for a permanent reason.

    Examples are an invalid value, wrong credentials and an exhausted quota.
    """


class CloudMissing(CloudRefusal):
    """The resource that the request names does not exist at the provider."""


class CloudAway(CloudError):
    """The provider is unreachable, or asks the caller to wait for `retry_after_s`.

    Unless `refused` is set, the request may have taken effect.
    """

    def __init__(self, message: str, *, retry_after_s: float = 0.0, refused: bool = False) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s
        self.refused = refused


class Instance(Struct, frozen=True, kw_only=True):
    """A virtual machine at a cloud provider.

    Attributes:
        created_at: the creation time in ISO 8601, or "".
        tags: the machine's tags, except those that mark it as created by Hivemind.
        cluster, operation: the values of those marker tags; "" on other machines.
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
    """A machine size that a provider offers.

    Attributes:
        architecture: ``amd64`` or ``arm64``.
        hourly_price: the on-demand price of a Linux machine, in `currency`; None if the provider does not report it.
    """

    name: str
    cpu_cores: float
    memory_bytes: int
    disk_bytes: int = 0
    architecture: str = "amd64"
    hourly_price: float | None = None
    currency: str = ""


class OfferedTypes(Struct, frozen=True):
    """The instance types that a provider offers. `price_problem` explains unexpectedly missing prices, or is ""."""

    types: list[InstanceType]
    price_problem: str = ""


class CloudNetwork(Struct, frozen=True, kw_only=True):
    """A network or subnet for machines. Pass its `id` as a machine's `network`."""

    id: str
    name: str
    range: str = ""
    zone: str = ""


class SshKey(Struct, frozen=True, kw_only=True):
    """An SSH key stored at a provider. Pass its `id` in a machine's `ssh_keys`."""

    id: str
    name: str
    fingerprint: str = ""


class ProviderProblem(Struct, frozen=True):
    """The error that explains why a provider's instances or prices are missing from a list."""

    provider: str
    message: str


class FoundInstances(Struct, frozen=True):
    """The instances of each provider, keyed by provider name, and the errors of providers that did not respond."""

    instances: dict[str, list[Instance]]
    troubles: list[ProviderProblem]
