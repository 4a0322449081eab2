"""Create and cache the driver of each configured cloud provider, with its credentials and price list.

A driver is rebuilt when the provider's settings or its secret change.
"""

import random
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import httpx2
import trio
from msgspec import Struct

from api.interfaces.cloud_types import CloudRefusal, OfferedTypes
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.addresses.driver import AddressDriver
from hivemind.cloud.driver import Driver
from hivemind.cloud.error_translation import ErrorTranslatingAddressDriver, ErrorTranslatingDriver
from hivemind.cloud.http_client import TIMEOUT_S
from hivemind.cloud.prices import PriceList
from runtime.preloading import load
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.error_boundary import catch_and_report
lazy from hivemind.cloud.driver_factory import DriverFactory


class _CachedDriver(Struct, frozen=True):
    """A cached driver, with the provider settings and the secret from which it was built.

    `prices` is None if the driver's instance types already include prices, or if the provider publishes none.
    """

    provider: CloudProvider
    secret: bytes
    driver: Driver
    prices: PriceList | None
    addresses: AddressDriver | None


async def _fetch_prices_reporting_errors(fetch: Callable[[], Awaitable[None]]) -> None:
    with catch_and_report("a price list"):
        await fetch()


class DriverCache:
    """Creates and caches the driver of each cloud provider.

    Args:
        urls: restricts the network addresses that provider endpoints may point to.
        secret: returns the content of the named secret. Raises LookupError.
        metadata_url: the URL of the metadata server that provides this machine's role. None if this is not a cloud
            machine.
    """

    def __init__(
        self, urls: UserUrlGuard, *, secret: Callable[[str], bytes], metadata_url: str | None, rng: random.Random
    ) -> None:
        self._urls = urls
        self._secret = secret
        self._metadata_url = metadata_url
        self._rng = rng
        self._open = AsyncExitStack()
        self._client: httpx2.AsyncClient | None = None
        self._opening = trio.Lock()
        self._made: dict[str, _CachedDriver] = {}
        self._send_task, self._tasks = trio.open_memory_channel[Callable[[], Awaitable[None]]](float("inf"))

    async def run(self) -> None:
        """Run background price fetches until cancelled."""
        async with trio.open_nursery() as nursery:
            async for task in self._tasks:
                nursery.start_soon(_fetch_prices_reporting_errors, task)

    async def aclose(self) -> None:
        self._client = None
        self._made.clear()
        await self._open.aclose()

    async def get_driver(self, provider: CloudProvider) -> Driver:
        """Return the provider's driver. Raises CloudRefusal if the credentials cannot be read."""
        return (await self._get_or_create(provider)).driver

    async def get_address_driver(self, provider: CloudProvider) -> AddressDriver:
        """Return the provider's driver for floating addresses.

        Raises CloudRefusal if the credentials cannot be read, or if addresses cannot be moved at this provider.
        """
        addresses = (await self._get_or_create(provider)).addresses
        if addresses is None:
            raise CloudRefusal(f"provider: the cluster cannot move addresses at {provider.provider_type}")
        return addresses

    async def types(self, provider: CloudProvider, *, patience_s: float = 0.0) -> OfferedTypes:
        """Return the provider's instance types, with any prices known so far. Raises CloudError.

        Args:
            patience_s: how long to wait for the price list.
        """
        made = await self._get_or_create(provider)
        if made.prices is None:
            return OfferedTypes(await made.driver.types())
        made.prices.start_refresh_if_due()
        types = await made.driver.types()
        await made.prices.wait_for_first_prices(patience_s)
        return made.prices.add_prices_to_types(types)

    async def _get_or_create(self, provider: CloudProvider) -> _CachedDriver:
        try:
            secret = self._secret(provider.secret) if provider.secret else b""
        except LookupError as error:
            raise CloudRefusal(f"secret: {error}") from error
        known = self._made.get(provider.name)
        if known is not None and (known.provider, known.secret) == (provider, secret):
            return known
        async with self._opening:
            if self._client is None:
                await load(lambda: DriverFactory)
                self._client = await self._open.enter_async_context(self._urls.client(timeout_s=TIMEOUT_S))
        text = secret.decode("utf-8-sig", "replace").strip()
        driver, fetch = DriverFactory(self._open, self._metadata_url, self._rng).create(provider, text, self._client)
        prices = None if fetch is None else PriceList(provider.name, fetch, self._send_task.send_nowait)
        addresses = ErrorTranslatingAddressDriver(provider.name, driver) if isinstance(driver, AddressDriver) else None
        made = self._made[provider.name] = _CachedDriver(
            provider, secret, ErrorTranslatingDriver(provider.name, driver), prices, addresses
        )
        if prices is not None:
            # Prefetch the prices, so that they are likely to be ready when requested.
            prices.start_refresh_if_due()
        return made
