"""Tests cloud providers and machines, over the API. The leader's part is in tests/hivemind/cloud."""

from typing import Any

import pytest
import trio

from api.interfaces.cloud_types import CloudAway, CloudRefusal, Instance, InstanceType
from consensus import commands
from consensus.model.cloud_machine import MachinePhase
from tests.api.conftest import World

AWS = {"name": "aws", "provider_type": "aws", "region": "us-west-2"}
MACHINE = {
    "name": "web-server",
    "provider": "aws",
    "region": "us-west-2",
    "zone": "us-west-2a",
    "instance_type": "t3.micro",
    "disk_size_gb": 20,
    "tags": {"Environment": "Production"},
}


async def _lead(world: World, phase: MachinePhase, message: str = "") -> None:
    """What the leader does once there is a pending machine."""
    while not (rows := world.fsm.state.cloud_machines):
        await world.fsm.watch.wait_past_index(world.fsm.watch.index)
    (row,) = rows.values()
    report = commands.ReportCloudMachine(
        name=row.name, operation=row.operation, phase=phase, instance_id="i-12345", message=message
    )
    await world.propose(report)


async def test_providers_are_checked_before_they_are_stored(world: Any, admin: Any) -> None:
    world.cloud.refuses = CloudRefusal("AWS: AuthFailure: not able to validate the provided access credentials")
    status, error = await admin.send("POST", "/cloud/providers", AWS)
    assert (status, "not able to validate" in error["message"]) == (400, True)
    world.cloud.refuses = None
    assert (await admin.send("POST", "/cloud/providers", AWS))[0] == 201
    (found,) = (await admin.get("/cloud/providers"))["providers"]
    assert found["provider_type"] == "aws"
    assert (await admin.get("/cloud/providers/aws/types?sort=hourly_price"))["types"][0]["name"] == "t3.micro"
    assert (await admin.get("/cloud/providers/aws/networks"))["total"] == 1
    assert (await admin.get("/cloud/providers/aws/ssh-keys"))["total"] == 1
    assert (await admin.send("GET", "/cloud/providers/gcp/types"))[0] == 404


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"provider_type": "ibm"}, "provider_type: expected one of"),
        ({"provider_type": "hetzner"}, "secret: expected a secret with the API token"),
        ({"provider_type": "azure"}, "project: expected the resource group"),
        ({"secret": "none"}, "there is no secret 'none'"),
        ({"endpoint": "ftp://x"}, "endpoint: expected a URL"),
    ],
)
async def test_invalid_providers_are_refused(world: Any, admin: Any, body: dict[str, Any], expected: str) -> None:
    status, error = await admin.send("POST", "/cloud/providers", {**AWS, **body})
    assert status == 400
    assert expected in error["message"]
    assert not world.fsm.state.cloud_providers


async def test_creating_a_machine_responds_once_the_provider_has_it(world: Any, admin: Any) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_lead, world, MachinePhase.CREATED)
        status, made = await admin.send("POST", "/cloud/instances", MACHINE)
    assert (status, made["id"], made["state"], made["zone"]) == (201, "i-12345", "pending", "us-west-2a")
    (row,) = world.fsm.state.cloud_machines.values()
    assert row.joining.servers == ("http://10.0.0.1:4483",)
    assert world.fsm.state.join_tokens[row.joining.token_id].uses == 1

    world.cloud.found.append(
        Instance(
            id="i-12345", name="web-server", region="us-west-2", state="running", cluster="c1", operation=row.operation
        )
    )
    instances = (await admin.get("/cloud/instances?state=running&region=us-west-2"))["instances"]
    assert [(each["name"], each["managed"]) for each in instances] == [("db", False), ("web-server", True)]
    assert (await admin.get("/cloud/instances?provider=gcp"))["total"] == 0
    assert (await admin.send("DELETE", "/cloud/instances/db"))[0] == 404, "the cluster has not made it"
    assert (await admin.send("POST", "/cloud/instances/web-server/stop"))[0] == 200
    assert world.cloud.asked[-1] == ("stop", "aws", "i-12345")
    assert (await admin.send("DELETE", "/cloud/instances/web-server"))[0] == 200
    assert (await admin.get("/cloud/instances/web-server"))["state"] == "deleting"


async def test_a_rejected_machine_request_leaves_no_machine(world: Any, admin: Any) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    words = "AWS: VcpuLimitExceeded: You have requested more vCPU capacity than your current limit"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_lead, world, MachinePhase.FAILED, words)
        status, error = await admin.send("POST", "/cloud/instances", MACHINE)
    assert (status, error["message"]) == (409, words)
    assert not world.fsm.state.cloud_machines
    assert not world.fsm.state.join_tokens


@pytest.mark.parametrize(
    ("change", "status", "expected"),
    [
        ({"provider": "gcp"}, 404, "there is no cloud provider 'gcp'; there are: aws"),
        ({"region": "eu-west-1"}, 400, "region: expected 'us-west-2'"),
        ({"name": "Web_1"}, 400, "name"),
        ({"disk_size_gb": 0}, 400, "disk_size_gb"),
    ],
)
async def test_invalid_machines_are_refused(
    world: Any, admin: Any, change: dict[str, Any], status: int, expected: str
) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    got, error = await admin.send("POST", "/cloud/instances", {**MACHINE, **change})
    assert got == status
    assert expected in error["message"]
    assert not world.fsm.state.cloud_machines


async def test_a_dry_run_creates_nothing(world: Any, admin: Any) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    assert (await admin.send("POST", "/cloud/instances", {**MACHINE, "dry_run": True}))[0] == 200
    world.cloud.refuses = CloudRefusal("AWS: InvalidParameterValue")
    assert (await admin.send("POST", "/cloud/instances", {**MACHINE, "dry_run": True}))[0] == 400
    assert not world.fsm.state.cloud_machines


async def test_an_unresponsive_provider_is_reported(world: Any, admin: Any) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    world.cloud.refuses = CloudAway("AWS: timeout")
    listed = await admin.get("/cloud/instances")
    assert (listed["total"], listed["problems"]) == (0, [{"provider": "aws", "message": "AWS: timeout"}])
    assert (await admin.send("GET", "/cloud/instances?provider=aws"))[0] == 503


POOL = {"name": "workers", "max": 3, "provider": "aws", "instance_type": "t3.micro"}


async def test_a_node_pool_is_created_changed_and_deleted(world: Any, admin: Any) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    status, made = await admin.send("POST", "/cloud/pools", {**POOL, "min": 1, "monthly_cost_limit": 10})
    assert (status, made["message"]) == (201, "Node pool created successfully")
    found = await admin.get("/cloud/pools/workers")
    assert (found["machines"], found["monthly_cost"], found["remove_after"]) == (0, None, "10m")
    assert (await admin.send("PUT", "/cloud/pools/workers", {**found, "max": 5}))[0] == 200
    assert [pool["max"] for pool in (await admin.get("/cloud/pools"))["pools"]] == [5]
    status, error = await admin.send("DELETE", "/cloud/providers/aws")
    assert (status, error["message"]) == (409, "cloud provider 'aws' has node pools, delete them first: workers")
    assert (await admin.send("DELETE", "/cloud/pools/workers"))[0] == 200
    assert (await admin.get("/cloud/pools"))["total"] == 0


async def test_machine_types_are_sorted_by_price_and_size(world: Any, admin: Any) -> None:
    """Providers have no order of their own, so pages would lack some types."""
    await admin.send("POST", "/cloud/providers", AWS)
    for name, cores, price in (("x2", 2, None), ("m5", 2, 0.1), ("x1", 1, None)):
        world.cloud.other_types.append(InstanceType(name=name, cpu_cores=cores, memory_bytes=1, hourly_price=price))
    pages = [await admin.get(f"/cloud/providers/aws/types?limit=2&offset={offset}") for offset in (0, 2)]
    assert [kind["name"] for page in pages for kind in page["types"]] == ["t3.micro", "m5", "x1", "x2"]


async def test_a_missing_price_is_explained(world: Any, admin: Any) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    world.cloud.price_problem = "AWS: AccessDeniedException: not authorized to perform: pricing:GetProducts"
    listed = await admin.get("/cloud/providers/aws/types")
    assert (listed["total"], listed["types"][0]["hourly_price"]) == (1, None)
    assert listed["problems"] == [{"provider": "aws", "message": world.cloud.price_problem}]
    status, error = await admin.send("POST", "/cloud/pools", {**POOL, "monthly_cost_limit": 10})
    assert (status, "provider 'aws' does not tell it: AWS: AccessDeniedException" in error["message"]) == (400, True)
    own = {**POOL, "monthly_cost_limit": 10, "hourly_price": 0.01}
    assert (await admin.send("POST", "/cloud/pools", own))[0] == 201


@pytest.mark.parametrize(
    ("change", "status", "expected"),
    [
        ({"provider": "gcp"}, 404, "there is no cloud provider 'gcp'; there are: aws"),
        ({"instance_type": "t3.tiny"}, 400, "has no type 't3.tiny' in its region; similar ones are: t3.micro"),
        ({"min": 4}, 400, "max: expected at least min (4), got 3"),
        ({"monthly_cost_limit": 5}, 400, "expected at least 7.30 USD, which one machine costs a month, got 5"),
        ({"min": 2, "monthly_cost_limit": 10}, 400, "expected at least 14.60 USD, which 2 machines (min) cost"),
        ({"monthly_cost_limit": 10, "hourly_price": 1}, 400, "expected at least 730.00 USD"),
        ({"remove_after": "soon"}, 400, "remove_after"),
    ],
)
async def test_invalid_node_pools_are_refused(
    world: Any, admin: Any, change: dict[str, Any], status: int, expected: str
) -> None:
    await admin.send("POST", "/cloud/providers", AWS)
    got, error = await admin.send("POST", "/cloud/pools", {**POOL, **change})
    assert got == status
    assert expected in error["message"]
    assert not world.fsm.state.node_pools


async def test_a_machine_that_fails_at_the_provider_is_an_error(world: Any, admin: Any) -> None:
    async def lead() -> None:
        while not world.fsm.state.cloud_machines:
            await world.fsm.watch.wait_past_index(world.fsm.watch.index)
        await world.propose(commands.DeleteCloudMachine(name="web-server", reason="start_server failed", failed=True))

    await admin.send("POST", "/cloud/providers", AWS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lead)
        status, error = await admin.send("POST", "/cloud/instances", MACHINE)
    assert status == 409
    assert error["message"] == "start_server failed. The provider has kept the machine, which is being deleted"
