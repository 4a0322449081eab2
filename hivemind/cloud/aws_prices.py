"""Fetch EC2 instance prices from the AWS Price List API.

https://docs.aws.amazon.com/aws-cost-management/latest/APIReference/API_pricing_GetProducts.html
"""

from collections.abc import Mapping

import httpx2
import msgspec
import trio
from msgspec import Struct, field

from hivemind.cloud.http_client import ProviderErrorResponse, ProviderHttpClient, parse_json_object
from hivemind.cloud.prices import Price, Prices, add_highest_price

_LINUX_ON_DEMAND = {
    "operatingSystem": "Linux",
    "preInstalledSw": "NA",
    "locationType": "AWS Region",
    "capacitystatus": "Used",
    "marketoption": "OnDemand",
}
"""Filters that exclude the prices of Windows, software licences, local zones and reserved capacity."""
_FAMILIES = (("Compute Instance", "Shared"), ("Compute Instance (bare metal)", "Dedicated"))
"""The product families to query, each with its default tenancy. Bare metal is never shared."""


class _ProductAttributes(Struct, frozen=True, rename="camel"):
    instance_type: str = ""


class _Product(Struct, frozen=True):
    attributes: _ProductAttributes


class _PriceDimension(Struct, frozen=True, rename="camel"):
    unit: str
    price_per_unit: dict[str, str]


class _PricingTerm(Struct, frozen=True, rename="camel"):
    price_dimensions: dict[str, _PriceDimension]


class _PricingTerms(Struct, frozen=True):
    on_demand: dict[str, _PricingTerm] = field(default_factory=dict, name="OnDemand")


class _ProductOffer(Struct, frozen=True):
    product: _Product
    terms: _PricingTerms


class _PriceListPage(Struct, frozen=True, rename="pascal"):
    """One page of results. Each item of `price_list` is a JSON document encoded as a string."""

    price_list: list[str]
    next_token: str | None = None


def choose_pricing_region(region: str) -> str:
    """Return the nearest region that hosts the Price List API.

    Only a few regions host it, but each serves the prices of all regions in its partition.
    """
    for prefix, nearest in (("cn-", "cn-northwest-1"), ("eusc-", "eusc-de-east-1"), ("eu-", "eu-central-1")):
        if region.startswith(prefix):
            return nearest
    return "ap-south-1" if region.startswith("ap-") else "us-east-1"


def parse_error_response(answer: httpx2.Response) -> ProviderErrorResponse:
    error = parse_json_object(answer)
    code = str(error.get("__type", "")).rpartition("#")[2]
    words = error.get("message") or error.get("Message") or ""
    return ProviderErrorResponse(f"{code}: {words}" if code else answer.text, throttled=code == "ThrottlingException")


class Ec2PriceFetcher:
    """Fetches the on-demand Linux prices of one EC2 region. `url` is the Price List API's endpoint."""

    def __init__(self, region: str, url: str, api: ProviderHttpClient) -> None:
        self._region = region
        self._url = url
        self._api = api

    async def fetch(self) -> Prices:
        found: dict[str, Price] = {}
        for family, tenancy in _FAMILIES:
            filters = {**_LINUX_ON_DEMAND, "regionCode": self._region, "productFamily": family, "tenancy": tenancy}
            token: str | None = ""
            while token is not None:
                answer = await self._fetch_page(filters, {"NextToken": token} if token else {})
                # Parse in a thread, because a page is several megabytes.
                token = await trio.to_thread.run_sync(_parse_price_page, answer, found) or None
        return found

    async def _fetch_page(self, filters: Mapping[str, str], more: Mapping[str, str]) -> bytes:
        asked = {
            "ServiceCode": "AmazonEC2",
            "FormatVersion": "aws_v1",
            "Filters": [{"Type": "TERM_MATCH", "Field": name, "Value": value} for name, value in filters.items()],
            **more,
        }
        headers = {
            "Content-Type": "application/x-amz-json-1.1",
            "X-Amz-Target": "AWSPriceListService.GetProducts",
        }
        answer = await self._api.ask("POST", self._url, content=msgspec.json.encode(asked), headers=headers)
        return answer.content


def _parse_price_page(answer: bytes, found: dict[str, Price]) -> str | None:
    """Parse one page, add its prices to `found`, and return the token of the next page."""
    page = msgspec.json.decode(answer, type=_PriceListPage)
    for text in page.price_list:
        offer = msgspec.json.decode(text, type=_ProductOffer)
        for term in offer.terms.on_demand.values():
            for dimension in term.price_dimensions.values():
                if dimension.unit == "Hrs":
                    for currency, price in dimension.price_per_unit.items():
                        add_highest_price(found, offer.product.attributes.instance_type, Price(float(price), currency))
    return page.next_token
