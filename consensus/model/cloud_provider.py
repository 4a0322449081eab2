"""Clouds in which the cluster creates machines."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.namespace import Name
from consensus.model.observability_settings import URL_PATTERN, SecretName
from consensus.model.urls import url_problems

ProviderType = Literal["aws", "azure", "gcp", "hetzner", "digitalocean"]
Word = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*\Z", max_length=100)]
"""Names that providers give: of regions, zones and types."""
Place = Annotated[str, Meta(pattern=r"^[A-Za-z0-9._/:=@+-]*\Z", max_length=500)]
"""The name, id or path of something at a provider; "" for the provider's default."""
_WITH_ROLE = ("aws", "azure", "gcp")


class CloudProvider(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An account at a cloud, and a region of it.

    Attributes:
        provider_type: ``aws``, ``azure``, ``gcp``, ``hetzner`` or ``digitalocean``.
        region: in the provider's words, such as ``eu-central-1`` or ``fsn1``.
        secret: the secret with the credentials. Without it, the role of the cluster's own machines is used.
        project: the project of Google Cloud, by default that of the credentials, or the resource group of Azure.
        network: where new machines are: a subnet or network. By default the provider chooses.
        ssh_keys: those that may log in to new machines: names or ids at the provider, or public keys where it has none.
        firewalls: of new machines: security groups, firewalls or network tags.
        role: of new machines: an instance profile of AWS, a service account of Google or a managed identity of Azure.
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
        """The errors that the types cannot catch, as pairs of field path and message."""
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
