"""Creates the driver of a cloud provider from its credentials.

Only this module imports the providers' drivers, so a daemon without a cloud provider does not load them.
"""

import json
import random
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import Any

import httpx2
import msgspec

from api.interfaces.cloud_types import CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud import aws, aws_prices, azure, azure_prices, digitalocean, gcp, hetzner
from hivemind.cloud.credentials import (
    AzureServicePrincipal,
    ExpiringCache,
    GoogleServiceAccountKey,
    InstanceRoleClient,
    fetch_azure_token,
    fetch_google_token,
    make_bearer_auth,
)
from hivemind.cloud.driver import Driver
from hivemind.cloud.http_client import Authorise, ProviderErrorResponse, ProviderHttpClient
from hivemind.cloud.prices import Prices

_AUTHORITY = "https://login.microsoftonline.com"
_MANAGEMENT = "https://management.azure.com"
_AZURE_PRICES = "https://prices.azure.com"


class DriverFactory:
    """Creates the drivers of cloud providers.

    Args:
        cleanup: closes the HTTP clients that the drivers need.
        metadata_url: the metadata server that provides this machine's role, or None outside a cloud.
    """

    def __init__(self, cleanup: AsyncExitStack, metadata_url: str | None, rng: random.Random) -> None:
        self._cleanup = cleanup
        self._metadata_url = metadata_url
        self._rng = rng

    def create(
        self, provider: CloudProvider, secret: str, client: httpx2.AsyncClient
    ) -> tuple[Driver, Callable[[], Awaitable[Prices]] | None]:
        """Return a provider's driver, and a function that fetches its price list.

        The function is only provided if the provider's machine types do not already include prices.
        """

        def api(
            name: str, authorise: Authorise, fault: Callable[[httpx2.Response], ProviderErrorResponse]
        ) -> ProviderHttpClient:
            return ProviderHttpClient(name, client, authorise, fault, rng=self._rng)

        match provider.provider_type:
            case "aws":
                key = (
                    _make_constant_getter(_parse_aws_secret(secret))
                    if secret
                    else ExpiringCache(self._open_instance_role_client().fetch_aws_key)
                )
                region = aws_prices.choose_pricing_region(provider.region)
                priced = api("AWS", aws.make_sigv4_signer(region, key, "pricing"), aws_prices.parse_error_response)
                prices = aws_prices.Ec2PriceFetcher(
                    provider.region, aws.make_endpoint_url(provider, "api.pricing", region), priced
                )
                return aws.Ec2Driver(
                    provider, api("AWS", aws.make_sigv4_signer(provider.region, key), aws.parse_error_response)
                ), prices.fetch
            case "gcp":
                token, project = self._make_google_credentials(secret, client)
                return gcp.GcpDriver(provider, api("Google", make_bearer_auth(token), gcp.parse_fault), project), None
            case "azure":
                token, subscription = self._make_azure_credentials(provider, secret, client)
                url = f"{(provider.endpoint or _AZURE_PRICES).rstrip('/')}/api/retail/prices"
                public = api("Azure", _skip_authorization, azure_prices.parse_error_response)
                return (
                    azure.Azure(provider, api("Azure", make_bearer_auth(token), azure.parse_fault), subscription),
                    azure_prices.AzurePriceFetcher(provider.region.lower(), url, public).fetch,
                )
            case "hetzner":
                return hetzner.Hetzner(
                    provider, api("Hetzner", make_bearer_auth(_make_token_getter(secret)), hetzner.parse_fault)
                ), None
            case "digitalocean":
                login = make_bearer_auth(_make_token_getter(secret))
                return digitalocean.DigitalOcean(provider, api("DigitalOcean", login, digitalocean.parse_fault)), None

    def _make_google_credentials(
        self, secret: str, client: httpx2.AsyncClient
    ) -> tuple[Callable[[], Awaitable[str]], Callable[[], Awaitable[str]]]:
        """Return the functions that fetch the access token and the project."""
        if not secret:
            role = self._open_instance_role_client()
            return ExpiringCache(role.fetch_google_token), ExpiringCache(
                lambda: _with_infinite_lifetime(role.fetch_google_project())
            )
        try:
            key = msgspec.convert(_parse_json_secret(secret), GoogleServiceAccountKey)
        except msgspec.ValidationError as error:
            raise CloudRefusal(f"secret: expected the JSON key of a service account: {error}") from error
        return ExpiringCache(lambda: fetch_google_token(client, key)), _make_constant_getter(key.project_id)

    def _make_azure_credentials(
        self, provider: CloudProvider, secret: str, client: httpx2.AsyncClient
    ) -> tuple[Callable[[], Awaitable[str]], Callable[[], Awaitable[str]]]:
        """Return the functions that fetch the access token and the subscription."""
        if not secret:
            role = self._open_instance_role_client()
            return (
                ExpiringCache(lambda: role.fetch_azure_token(f"{_MANAGEMENT}/")),
                ExpiringCache(lambda: _with_infinite_lifetime(role.fetch_azure_subscription())),
            )
        # Accept the output of `az ad sp create-for-rbac`, with and without --json-auth.
        fields = _parse_json_secret(secret)
        key = AzureServicePrincipal(
            tenant=_require_secret_field(fields, "tenantId", "tenant"),
            client_id=_require_secret_field(fields, "clientId", "appId"),
            client_secret=_require_secret_field(fields, "clientSecret", "password"),
            subscription=str(fields.get("subscriptionId", "")),
            # A custom endpoint has its own login server.
            authority=str(fields.get("activeDirectoryEndpointUrl") or provider.endpoint or _AUTHORITY),
        )
        if not key.subscription and "/" not in provider.project:
            raise CloudRefusal("project: expected SUBSCRIPTION/GROUP, because the secret has no subscriptionId")
        resource = str(fields.get("resourceManagerEndpointUrl") or _MANAGEMENT)
        return ExpiringCache(lambda: fetch_azure_token(client, key, resource)), _make_constant_getter(key.subscription)

    def _open_instance_role_client(self) -> InstanceRoleClient:
        if self._metadata_url is None:
            raise CloudRefusal("secret: required, because the nodes of this cluster are not cloud machines")
        # A separate client, because the metadata server's address is forbidden for URLs that users supply.
        client = httpx2.AsyncClient(trust_env=False, verify=False)
        self._cleanup.push_async_callback(client.aclose)
        return InstanceRoleClient(client, self._metadata_url)


def _make_constant_getter(value: Any) -> Callable[[], Awaitable[Any]]:
    async def get() -> Any:
        return value

    return get


async def _skip_authorization(request: httpx2.Request) -> None:
    """Leave the request unchanged, for a public API."""


async def _with_infinite_lifetime(value: Awaitable[str]) -> tuple[str, float]:
    return await value, float("inf")


def _make_token_getter(secret: str) -> Callable[[], Awaitable[str]]:
    if not secret or not secret.isascii() or not secret.isprintable() or " " in secret:
        raise CloudRefusal("secret: expected an API token")
    return _make_constant_getter(secret)


def _parse_aws_secret(secret: str) -> aws.AwsKey:
    try:
        return aws.parse_aws_key(secret)
    except ValueError as error:
        raise CloudRefusal(f"secret: {error}") from error


def _parse_json_secret(secret: str) -> dict[str, Any]:
    try:
        content = json.loads(secret)
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise CloudRefusal("secret: expected credentials as JSON")
    return content


def _require_secret_field(fields: Mapping[str, Any], *names: str) -> str:
    for name in names:
        if isinstance(fields.get(name), str) and fields[name]:
            return str(fields[name])
    raise CloudRefusal(f"secret: expected a field {' or '.join(names)}")
