"""Azure's driver against answers made from the reference of its Resource Manager."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import AsyncIterator
from typing import Any

import httpx2
import pytest
import trio.testing

from api.interfaces.cloud_instance import CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.azure import Azure, fault
from tests.hivemind.cloud.servers import OPERATION, URL, Server, order

GROUP = "/subscriptions/s/resourceGroups/g"
COMPUTE, NETWORK = f"{GROUP}/providers/Microsoft.Compute", f"{GROUP}/providers/Microsoft.Network"
SUBNET = f"{NETWORK}/virtualNetworks/v/subnets/default"


class Manager(Server):
    def __init__(self) -> None:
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
                "GET /subscriptions/s/providers/Microsoft.Compute/skus": several(sku, closed),
                f"GET {NETWORK}/virtualNetworks": several(network, {**network, "location": "westus"}),
                f"GET {NETWORK}/networkInterfaces": several(interface),
                f"GET {NETWORK}/publicIPAddresses": several(address),
                f"PUT {COMPUTE}/virtualMachines/(.+)": self._create,
                f"GET {COMPUTE}/virtualMachines/(.+)": lambda request, match: self.machines[match[1]],
                f"DELETE {COMPUTE}/virtualMachines/(.+)": lambda request, match: httpx2.Response(202),
                f"POST {COMPUTE}/virtualMachines/(.+)/(start|deallocate)": lambda request, match: httpx2.Response(202),
            }
        )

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
def server() -> Manager:
    return Manager()


@pytest.fixture
async def driver(server: Manager) -> AsyncIterator[Azure]:
    async def subscription() -> str:
        return "s"

    provider = CloudProvider(name="a", provider_type="azure", region="eastus", project="g", endpoint=URL)
    async with server.api(fault) as api:
        yield Azure(provider, api, subscription)


async def test_a_machine_from_its_order_to_its_end(
    server: Manager, driver: Azure, autojump_clock: trio.testing.MockClock
) -> None:
    await driver.check()
    made = await driver.create(order(disk_size_gb=40, zone="1", role="/identities/nodes"))
    assert made.id == "uuid"
    properties = server.machines["m1"]["properties"]
    assert list(server.machines["m1"]["identity"]["userAssignedIdentities"]) == ["/identities/nodes"]
    assert base64.b64decode(properties["osProfile"]["customData"]) == b"#cloud-config\n"
    (key,) = properties["osProfile"]["linuxConfiguration"]["ssh"]["publicKeys"]
    assert key["keyData"].startswith("ssh-rsa ")
    assert properties["storageProfile"]["imageReference"]["sku"] == "12-arm64"
    assert properties["storageProfile"]["osDisk"]["deleteOption"] == "Delete"
    (found,) = await driver.instances(OPERATION)
    assert (found.state, found.public_ip, found.private_ip) == ("running", "20.1.2.3", "10.0.0.4")
    assert (found.cluster, found.zone, found.instance_type) == ("c1", "1", "small")
    await driver.stop(found)
    assert server.asked[-1][0].endswith("/m1/deallocate")
    await driver.start(found)
    await driver.delete(found)
    with pytest.raises(CloudRefusal, match=r"The resource exists \(PreconditionFailed\)"):
        await driver.create(order())


async def test_offers(driver: Azure) -> None:
    assert [(kind.name, kind.memory_bytes, kind.architecture) for kind in await driver.types()] == [
        ("small", 1 << 29, "arm64")
    ]
    assert [(network.id, network.name) for network in await driver.networks()] == [(SUBNET, "v/default")]


def machine(state: str, code: str = "", message: str = "") -> dict[str, Any]:
    statuses = [{"code": f"ProvisioningState/{state.lower()}/{code}", "message": message}]
    return {
        "id": "/m1",
        "name": "m1",
        "properties": {"provisioningState": state, "instanceView": {"statuses": statuses}},
    }


async def test_refusals_have_azures_words(
    server: Manager, driver: Azure, autojump_clock: trio.testing.MockClock
) -> None:
    words = "Operation could not be completed as it results in exceeding approved Total Regional Cores quota."
    error = {"code": "OperationNotAllowed", "message": words}
    asked = order(network=SUBNET, image="Debian:debian-12:12:latest")
    server.next = [httpx2.Response(409, json={"error": error})]
    with pytest.raises(CloudRefusal, match="exceeding approved Total Regional Cores quota"):
        await driver.create(asked)

    server.next = [
        httpx2.Response(201, json=machine("Creating")),
        httpx2.Response(200, json=machine("Creating")),
        httpx2.Response(200, json=machine("Failed", "AllocationFailed", "We do not have sufficient capacity.")),
    ]
    with pytest.raises(CloudRefusal, match=r"We do not have sufficient capacity. \(AllocationFailed\)"):
        await driver.create(asked)
    assert server.asked[-1][0].startswith("DELETE "), "Azure keeps the failed machine"

    with pytest.raises(CloudRefusal, match="instance_type: 'huge' is not available in eastus"):
        await driver.rehearse(order(instance_type="huge"))
