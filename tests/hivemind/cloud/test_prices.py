"""Tests reading AWS and Azure price lists, against responses based on their API documentation."""

import json
import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from ipaddress import ip_network
from typing import Any

import httpx2
import pytest
import trio
import trio.testing

from api.interfaces.cloud_types import InstanceType, OfferedTypes
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud import aws_prices, azure_prices
from hivemind.cloud.aws import AwsKey, make_endpoint_url, make_sigv4_signer
from hivemind.cloud.driver_cache import DriverCache
from hivemind.cloud.prices import CACHE_TTL_S, FETCH_TIMEOUT_S, PRICE_WAIT_S, RETRY_S, Price, PriceList, Prices
from runtime.ssrf_protection import UserUrlGuard
from tests.hivemind.cloud.servers import URL, Server, served

TYPES = [InstanceType(name=name, cpu_cores=2, memory_bytes=1 << 30) for name in ("small", "large")]


def make_aws_offer(instance_type: str, price: str, *, unit: str = "Hrs", currency: str = "USD") -> str:
    """A product as GetProducts has it: JSON in a string."""
    rate = {"unit": unit, "beginRange": "0", "endRange": "Inf", "pricePerUnit": {currency: price}, "appliesTo": []}
    term = {"offerTermCode": "JRTCKXETXF", "priceDimensions": {"SKU.JRTCKXETXF.6YS6EN2CT7": rate}}
    reserved = {"priceDimensions": {"x": {**rate, "pricePerUnit": {currency: "0.0010000000"}}}}
    attributes = {"instanceType": instance_type, "operatingSystem": "Linux", "vcpu": "2"}
    return json.dumps(
        {
            "product": {"productFamily": "Compute Instance", "attributes": attributes, "sku": "SKU"},
            "serviceCode": "AmazonEC2",
            "terms": {"OnDemand": {"SKU.JRTCKXETXF": term}, "Reserved": {"SKU.4NA7Y494T4": reserved}},
        }
    )


async def test_aws_prices_are_parsed() -> None:
    signed = []

    def products(request: httpx2.Request, match: Any) -> dict[str, Any]:
        signed.append(request.headers["authorization"])
        assert request.headers["x-amz-target"] == "AWSPriceListService.GetProducts"
        asked = json.loads(request.content)
        wanted = {each["Field"]: each["Value"] for each in asked["Filters"]}
        assert (wanted["regionCode"], wanted["operatingSystem"]) == ("eu-west-1", "Linux")
        if wanted["tenancy"] == "Dedicated":
            assert wanted["productFamily"] == "Compute Instance (bare metal)", "others are dearer if dedicated"
            return {"FormatVersion": "aws_v1", "PriceList": [make_aws_offer("m5.metal", "5.1360000000")]}
        if "NextToken" not in asked:
            return {
                "FormatVersion": "aws_v1",
                "NextToken": "b",
                "PriceList": [make_aws_offer("t3.micro", "0.0114000000")],
            }
        assert asked["NextToken"] == "b"
        others = [make_aws_offer("p5.48xlarge", "0.0000000000"), make_aws_offer("m5.large", "9", unit="Quantity")]
        return {"FormatVersion": "aws_v1", "PriceList": [make_aws_offer("m5.large", "0.1070000000"), *others]}

    async def key() -> AwsKey:
        return AwsKey("id", "secret")

    region = aws_prices.choose_pricing_region("eu-west-1")
    async with Server({"POST /": products}).api(
        aws_prices.parse_error_response, make_sigv4_signer(region, key, "pricing")
    ) as api:
        found = await aws_prices.Ec2PriceFetcher("eu-west-1", f"{URL}/", api).fetch()
    expected = {"t3.micro": 0.0114, "m5.large": 0.107, "m5.metal": 5.136}
    assert found == {name: Price(price, "USD") for name, price in expected.items()}
    assert "/eu-central-1/pricing/aws4_request" in signed[0]
    assert "x-amz-target" in signed[0]


@pytest.mark.parametrize(
    ("region", "url"),
    [
        ("us-west-2", "https://api.pricing.us-east-1.amazonaws.com/"),
        ("ap-northeast-1", "https://api.pricing.ap-south-1.amazonaws.com/"),
        ("cn-north-1", "https://api.pricing.cn-northwest-1.amazonaws.com.cn/"),
        ("eusc-de-east-1", "https://api.pricing.eusc-de-east-1.amazonaws.eu/"),
    ],
)
def test_the_aws_pricing_api_is_called_in_a_supported_region(region: str, url: str) -> None:
    provider = CloudProvider(name="aws", provider_type="aws", region=region)
    assert make_endpoint_url(provider, "api.pricing", aws_prices.choose_pricing_region(region)) == url


def make_azure_item(name: str, price: float, **more: Any) -> dict[str, Any]:
    """As in the examples of the Retail Prices API."""
    return {
        "currencyCode": "USD",
        "tierMinimumUnits": 0.0,
        "retailPrice": price,
        "unitPrice": price,
        "armRegionName": "westeurope",
        "effectiveStartDate": "2020-08-01T00:00:00Z",
        "meterName": name,
        "productName": "Virtual Machines FS Series",
        "skuName": name,
        "serviceName": "Virtual Machines",
        "unitOfMeasure": "1 Hour",
        "type": "Consumption",
        "isPrimaryMeterRegion": True,
        "armSkuName": f"Standard_{name.partition(' ')[0]}",
        **more,
    }


async def test_azure_prices_are_parsed() -> None:
    """The same type has prices of Windows, Spot, Low Priority and Cloud Services, too."""

    def page(request: httpx2.Request, match: Any) -> dict[str, Any]:
        assert "authorization" not in request.headers
        if request.url.params.get("$skip") == "1000":
            return {
                "Items": [make_azure_item("F4s", 0.25), make_azure_item("F4s", 1.0, unitOfMeasure="1 Day")],
                "NextPageLink": None,
            }
        assert request.url.params["$filter"] == (
            "serviceName eq 'Virtual Machines' and priceType eq 'Consumption' and armRegionName eq 'westeurope'"
        )
        items = [
            make_azure_item("F2s", 0.2, productName="Virtual Machines FS Series Windows"),
            make_azure_item("F2s", 0.3, productName="FS Series Cloud Services"),
            make_azure_item("F2s", 0.3, productName="Virtual Machines FS Series CloudServices"),
            make_azure_item("F2s", 0.119),
            make_azure_item("F2s Spot", 0.03),
            make_azure_item("F2s Low Priority", 0.02),
            make_azure_item("Disk", 5.0, armSkuName=""),
        ]
        return {"Items": items, "NextPageLink": f"{URL}/api/retail/prices?$skip=1000", "Count": 1000}

    async with Server({"GET /api/retail/prices": page}).api(azure_prices.parse_error_response) as api:
        found = await azure_prices.AzurePriceFetcher("westeurope", f"{URL}/api/retail/prices", api).fetch()
    assert found == {"Standard_F2s": Price(0.119, "USD"), "Standard_F4s": Price(0.25, "USD")}


class FakePriceApi:
    """Answers after `takes_s` with `prices`, or with an unreadable answer."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.prices: Prices | None = {"small": Price(0.1, "USD")}
        self.takes_s = 1.0
        self.asked = 0
        self.list = PriceList("cloud", self._fetch, nursery.start_soon)

    async def _fetch(self) -> Prices:
        self.asked += 1
        await trio.sleep(self.takes_s)
        if self.prices is None:
            raise ValueError("no JSON")
        return self.prices

    async def offered(self) -> OfferedTypes:
        self.list.start_refresh_if_due()
        await self.list.wait_for_first_prices(PRICE_WAIT_S)
        return self.list.add_prices_to_types(TYPES)


async def test_prices_are_cached_for_a_day(autojump_clock: trio.testing.MockClock, nursery: trio.Nursery) -> None:
    shop = FakePriceApi(nursery)
    for _ in range(2):
        offered = await shop.offered()
        assert [(kind.hourly_price, kind.currency) for kind in offered.types] == [(0.1, "USD"), (None, "")]
        assert offered.price_problem == ""
    assert (shop.asked, trio.current_time()) == (1, 1.0)
    # Later, the old ones are used until there are new ones, or if there are none.
    for shop.prices, expected in ((None, 0.1), ({"small": Price(0.2, "USD")}, 0.2)):
        await trio.sleep(CACHE_TTL_S)
        begun_s = trio.current_time()
        assert (await shop.offered()).types[0].hourly_price == 0.1
        assert trio.current_time() == begun_s
        await trio.sleep(2 * shop.takes_s)
        assert (await shop.offered()).types[0].hourly_price == expected
    assert shop.asked == 3


async def test_an_unresponsive_price_list_delays_only_the_first_response(
    autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    shop = FakePriceApi(nursery)
    shop.takes_s = 1e9
    for _ in range(20):
        offered = await shop.offered()
        assert (offered.types, offered.price_problem != "") == (TYPES, True)
        await trio.sleep(10)
    assert trio.current_time() == PRICE_WAIT_S + 20 * 10
    shop.takes_s = 1.0
    await trio.sleep(FETCH_TIMEOUT_S + RETRY_S)
    await shop.offered()
    await trio.sleep(1.1)
    assert (await shop.offered()).types[0].hourly_price == 0.1


@pytest.fixture
async def nursery(autojump_clock: trio.testing.MockClock) -> AsyncIterator[trio.Nursery]:
    async with trio.open_nursery() as nursery:
        yield nursery
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_drivers(secret: str) -> AsyncIterator[DriverCache]:
    made = DriverCache(
        UserUrlGuard([ip_network("127.0.0.0/8")]),
        secret=lambda name: secret.encode(),
        metadata_url=None,
        rng=random.Random(1),
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.run)
        yield made
        nursery.cancel_scope.cancel()
    await made.aclose()


@pytest.mark.parametrize("may", [True, False])
async def test_types_have_prices_if_the_account_may_ask_for_them(may: bool) -> None:
    def answer(request: httpx2.Request, match: Any) -> httpx2.Response | Mapping[str, Any]:
        if "x-amz-target" not in request.headers:
            kind = "<item><instanceType>t3.micro</instanceType></item>"
            return httpx2.Response(200, text=f"<A><instanceTypeSet>{kind}</instanceTypeSet></A>")
        if may:
            return {"PriceList": [make_aws_offer("t3.micro", "0.0114000000")]}
        words = "User: arn:aws:iam::1:user/ann is not authorized to perform: pricing:GetProducts"
        return httpx2.Response(400, json={"__type": "AccessDeniedException", "Message": words})

    with served(Server({"POST /": answer}), "127.0.0.1") as url:
        async with open_drivers("id:secret") as made:
            provider = CloudProvider(name="a", provider_type="aws", region="eu-west-1", secret="s", endpoint=url)
            offered = await made.types(provider, patience_s=PRICE_WAIT_S)
    (kind,) = offered.types
    if may:
        assert (kind.hourly_price, kind.currency, offered.price_problem) == (0.0114, "USD", "")
    else:
        assert kind.hourly_price is None
        assert offered.price_problem.startswith("AWS: AccessDeniedException: User: arn:aws:iam::1:user/ann is not")
