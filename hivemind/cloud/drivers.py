"""Makes the Driver of a provider with its credentials and its price list, and keeps them while these stay the same."""

from __future__ import annotations

import json
import random
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import Any

import httpx2
import msgspec
import trio
from msgspec import Struct

from api.interfaces.cloud_instance import CloudRefusal, OfferedTypes
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud import aws, aws_prices, azure, azure_prices, digitalocean, gcp, hetzner
from hivemind.cloud.addresses.driver import AddressDriver
from hivemind.cloud.credentials import (
    AzureKey,
    GoogleKey,
    MachineRole,
    Renewed,
    azure_token,
    bearer,
    google_token,
)
from hivemind.cloud.driver import Driver
from hivemind.cloud.guarded import Guarded, GuardedAddresses
from hivemind.cloud.prices import PriceList, Prices
from hivemind.cloud.requests import TIMEOUT_S, Api, Authorise, Fault
from runtime.supervision.containment import contained
from runtime.user_urls import UserUrls

_AUTHORITY = "https://login.microsoftonline.com"
_MANAGEMENT = "https://management.azure.com"
_AZURE_PRICES = "https://prices.azure.com"


class _Made(Struct, frozen=True):
    """`prices`: None if the driver's types have them, or if the provider does not tell any."""

    provider: CloudProvider
    secret: bytes
    driver: Driver
    prices: PriceList | None
    addresses: AddressDriver | None


async def _fetch_prices(fetch: Callable[[], Awaitable[None]]) -> None:
    with contained("a price list"):
        await fetch()


class Drivers:
    """Makes and keeps the driver of each cloud provider.

    Args:
        urls: decides which addresses endpoints may have.
        secret: returns the content of the secret of a name. Raises LookupError.
        metadata_url: of the server that gives this machine's role; None if this is no cloud machine.
    """

    def __init__(
        self, urls: UserUrls, *, secret: Callable[[str], bytes], metadata_url: str | None, rng: random.Random
    ) -> None:
        self._urls = urls
        self._secret = secret
        self._metadata_url = metadata_url
        self._rng = rng
        self._open = AsyncExitStack()
        self._client: httpx2.AsyncClient | None = None
        self._opening = trio.Lock()
        self._made: dict[str, _Made] = {}
        self._send_task, self._tasks = trio.open_memory_channel[Callable[[], Awaitable[None]]](float("inf"))

    async def run(self) -> None:
        """Fetches prices, until cancelled."""
        async with trio.open_nursery() as nursery:
            async for task in self._tasks:
                nursery.start_soon(_fetch_prices, task)

    async def aclose(self) -> None:
        self._client = None
        self._made.clear()
        await self._open.aclose()

    async def of(self, provider: CloudProvider) -> Driver:
        """Raises CloudRefusal if the credentials cannot be read."""
        return (await self._of(provider)).driver

    async def open_addresses(self, provider: CloudProvider) -> AddressDriver:
        """Raises CloudRefusal if the credentials cannot be read, or the provider's addresses cannot be moved."""
        addresses = (await self._of(provider)).addresses
        if addresses is None:
            raise CloudRefusal(f"provider: the cluster cannot move addresses at {provider.provider_type}")
        return addresses

    async def types(self, provider: CloudProvider, *, patience_s: float = 0.0) -> OfferedTypes:
        """With the prices that are known. Raises CloudError.

        Args:
            patience_s: how long the answer may take to have prices.
        """
        made = await self._of(provider)
        if made.prices is None:
            return OfferedTypes(await made.driver.types())
        made.prices.refresh()
        types = await made.driver.types()
        await made.prices.wait(patience_s)
        return made.prices.add_to(types)

    async def _of(self, provider: CloudProvider) -> _Made:
        try:
            secret = self._secret(provider.secret) if provider.secret else b""
        except LookupError as error:
            raise CloudRefusal(f"secret: {error}") from error
        known = self._made.get(provider.name)
        if known is not None and (known.provider, known.secret) == (provider, secret):
            return known
        async with self._opening:
            if self._client is None:
                self._client = await self._open.enter_async_context(self._urls.client(timeout_s=TIMEOUT_S))
        text = secret.decode("utf-8-sig", "replace").strip()
        driver, fetch = self._make(provider, text, self._client)
        prices = None if fetch is None else PriceList(provider.name, fetch, self._send_task.send_nowait)
        addresses = GuardedAddresses(provider.name, driver) if isinstance(driver, AddressDriver) else None
        made = self._made[provider.name] = _Made(provider, secret, Guarded(provider.name, driver), prices, addresses)
        if prices is not None:
            # They will probably be there when somebody wants to see them.
            prices.refresh()
        return made

    def _make(
        self, provider: CloudProvider, secret: str, client: httpx2.AsyncClient
    ) -> tuple[Driver, Callable[[], Awaitable[Prices]] | None]:
        """The driver, and the function that returns the prices that its types lack."""

        def api(name: str, authorise: Authorise, fault: Callable[[httpx2.Response], Fault]) -> Api:
            return Api(name, client, authorise, fault, rng=self._rng)

        match provider.provider_type:
            case "aws":
                key = _always(_aws_key(secret)) if secret else Renewed(self._role().aws_key)
                region = aws_prices.api_region(provider.region)
                priced = api("AWS", aws.signing(region, key, "pricing"), aws_prices.fault)
                prices = aws_prices.Ec2Prices(provider.region, aws.endpoint(provider, "api.pricing", region), priced)
                return aws.Ec2(provider, api("AWS", aws.signing(provider.region, key), aws.fault)), prices.fetch
            case "gcp":
                token, project = self._google(secret, client)
                return gcp.Gcp(provider, api("Google", bearer(token), gcp.fault), project), None
            case "azure":
                token, subscription = self._azure(provider, secret, client)
                url = f"{(provider.endpoint or _AZURE_PRICES).rstrip('/')}/api/retail/prices"
                public = api("Azure", _nothing, azure_prices.fault)
                return (
                    azure.Azure(provider, api("Azure", bearer(token), azure.fault), subscription),
                    azure_prices.AzurePrices(provider.region.lower(), url, public).fetch,
                )
            case "hetzner":
                return hetzner.Hetzner(provider, api("Hetzner", bearer(_token(secret)), hetzner.fault)), None
            case "digitalocean":
                login = bearer(_token(secret))
                return digitalocean.DigitalOcean(provider, api("DigitalOcean", login, digitalocean.fault)), None

    def _google(
        self, secret: str, client: httpx2.AsyncClient
    ) -> tuple[Callable[[], Awaitable[str]], Callable[[], Awaitable[str]]]:
        """The functions that return the token and the project."""
        if not secret:
            role = self._role()
            return Renewed(role.google_token), Renewed(lambda: _for_ever(role.google_project()))
        try:
            key = msgspec.convert(_object(secret), GoogleKey)
        except msgspec.ValidationError as error:
            raise CloudRefusal(f"secret: expected the JSON key of a service account: {error}") from error
        return Renewed(lambda: google_token(client, key)), _always(key.project_id)

    def _azure(
        self, provider: CloudProvider, secret: str, client: httpx2.AsyncClient
    ) -> tuple[Callable[[], Awaitable[str]], Callable[[], Awaitable[str]]]:
        """The functions that return the token and the subscription."""
        if not secret:
            role = self._role()
            return (
                Renewed(lambda: role.azure_token(f"{_MANAGEMENT}/")),
                Renewed(lambda: _for_ever(role.azure_subscription())),
            )
        # As `az ad sp create-for-rbac` prints it, with and without --json-auth.
        fields = _object(secret)
        key = AzureKey(
            tenant=_field(fields, "tenantId", "tenant"),
            client_id=_field(fields, "clientId", "appId"),
            client_secret=_field(fields, "clientSecret", "password"),
            subscription=str(fields.get("subscriptionId", "")),
            # Own servers have their own logins.
            authority=str(fields.get("activeDirectoryEndpointUrl") or provider.endpoint or _AUTHORITY),
        )
        if not key.subscription and "/" not in provider.project:
            raise CloudRefusal("project: expected SUBSCRIPTION/GROUP, because the secret has no subscriptionId")
        resource = str(fields.get("resourceManagerEndpointUrl") or _MANAGEMENT)
        return Renewed(lambda: azure_token(client, key, resource)), _always(key.subscription)

    def _role(self) -> MachineRole:
        if self._metadata_url is None:
            raise CloudRefusal("secret: required, because the nodes of this cluster are not cloud machines")
        # The metadata server is at an address that the URLs of users may not lead to.
        client = httpx2.AsyncClient(trust_env=False, verify=False)
        self._open.push_async_callback(client.aclose)
        return MachineRole(client, self._metadata_url)


def _always(value: Any) -> Callable[[], Awaitable[Any]]:
    async def get() -> Any:
        return value

    return get


async def _nothing(request: httpx2.Request) -> None:
    """The API is public."""


async def _for_ever(value: Awaitable[str]) -> tuple[str, float]:
    return await value, float("inf")


def _token(secret: str) -> Callable[[], Awaitable[str]]:
    if not secret or not secret.isascii() or not secret.isprintable() or " " in secret:
        raise CloudRefusal("secret: expected an API token")
    return _always(secret)


def _aws_key(secret: str) -> aws.AwsKey:
    try:
        return aws.read_key(secret)
    except ValueError as error:
        raise CloudRefusal(f"secret: {error}") from error


def _object(secret: str) -> dict[str, Any]:
    try:
        content = json.loads(secret)
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise CloudRefusal("secret: expected credentials as JSON")
    return content


def _field(fields: Mapping[str, Any], *names: str) -> str:
    for name in names:
        if isinstance(fields.get(name), str) and fields[name]:
            return str(fields[name])
    raise CloudRefusal(f"secret: expected a field {' or '.join(names)}")
