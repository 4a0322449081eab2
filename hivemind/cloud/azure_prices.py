"""Fetch Azure VM prices from the Azure Retail Prices API, which needs no authentication.

https://learn.microsoft.com/rest/api/cost-management/retail-prices/azure-retail-prices
"""

import re

import httpx2
import msgspec
import trio
from msgspec import Struct

from hivemind.cloud.http_client import ProviderErrorResponse, ProviderHttpClient, parse_json_object
from hivemind.cloud.prices import Price, Prices, add_highest_price

_EXCLUDED_PRODUCTS = re.compile(r"Windows|Cloud ?Services| Spot$| Low Priority$", re.IGNORECASE)
"""Matches prices that are not for on-demand Linux machines. Only the product and SKU names reveal this."""


class _RetailPrice(Struct, frozen=True, rename="camel"):
    """One entry of the price list. `arm_sku_name` is the instance type."""

    retail_price: float
    currency_code: str
    unit_of_measure: str
    product_name: str
    sku_name: str
    arm_sku_name: str | None = None


class _RetailPricePage(Struct, frozen=True, rename="pascal"):
    items: list[_RetailPrice]
    next_page_link: str | None = None


def parse_error_response(answer: httpx2.Response) -> ProviderErrorResponse:
    error = parse_json_object(answer).get("Error") or {}
    return ProviderErrorResponse(str(error.get("Message", answer.text)))


class AzurePriceFetcher:
    """Fetches the on-demand Linux prices of one Azure region. `url` is the Retail Prices API's endpoint."""

    def __init__(self, region: str, url: str, api: ProviderHttpClient) -> None:
        self._region = region
        self._url = url
        self._api = api

    async def fetch(self) -> Prices:
        found: dict[str, Price] = {}
        wanted = {"serviceName": "Virtual Machines", "priceType": "Consumption", "armRegionName": self._region}
        params = {"$filter": " and ".join(f"{name} eq '{value}'" for name, value in wanted.items())}
        url: str | None = self._url
        while url:
            answer = await self._api.ask("GET", url, params=params)
            url = await trio.to_thread.run_sync(_parse_price_page, answer.content, found)
            # The next-page link already contains the query parameters.
            params = {}
        return found


def _parse_price_page(answer: bytes, found: dict[str, Price]) -> str | None:
    """Parse one page, add its prices to `found`, and return the URL of the next page."""
    page = msgspec.json.decode(answer, type=_RetailPricePage)
    for item in page.items:
        is_other = _EXCLUDED_PRODUCTS.search(item.product_name) or _EXCLUDED_PRODUCTS.search(item.sku_name)
        if item.arm_sku_name and item.unit_of_measure == "1 Hour" and not is_other:
            add_highest_price(found, item.arm_sku_name.strip(), Price(item.retail_price, item.currency_code))
    return page.next_page_link
