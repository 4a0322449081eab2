"""Cache a region's instance prices, for cloud providers that publish them through a separate API."""

from collections.abc import Awaitable, Callable, Iterable, Mapping

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.interfaces.cloud_types import CloudAway, CloudError, InstanceType, OfferedTypes
from hivemind.cloud.error_translation import await_provider_response

log = structlog.get_logger()
CACHE_TTL_S = 86400.0
RETRY_S = 60.0
PRICE_WAIT_S, REQUIRED_PRICE_WAIT_S = 3.0, 15.0
"""How long to wait for the first price fetch, counted from its start.

The short timeout is for listing instance types, and the long one for commands that require prices. AWS returns about
nine pages per region.
"""
FETCH_TIMEOUT_S = 300.0
MAX_INSTANCE_TYPES = 10_000
"""The maximum number of instance types in a price list. Azure has about 1,000 per region."""


class Price(Struct, frozen=True):
    """The hourly on-demand price of an instance type with Linux."""

    hourly: float
    currency: str


Prices = Mapping[str, Price]
"""Maps instance type names to their prices."""


def add_highest_price(prices: dict[str, Price], instance_type: str, price: Price) -> None:
    """Add an instance type's price to `prices`. If it has several, keep the highest, so that cost limits hold.

    Raises ValueError if there are too many types.
    """
    if len(prices) >= MAX_INSTANCE_TYPES:
        raise ValueError(f"expected prices of fewer than {MAX_INSTANCE_TYPES} types")
    if price.hourly > 0 and (instance_type not in prices or prices[instance_type].hourly < price.hourly):
        prices[instance_type] = price


class PriceList:
    """Caches a provider's prices for a day, and keeps using the old prices while the provider is unavailable.

    Args:
        provider: the provider's name, for error messages.
        fetch: fetches all prices.
        start: runs a function in the background.
    """

    def __init__(
        self,
        provider: str,
        fetch: Callable[[], Awaitable[Prices]],
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._provider = provider
        self._fetch = fetch
        self._start = start
        self._prices: Prices = {}
        self._problem = "they are still being fetched"
        self._next_s = 0.0
        self._begun_s = 0.0
        self._done = trio.Event()

    def start_refresh_if_due(self) -> None:
        """Start fetching the prices in the background, if a refresh or retry is due."""
        if trio.current_time() >= self._next_s:
            self._next_s = float("inf")
            self._begun_s = trio.current_time()
            self._done = trio.Event()
            self._start(self._fetch_and_cache)

    async def wait_for_first_prices(self, patience_s: float) -> None:
        """If no prices are cached yet, wait for the fetch, until at most `patience_s` after it started."""
        if not self._prices:
            with trio.move_on_at(self._begun_s + patience_s):
                await self._done.wait()

    def add_prices_to_types(self, types: Iterable[InstanceType]) -> OfferedTypes:
        """Return `types` with the known prices filled in."""
        priced = [
            replace(each, hourly_price=price.hourly, currency=price.currency)
            if (price := self._prices.get(each.name))
            else each
            for each in types
        ]
        return OfferedTypes(priced, price_problem="" if self._prices else self._problem)

    async def _fetch_and_cache(self) -> None:
        try:
            found = await await_provider_response(self._provider, self._fetch(), within_s=FETCH_TIMEOUT_S)
            if not found:
                raise CloudAway(f"the price list of provider {self._provider!r} has no machines for its region")
            self._prices, self._problem = found, ""
            self._next_s = trio.current_time() + CACHE_TTL_S
        except CloudError as error:
            log.info("cloud_prices_unknown", provider=self._provider, reason=str(error))
            self._problem = str(error)
            self._next_s = trio.current_time() + RETRY_S
        self._done.set()
