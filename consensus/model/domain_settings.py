"""Settings of domains and their certificates: `domains.*`."""

from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import force_setattr, replace

from consensus.model.http_route import WILDCARD, normalize_domain_to_ascii, validate_domain
from consensus.model.observability_settings import URL_PATTERN, SecretName

API_DOMAIN = "domains.api"
"""The key of the setting with the domain of the dashboard and the API."""
OWN_CA = "cluster"
"""The `acme_directory` value that selects the cluster's own CA instead of an ACME server."""
LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
_LOCAL_PROVIDERS = ("exec", "manual")


class DomainSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings for domains and certificates.

    Each field is a separate cluster setting, and its description is shown to users.

    `acme_directory` is empty by default, which means Let's Encrypt. Certificates for names that no public CA would sign
    are requested only if a server is configured explicitly.
    """

    email: Annotated[
        str,
        Meta(
            pattern=r"^([^@\s,;:]+@[^@\s,;:]+)?\Z",
            max_length=254,
            description="where the ACME server writes to about certificates",
            extra_json_schema={"expected": "an e-mail address; an empty text means none"},
        ),
    ] = ""
    acme_directory: Annotated[
        str,
        Meta(
            pattern=rf"^({OWN_CA}|{URL_PATTERN})?\Z",
            max_length=1000,
            description="the directory of the ACME server; by default that of Let's Encrypt. `cluster` is its own CA",
            extra_json_schema={"expected": "a URL such as https://ca.example.com/directory, or `cluster`"},
        ),
    ] = ""
    acme_secret: Annotated[
        SecretName,
        Meta(description="the secret with `KEY_ID:HMAC_KEY`, if the ACME server requires an external account"),
    ] = ""
    acme_ca: Annotated[
        SecretName,
        Meta(
            description="the config file with the CA of the ACME server in PEM, if it is no public one",
            extra_json_schema={"expected": "the name of a config file; an empty text means none"},
        ),
    ] = ""
    acme_profile: Annotated[
        str,
        Meta(
            pattern=r"^[A-Za-z0-9._-]*\Z",
            max_length=100,
            description="the kind of certificates, if the ACME server has several",
            extra_json_schema={"expected": "a profile such as tlsserver or shortlived; an empty text means none"},
        ),
    ] = ""
    dns_hook: Annotated[
        str,
        Meta(
            pattern=rf"^({URL_PATTERN})?\Z",
            max_length=1000,
            description="where DNS records for the ACME server are set, as by lego's `httpreq`",
            extra_json_schema={"expected": "a URL without a login, such as https://dns.example.com"},
        ),
    ] = ""
    dns_secret: Annotated[SecretName, Meta(description="the secret with the login of the hook")] = ""
    dns_provider: Annotated[
        str,
        Meta(
            pattern=r"^([a-z0-9][a-z0-9-]*)?\Z",
            max_length=100,
            description="the provider at which lego sets DNS records for the ACME server",
            extra_json_schema={
                "expected": "a code of `lego dnshelp` such as desec, but not exec or manual; an empty text means none"
            },
        ),
    ] = ""
    dns_provider_secret: Annotated[
        SecretName, Meta(description="the secret with lego's variables for the provider, as lines of `NAME=VALUE`")
    ] = ""
    dns_resolvers: Annotated[
        str,
        Meta(
            pattern=r"^[0-9a-fA-F.:\[\], ]*\Z",
            max_length=1000,
            description="the DNS servers that find the zones of domains for proofs by DNS; by default the leader's own",
            extra_json_schema={"expected": "addresses such as 9.9.9.9 or [2620:fe::fe]:53, separated by commas"},
        ),
    ] = ""
    http_port: Annotated[int, Meta(ge=1, le=65535, description="the port of every node for HTTP")] = 80
    https_port: Annotated[int, Meta(ge=1, le=65535, description="the port of every node for HTTPS")] = 443
    trusted_proxies: Annotated[
        str,
        Meta(
            pattern=r"^[0-9a-fA-F.:/, ]*\Z",
            max_length=4000,
            description="proxies in front of the nodes, whose X-Forwarded-For says the client's address",
            extra_json_schema={"expected": "ranges of addresses such as 10.0.0.0/8, separated by commas"},
        ),
    ] = ""
    api: Annotated[
        str,
        Meta(
            max_length=255,
            description="the domain at which every node serves the dashboard and the API, with a certificate",
            extra_json_schema={
                "expected": "a domain such as hive.example.com, without scheme, port, path and wildcard;"
                " an empty text means none"
            },
        ),
    ] = ""
    base: Annotated[
        str,
        Meta(
            max_length=189,
            description="the domain with a wildcard DNS record, below which each new stack is offered a name",
            extra_json_schema={"expected": "a domain such as apps.example.com; an empty text means none"},
        ),
    ] = ""

    def __post_init__(self) -> None:
        """Validate the settings and normalize the domain names. Raises ValueError."""
        _ = self.trusted_proxy_networks, self.resolver_addresses
        if self.dns_provider in _LOCAL_PROVIDERS:
            raise ValueError("expected a provider that runs no program and asks no person")
        if self.api:
            force_setattr(self, "api", validate_domain(normalize_domain_to_ascii(self.api)))
        if self.api.startswith(WILDCARD):
            raise ValueError("expected a domain without a wildcard")
        if self.base:
            # Accept a leading wildcard, because users copy the name from their DNS record.
            name = validate_domain(normalize_domain_to_ascii(f"stack.{self.base.removeprefix(WILDCARD)}"))
            force_setattr(self, "base", name.removeprefix("stack."))

    @property
    def trusted_proxy_networks(self) -> tuple[IPv4Network | IPv6Network, ...]:
        return tuple(ip_network(each.strip(), strict=False) for each in self.trusted_proxies.split(",") if each.strip())

    @property
    def resolver_addresses(self) -> tuple[tuple[str, int], ...]:
        return tuple(_parse_resolver(each.strip()) for each in self.dns_resolvers.split(",") if each.strip())

    @property
    def directory(self) -> str:
        return self.acme_directory or LETS_ENCRYPT

    def has_same_acme_settings(self, other: DomainSettings) -> bool:
        """Return whether `other` differs only in settings that do not affect certificate orders."""
        return replace(self, trusted_proxies=other.trusted_proxies, api=other.api, base=other.base) == other


def _parse_resolver(text: str) -> tuple[str, int]:
    """Return the address and the port of `9.9.9.9`, `9.9.9.9:53`, `::1` or `[::1]:53`. Raises ValueError."""
    has_port = "]:" in text or text.count(":") == 1
    address, port = text.rsplit(":", 1) if has_port else (text, "53")
    if not 1 <= int(port) <= 65535:
        raise ValueError("expected a port from 1 to 65535")
    return str(ip_address(address.removeprefix("[").removesuffix("]"))), int(port)
