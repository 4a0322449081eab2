"""Cloud provider accounts, in which the cluster creates machines."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.address_validation import url_problems
from consensus.model.namespace import Name
from consensus.model.observability_settings import URL_PATTERN, SecretName

ProviderType = Literal["aws", "azure", "gcp", "hetzner", "digitalocean"]
Word = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*\Z", max_length=100)]
"""The provider's name for a region, a zone or an instance type."""
Place = Annotated[str, Meta(pattern=r"^[A-Za-z0-9._/:=@+-]*\Z", max_length=500)]
"""The name, ID or path of a cloud resource; "" for the provider's default."""
_WITH_ROLE = ("aws", "azure", "gcp")


class CloudProvider(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A cloud provider account and region.

    Attributes:
        provider_type: ``aws``, ``azure``, ``gcp``, ``hetzner`` or ``digitalocean``.
        region: the provider's name for the region, such as ``eu-central-1`` or ``fsn1``.
        secret: the secret with the credentials. Without it, the role of the cluster's own machines is used.
        project: the Google Cloud project (by default the credentials' project), or the Azure resource group.
        network: the subnet or network for new machines. By default the provider chooses.
        ssh_keys: the SSH keys for new machines: names or IDs at the provider, or public keys if it stores no keys.
        firewalls: the security groups, firewalls or network tags for new machines.
        role: the AWS instance profile, Google service account or Azure managed identity for new machines.
        endpoint: the URL of the API, by default the provider's own.
    """

    name: Name
    provider_type: ProviderType
    region: Word
    secret: SecretName = ""
    project: Place = ""
    network: Place = ""
    ssh_keys: list[Annotated[str, Meta(min_length=1, max_length=2000)]] = field(default_factory=list)
    firewalls: list[Place] = field(default_factory=list)
    role: Place = ""
    endpoint: Annotated[str, Meta(max_length=1000)] = ""

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        if self.endpoint and re.fullmatch(URL_PATTERN, self.endpoint) is None:
            yield "endpoint", "expected a URL without a login, such as https://api.example.com"
        elif self.endpoint:
            yield from url_problems("endpoint", self.endpoint)
        if not self.secret and self.provider_type not in _WITH_ROLE:
            yield (
                "secret",
                f"expected a secret with the API token: {self.provider_type} has no roles",
            )
        if self.role and self.provider_type not in _WITH_ROLE:
            yield "role", f"expected none, because {self.provider_type} has no roles"
        if self.provider_type == "azure" and not self.project:
            yield "project", "expected the resource group for new machines"
