"""Tests the Azure driver against responses based on the Resource Manager reference."""

import base64
import json
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any

import httpx2
import pytest
import trio.testing

from api.interfaces.cloud_types import CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.azure import Azure, parse_fault
from hivemind.cloud.driver import BrokenMachine
from tests.hivemind.cloud.servers import OPERATION, URL, Server, make_instance_request

GROUP = "/subscriptions/s/resourceGroups/g"
COMPUTE, NETWORK = f"{GROUP}/providers/Microsoft.Compute", f"{GROUP}/providers/Microsoft.Network"
SUBNET = f"{NETWORK}/virtualNetworks/v/subnets/default"
OFFERS = "/subscriptions/s/providers/Microsoft.Compute/locations/eastus/publishers/Debian/artifacttypes/vmimage/offers"


class FakeResourceManager(Server):
    """`releases`: those of Debian. `reads_subscription`: whether the login has a role beyond the resource group."""

    def __init__(self, releases: Sequence[int] = (12, 13)) -> None:
        self.reads_subscription = True
        self.offers = {f"debian-{n}": [f"{n}", f"{n}-gen2", f"{n}-arm64", f"{n}-backports"] for n in releases}
        self.offers |= {"debian-99-daily": ["99", "99-gen2", "99-arm64"], "debian-sid-daily": ["sid"]}
        self.machines: dict[str, dict[str, Any]] = {}
        network = {
            "name": "v",
            "location": "eastus",
            "properties": {
                "subnets": [{"id": SUBNET, "name": "default", "properties": {"addressPrefix": "10.0.0.0/24"}}]
            },
        }
        place = {"privateIPAddress": "10.0.0.4", "publicIPAddress": {"id": f"{NETWORK}/publicIPAddresses/IP"}}
        interface = {
            "id": f"{NETWORK}/networkInterfaces/nic",
            "properties": {"ipConfigurations": [{"properties": place}]},
        }
        address = {"id": f"{NETWORK}/publicIPAddresses/ip", "properties": {"ipAddress": "20.1.2.3"}}
        capabilities = [
            {"name": "vCPUs", "value": "2"},
            {"name": "MemoryGB", "value": "0.5"},
            {"name": "CpuArchitectureType", "value": "Arm64"},
        ]
        sku = {"name": "small", "resourceType": "virtualMachines", "capabilities": capabilities, "restrictions": []}
        closed = {**sku, "name": "closed", "restrictions": [{"type": "Location"}]}
        sku["locationInfo"] = [{"location": "eastus", "zones": ["1", "2"]}]
        sku["restrictions"] = [{"type": "Zone", "restrictionInfo": {"zones": ["2"]}}]
        old, new = (
            {**sku, "name": name, "capabilities": [{"name": "HyperVGenerations", "value": generations}]}
            for name, generations in (("old", "V1"), ("new", "V1,V2"))
        )
        statuses = [{"code": "ProvisioningState/succeeded"}, {"code": "PowerState/running"}]

        def several(*items: Any) -> Any:
            return lambda request, match: {"value": list(items)}

        def machines(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            found = list(self.machines.values())
            if "second" in request.url.params:
                return {"value": found}
            # The first page may be empty.
            return {"value": [], "nextLink": f"{URL}{COMPUTE}/virtualMachines?second=1"}

        def powers(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            assert request.url.params["statusOnly"] == "true"
            view = {"instanceView": {"statuses": statuses}}
            return {"value": [{"id": one["id"].upper(), "properties": view} for one in self.machines.values()]}

        super().__init__(
            {
                f"GET {GROUP}": lambda request, match: {"name": "g"},
                f"GET {COMPUTE}/virtualMachines": machines,
                "GET /subscriptions/s/providers/Microsoft.Compute/virtualMachines": powers,
                "GET /subscriptions/s/providers/Microsoft.Compute/skus": several(sku, closed, old, new),
                f"GET {OFFERS}(?:/([^/]+)/skus(?:/([^/]+)/versions)?)?": self._list_images,
                f"GET ({SUBNET}|{NETWORK}/networkSecurityGroups/nodes)": lambda request, match: {"id": match[1]},
                f"GET {NETWORK}/virtualNetworks": several(network, {**network, "location": "westus"}),
                f"GET {NETWORK}/networkInterfaces": several(interface),
                f"GET {NETWORK}/publicIPAddresses": several(address),
                f"PUT {COMPUTE}/virtualMachines/(.+)": self._create,
                f"GET {COMPUTE}/virtualMachines/(.+)": lambda request, match: self.machines[match[1]],
                f"DELETE {COMPUTE}/virtualMachines/(.+)": lambda request, match: httpx2.Response(202),
                f"POST {COMPUTE}/virtualMachines/(.+)/(start|deallocate)": lambda request, match: httpx2.Response(202),
            }
        )

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        if not self.reads_subscription and not request.url.path.startswith(GROUP):
            return httpx2.Response(403, json={"error": {"code": "AuthorizationFailed", "message": "No authorization"}})
        return super().__call__(request)

    def _list_images(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        """These lists have no pages, and no object around them."""
        offer, sku = match.groups()
        if offer and (offer not in self.offers or sku not in (None, *self.offers[offer])):
            return httpx2.Response(404, json={"error": {"code": "NotFound", "message": "Artifact was not found."}})
        names = ["0.20260914.2601"] if sku else self.offers[offer] if offer else self.offers
        return httpx2.Response(200, json=[{"name": name, "location": "eastus"} for name in names])

    def _create(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        assert request.headers["if-none-match"] == "*"
        if match[1] in self.machines:
            error = {"code": "PreconditionFailed", "message": "The resource exists"}
            return httpx2.Response(412, json={"error": error})
        body = json.loads(request.content)
        made = {**body, "id": f"{COMPUTE}/virtualMachines/{match[1]}", "name": match[1]}
        properties = {**body["properties"], "vmId": "uuid", "provisioningState": "Creating"}
        interfaces = {"networkInterfaces": [{"id": f"{NETWORK}/networkInterfaces/NIC"}]}
        self.machines[match[1]] = {
            **made,
            "properties": {**properties, "provisioningState": "Succeeded", "networkProfile": interfaces},
        }
        return httpx2.Response(201, json={**made, "properties": properties})


@pytest.fixture
def server() -> FakeResourceManager:
    return FakeResourceManager()


@pytest.fixture
async def driver(server: FakeResourceManager) -> AsyncIterator[Azure]:
    async def subscription() -> str:
        return "s"

    provider = CloudProvider(name="a", provider_type="azure", region="eastus", project="g", endpoint=URL)
    async with server.api(parse_fault) as api:
        yield Azure(provider, api, subscription)


@pytest.mark.slow
async def test_a_machine_is_created_and_deleted(
    server: FakeResourceManager, driver: Azure, autojump_clock: trio.testing.MockClock
) -> None:
    await driver.check()
    made = await driver.create(make_instance_request(disk_size_gb=40, zone="1", role="/identities/nodes"))
    assert made.id == "uuid"
    properties = server.machines["m1"]["properties"]
    assert list(server.machines["m1"]["identity"]["userAssignedIdentities"]) == ["/identities/nodes"]
    assert base64.b64decode(properties["osProfile"]["customData"]) == b"#cloud-config\n"
    (key,) = properties["osProfile"]["linuxConfiguration"]["ssh"]["publicKeys"]
    assert key["keyData"].startswith("ssh-rsa ")
    assert properties["storageProfile"]["imageReference"]["sku"] == "13-arm64"
    assert properties["storageProfile"]["osDisk"]["deleteOption"] == "Delete"
    (found,) = await driver.instances(OPERATION)
    assert (found.state, found.public_ip, found.private_ip) == ("running", "20.1.2.3", "10.0.0.4")
    assert (found.cluster, found.zone, found.instance_type) == ("c1", "1", "small")
    await driver.stop(found)
    assert server.asked[-1][0].endswith("/m1/deallocate")
    await driver.start(found)
    await driver.delete(found)
    with pytest.raises(CloudRefusal, match=r"The resource exists \(PreconditionFailed\)"):
        await driver.create(make_instance_request())


async def test_machine_types_and_networks_are_listed(driver: Azure) -> None:
    assert [(kind.name, kind.memory_bytes, kind.architecture) for kind in await driver.types()] == [
        ("small", 1 << 29, "arm64"),
        ("old", 0, "amd64"),
        ("new", 0, "amd64"),
    ]
    assert [(network.id, network.name) for network in await driver.networks()] == [(SUBNET, "v/default")]


async def test_the_image_matches_the_machine_size(
    server: FakeResourceManager, driver: Azure, autojump_clock: trio.testing.MockClock
) -> None:
    server.offers["debian-14"] = ["14-gen2"]
    for size, sku in (("small", "13-arm64"), ("old", "13"), ("new", "14-gen2")):
        await driver.create(make_instance_request(name=size, instance_type=size, ssh_keys=["ssh-rsa AAAA"]))
        assert server.machines[size]["properties"]["storageProfile"]["imageReference"]["sku"] == sku


@pytest.mark.slow
async def test_a_role_limited_to_the_resource_group_is_refused_but_lists_its_machines(
    server: FakeResourceManager, driver: Azure, autojump_clock: trio.testing.MockClock
) -> None:
    server.reads_subscription = False
    with pytest.raises(CloudRefusal, match=r"AuthorizationFailed.*need the role Reader in the subscription"):
        await driver.check()
    made = await driver.create(make_instance_request(image="Debian:debian-13:13-arm64:latest"))
    assert [(each.id, each.state) for each in await driver.instances(OPERATION)] == [(made.id, "unknown")]


async def test_a_second_security_group_is_refused(server: FakeResourceManager) -> None:
    provider = CloudProvider(
        name="a", provider_type="azure", region="r", project="s/g", firewalls=["a", "b"], endpoint=URL
    )
    async with server.api(parse_fault) as api:
        with pytest.raises(CloudRefusal, match="firewalls: Azure takes one"):
            await Azure(provider, api, None).check()


@pytest.mark.slow
async def test_a_dry_run_finds_invalid_settings(driver: Azure) -> None:
    await driver.perform_dry_run(
        make_instance_request(zone="1", network=SUBNET, firewalls=[f"{NETWORK}/networkSecurityGroups/nodes"])
    )
    for change, expected in (
        ({"zone": "2"}, "zone: 2 has no 'small'; it is in: 1"),
        ({"image": "Debian:debian-8:8:latest"}, "image: Azure has no 'Debian:debian-8:8:latest'"),
        ({"image": "Debian:debian-13:13:0.1"}, "image: Azure has no 'Debian:debian-13:13:0.1'"),
        ({"image": f"{COMPUTE}/images/none"}, "image: Azure has no"),
        ({"network": f"{SUBNET}2"}, "network: Azure has no"),
    ):
        with pytest.raises(CloudRefusal, match=expected):
            await driver.perform_dry_run(make_instance_request(**change))


def make_vm_json(state: str, code: str = "", message: str = "") -> dict[str, Any]:
    statuses = [{"code": f"ProvisioningState/{state.lower()}/{code}", "message": message}]
    return {
        "id": "/m1",
        "name": "m1",
        "properties": {
            "vmId": "uuid",
            "hardwareProfile": {"vmSize": "small"},
            "provisioningState": state,
            "instanceView": {"statuses": statuses},
        },
    }


@pytest.mark.slow
async def test_errors_contain_azures_message(
    server: FakeResourceManager, driver: Azure, autojump_clock: trio.testing.MockClock
) -> None:
    words = "Operation could not be completed as it results in exceeding approved Total Regional Cores quota."
    error = {"code": "OperationNotAllowed", "message": words}
    asked = make_instance_request(network=SUBNET, image="Debian:debian-12:12:latest")
    server.next = [httpx2.Response(409, json={"error": error})]
    with pytest.raises(CloudRefusal, match="exceeding approved Total Regional Cores quota"):
        await driver.create(asked)

    server.next = [
        httpx2.Response(201, json=make_vm_json("Creating")),
        httpx2.Response(200, json=make_vm_json("Creating")),
        httpx2.Response(200, json=make_vm_json("Failed", "AllocationFailed", "We do not have sufficient capacity.")),
    ]
    with pytest.raises(BrokenMachine, match=r"We do not have sufficient capacity. \(AllocationFailed\)") as raised:
        await driver.create(asked)
    assert raised.value.instance.id == "uuid", "Azure keeps the failed machine"

    with pytest.raises(CloudRefusal, match="instance_type: 'huge' is not available in eastus"):
        await driver.perform_dry_run(make_instance_request(instance_type="huge"))
