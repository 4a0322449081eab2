"""Tests the CLI commands for floating addresses."""

import json
from typing import Any

import pytest

from runtime.addresses.rpcs import AddressStatus, ProbeResult
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


async def test_an_address_is_created_listed_and_removed(world: Any, hivemind: Hivemind) -> None:
    await world.add_node("node-2")
    flags = ("--node-label", "zone=zone1", "--interface", "eth0", "--label", "use=web")
    created = await hivemind("address", "create", "2001:DB8::50", *flags)
    assert (created.exit_code, "held by node-1" in created.stdout, created.stderr) == (0, True, "")
    listed = await hivemind("address", "ls", "--no-headers")
    assert listed.stdout.split() == ["2001:db8::50", "held", "node-1", "node-2", "zone=zone1", "-", "-"]
    shown = json.loads((await hivemind("address", "inspect", "2001:db8::50", "-o", "json")).stdout)
    assert (shown["interface"], shown["labels"]) == ("eth0", {"use": "web"})
    assert (await hivemind("addresses", "-q")).stdout == "2001:db8::50\n"
    assert [(await hivemind("address", "rm", "2001:db8::50")).exit_code for _ in range(2)] == [0, 6]


async def test_a_used_address_is_a_conflict(world: Any, hivemind: Hivemind) -> None:
    world.addresses.results["node-1"] = ProbeResult(interface="eth0", used_by="02:00:00:00:00:07")
    refused = await hivemind("address", "create", "10.0.0.50")
    assert (refused.exit_code, "02:00:00:00:00:07" in refused.stderr) == (7, True)


@pytest.mark.slow
async def test_creating_an_unassigned_address_fails_unless_detached(world: Any, hivemind: Hivemind) -> None:
    world.addresses.statuses["node-1"] = {"10.0.0.50": AddressStatus(problem="eth0 is down")}
    failed = await hivemind("address", "create", "10.0.0.50", "--timeout", "0.5")
    assert (failed.exit_code, "10.0.0.50 was created, but is" in failed.stderr) == (1, True)
    detached = await hivemind("address", "create", "10.0.0.51", "--detach")
    assert (detached.exit_code, "warning: only node-1 can hold" in detached.stderr) == (0, True)
