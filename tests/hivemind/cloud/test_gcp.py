"""Tests the Google Cloud driver against responses based on the Compute Engine REST API reference."""

import json
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any
from uuid import UUID

import httpx2
import pytest
import trio.testing

from api.interfaces.cloud_types import CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.gcp import GcpDriver, parse_fault
from tests.hivemind.cloud.servers import OPERATION, URL, Server, make_instance_request

BASE = "https://www.googleapis.com/compute/v1/projects/p"
ZONES = [f"{BASE}/zones/europe-west1-{letter}" for letter in ("ai1a", "b", "c", "d")]
PATH = "/compute/v1/projects/p"
IMAGES = "projects/debian-cloud/global/images"
MISSING = {"error": {"code": 404, "message": "The resource was not found", "errors": [{"reason": "notFound"}]}}


class Zones(Server):
    """An operation is done at the first look. `errors`: those of the next one. `releases`: those of Debian.

    The type n4a-small is not in all zones.
    """

    def __init__(self, releases: Sequence[int] = (12, 13)) -> None:
        self.images = [
            {"family": f"debian-{release}{suffix}", "architecture": architecture, "diskSizeGb": "10"}
            for release in releases
            for suffix, architecture in (("", "X86_64"), ("-arm64", "ARM64"))
        ]
        self.images.append({"family": "debian-99", "deprecated": {"state": "OBSOLETE"}})
        self.instances: dict[str, dict[str, Any]] = {}
        self.errors: list[dict[str, str]] = []

        def region(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            return {"name": match[1], "zones": ZONES}

        def types(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            page = request.url.params.get("pageToken", "a")
            items = [{"name": f"e2-{page}", "guestCpus": 2, "memoryMb": 1024}]
            items.append({**items[0], "name": "n1-old", "deprecated": {"state": "OBSOLETE"}})
            return {"items": items, **({"nextPageToken": "b"} if page == "a" else {})}

        def kind(request: httpx2.Request, match: re.Match[str]) -> Any:
            if match[2] == "small":
                return {"name": match[2], "architecture": "X86_64"}
            is_here = match[2] == "n4a-small" and match[1].endswith(("-c", "-ai1a"))
            return {"name": match[2], "architecture": "ARM64"} if is_here else httpx2.Response(404, json=MISSING)

        def family(request: httpx2.Request, match: re.Match[str]) -> Any:
            found = (image for image in self.images if image["family"] == match[1])
            return next(found, httpx2.Response(404, json=MISSING))

        def all_of_them(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            wanted = request.url.params.get("filter", "").partition("=")[2].strip('"')
            found = [one for one in self.instances.values() if wanted in ("", one["labels"].get("hivemind-operation"))]
            return {"items": {"zones/europe-west1-c": {"instances": found}, "zones/us-east1-b": {"warning": {}}}}

        super().__init__(
            {
                f"GET {PATH}/regions/([^/]+)": region,
                f"GET {PATH}/aggregated/instances": all_of_them,
                f"POST {PATH}/zones/([^/]+)/instances": self._create,
                f"GET {PATH}/zones/([^/]+)/operations/op-1": self._poll_operation,
                f"GET {PATH}/zones/([^/]+)/instances/([^/]+)": lambda request, match: self.instances[match[2]],
                f"GET {PATH}/zones/([^/]+)/machineTypes": types,
                f"GET {PATH}/zones/([^/]+)/machineTypes/([^/]+)": kind,
                f"GET /compute/v1/{IMAGES}": lambda request, match: {"items": self.images},
                f"GET /compute/v1/{IMAGES}/family/([^/]+)": family,
                f"GET {PATH}/(global/networks|regions/europe-west1/subnetworks)/default": lambda request, match: {},
                f"DELETE {PATH}/zones/([^/]+)/instances/([^/]+)": lambda request, match: {"status": "RUNNING"},
            }
        )

    def _create(self, request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        assert request.url.params["requestId"] == json.loads(request.content)["labels"]["hivemind-operation"]
        body = json.loads(request.content)
        access = [{"natIP": "34.1.2.3"}]
        self.instances[body["name"]] = {
            **body,
            "id": "777",
            "zone": f"{BASE}/zones/{match[1]}",
            "status": "STAGING",
            "machineType": f"{BASE}/{body['machineType']}",
            "networkInterfaces": [{"networkIP": "10.132.0.2", "accessConfigs": access}],
        }
        return {"name": "op-1", "status": "RUNNING"}

    def _poll_operation(self, request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        return {"name": "op-1", "status": "DONE", **({"error": {"errors": self.errors}} if self.errors else {})}


@pytest.fixture
def server() -> Zones:
    return Zones()


@pytest.fixture
async def driver(server: Zones) -> AsyncIterator[GcpDriver]:
    async def project() -> str:
        return "p"

    provider = CloudProvider(name="g", provider_type="gcp", region="europe-west1", endpoint=URL)
    async with server.api(parse_fault) as api:
        yield GcpDriver(provider, api, project)


async def test_a_machine_is_created_and_deleted(
    server: Zones, driver: GcpDriver, autojump_clock: trio.testing.MockClock
) -> None:
    await driver.check()
    made = await driver.create(
        make_instance_request(disk_size_gb=20, network="default", firewalls=["hivemind"], role="nodes@p")
    )
    body = next(body for name, body in server.asked if name.endswith("/instances"))
    assert body["disks"][0]["initializeParams"]["diskSizeGb"] == "20"
    assert body["disks"][0]["autoDelete"]
    assert body["serviceAccounts"][0]["email"] == "nodes@p"
    assert {"key": "startup-script", "value": "#!/bin/sh\n"} in body["metadata"]["items"]
    assert body["tags"] == {"items": ["hivemind"]}
    (found,) = await driver.instances(OPERATION)
    assert found == made
    assert (found.public_ip, found.private_ip, found.cluster, found.state) == (
        "34.1.2.3",
        "10.132.0.2",
        "c1",
        "pending",
    )
    assert found.zone in [zone.rpartition("/")[2] for zone in ZONES]
    await driver.delete(found)
    assert server.asked[-1][0].endswith(f"/zones/{found.zone}/instances/m1")


async def test_machine_types_are_listed_from_all_zones_and_pages(driver: GcpDriver) -> None:
    assert [kind.name for kind in await driver.types()] == ["e2-a", "e2-b"]


async def test_newer_series_have_other_disks_and_images(
    server: Zones, driver: GcpDriver, autojump_clock: trio.testing.MockClock
) -> None:
    for kind in ("small", "n4a-small"):
        await driver.create(make_instance_request(name=kind, instance_type=kind))
    disks = [body["disks"][0]["initializeParams"] for name, body in server.asked if name.endswith("/instances")]
    assert [(disk["diskType"].rpartition("/")[2], disk["sourceImage"].rpartition("/")[2]) for disk in disks] == [
        ("pd-balanced", "debian-13"),
        ("hyperdisk-balanced", "debian-13-arm64"),
    ]


async def test_the_chosen_zone_offers_the_machine_type(
    driver: GcpDriver, autojump_clock: trio.testing.MockClock
) -> None:
    for kind, expected in (("n4a-small", "c"), ("small", "bcd")):
        made = [
            await driver.create(make_instance_request(instance_type=kind, operation=str(UUID(int=number))))
            for number in range(6)
        ]
        assert {each.zone for each in made} == {f"europe-west1-{letter}" for letter in expected}


async def test_quota_errors_are_read_from_the_operation(
    server: Zones, driver: GcpDriver, autojump_clock: trio.testing.MockClock
) -> None:
    server.errors = [{"code": "QUOTA_EXCEEDED", "message": "Quota 'CPUS' exceeded.  Limit: 24.0"}]
    with pytest.raises(CloudRefusal, match=r"Quota 'CPUS' exceeded.  Limit: 24.0 \(QUOTA_EXCEEDED\)"):
        await driver.create(make_instance_request())


async def test_invalid_settings_are_reported(driver: GcpDriver) -> None:
    await driver.perform_dry_run(make_instance_request())
    for change, expected in (
        ({"zone": "us-east1-b"}, "zone: europe-west1 has no 'us-east1-b'"),
        ({"tags": {"Environment": "x"}}, "tags: Google takes lowercase letters"),
        ({"instance_type": "huge"}, "instance_type: 'huge' is not available in europe-west1"),
        ({"instance_type": "n4a-small", "zone": "europe-west1-b"}, "zone: europe-west1-b has no 'n4a-small'; it is in"),
        ({"image": f"{IMAGES}/family/debian-8"}, "image: Google has no"),
        ({"image": f"{IMAGES}/family/debian-99"}, "image: Google has retired"),
        ({"image": f"https://www.googleapis.com/compute/v1/{IMAGES}/family/debian-13-arm64"}, "is for arm64, but"),
        ({"disk_size_gb": 9}, "disk_size_gb: the image needs a disk of 10 GB, got 9 GB"),
    ):
        with pytest.raises(CloudRefusal, match=expected):
            await driver.perform_dry_run(make_instance_request(**change))
