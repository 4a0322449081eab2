"""Tests the floating address routes: validation at creation, and a status based on the nodes' responses."""

from typing import Any

import pytest
import trio
from msgspec.structs import replace

from api.deps import MemberView
from api.interfaces.cloud_types import CloudAway, CloudRefusal
from consensus import commands
from consensus.model.cloud_provider import CloudProvider
from runtime.addresses.rpcs import AddressStatus, ProbeRequest, ProbeResult
from tests.api.conftest import Client, World

ADDRESS = "10.0.0.50"
NODES = ("node-1", "node-2", "node-3")
HELD, READY = AddressStatus(held=True, interface="eth0"), AddressStatus(interface="eth0")
BROKEN = AddressStatus(interface="eth0", problem="HAProxy does not run")
NO_SUBNET = ProbeResult(problem="the machine has no interface with a subnet that contains it")


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found()
    for node_id in NODES[1:]:
        await made.add_node(node_id)
    return made


async def create_address(client: Any, **body: Any) -> tuple[int, Any]:
    return await client.send("POST", "/addresses", {"address": ADDRESS, **body})


async def test_an_address_is_created_shown_and_deleted(world: Any, admin: Any) -> None:
    status, answer = await create_address(admin, interface="eth0", labels={"use": "web"})
    assert (status, answer["warnings"]) == (201, [])
    assert sorted(world.addresses.probes) == [(each, ProbeRequest(ADDRESS, "eth0")) for each in NODES]
    (item,) = (await admin.get("/addresses?status=held"))["addresses"]
    assert item == await admin.get(f"/addresses/{ADDRESS}")
    assert (item["holders"], item["message"], item["labels"]) == (["node-1"], "", {"use": "web"})
    assert [each["state"] for each in item["candidates"]] == ["holding", "standby", "standby"]
    query = "{ floating_addresses { address holders candidates { state } } }"
    _, found, _ = await admin.request("POST", "/graphql", {"query": query})
    assert found["data"]["floating_addresses"][0]["holders"] == ["node-1"]
    assert (await create_address(admin))[0] == 409
    assert [(await admin.send("DELETE", f"/addresses/{ADDRESS}"))[0] for _ in range(2)] == [200, 404]


async def test_any_spelling_of_an_ipv6_address_names_the_same_row(admin: Any) -> None:
    assert (await create_address(admin, address="2001:DB8:0::0050"))[1]["address"] == "2001:db8::50"
    assert (await admin.get("/addresses/2001:db8:0:0::50"))["address"] == "2001:db8::50"
    assert (await admin.send("DELETE", "/addresses/2001%3ADB8%3A%3A50"))[0] == 200
    assert (await admin.send("GET", "/addresses/nonsense"))[0] == 404


async def test_a_repeated_request_gets_the_first_response(admin: Any) -> None:
    for _ in range(2):
        assert (await admin.request("POST", "/addresses", {"address": ADDRESS}, **{"Idempotency-Key": "k"}))[0] == 201


@pytest.mark.parametrize("user", ["olga", "vera"])
async def test_only_admins_change_addresses(world: Any, admin: Any, user: str) -> None:
    other = Client(world, await world.login(user))
    assert ((await create_address(other))[0], world.addresses.probes) == (403, [])
    await create_address(admin)
    assert (await other.get("/addresses"))["total"] == 1
    assert (await other.send("DELETE", f"/addresses/{ADDRESS}"))[0] == 403


async def test_conflicts_with_the_state_are_refused_before_any_node_is_called(world: Any, admin: Any) -> None:
    cases = [
        *(({"address": text}, 400, "address: expected an IP address") for text in ("", "web", "10.0.0.50/24")),
        ({"address": "127.0.0.2"}, 400, "loopback"),
        ({"address": "224.0.0.18"}, 400, "multicast"),
        ({"address": "fe80::1"}, 400, "link-local"),
        ({"address": "10.244.0.9"}, 400, "the overlay's"),
        ({"address": "10.245.0.9"}, 400, "the overlay's"),
        ({"address": "10.0.0.2"}, 409, "belongs to node node-2"),
        ({"interface": "eth0 }"}, 400, "interface: expected"),
        ({"provider": "none"}, 400, "provider: there is no"),
        ({"node_selector": {"edge": "yes"}}, 400, "node_selector: expected labels that a node has"),
        ({"router_id": 7}, 400, "router_id"),
    ]
    for body, expected, text in cases:
        status, error = await create_address(admin, **body)
        assert (status, text in error["message"]) == (expected, True), (body, error)
    assert not world.addresses.probes
    assert not world.fsm.state.addresses


async def test_older_nodes_are_not_asked() -> None:
    world = World()
    await world.found(feature_level=3)
    status, error = await create_address(Client(world, await world.login()))
    assert (status, "level" in error["message"], world.addresses.probes) == (409, True, [])


@pytest.mark.parametrize(
    ("results", "silent", "expected", "text"),
    [
        ({"node-3": ProbeResult(interface="eth0", used_by="02:00:00:00:00:07")}, (), 409, "02:00:00:00:00:07"),
        ({"node-2": ProbeResult(interface="eth1", is_own=True)}, (), 409, f"node node-2 has {ADDRESS} on eth1"),
        (dict.fromkeys(NODES, NO_SUBNET), (), 400, f"node-1, node-2, node-3: {NO_SUBNET.problem}"),
        (dict.fromkeys(NODES, NO_SUBNET), ["node-3"], 503, "cannot find out whether"),
        ({}, NODES, 503, "cannot find out whether"),
    ],
)
async def test_an_address_is_refused_if_its_probes_fail(
    world: Any, admin: Any, results: Any, silent: Any, expected: int, text: str
) -> None:
    world.addresses.results, world.addresses.silent = results, set(silent)
    status, error = await create_address(admin)
    assert (status, text in error["message"]) == (expected, True), error
    assert not world.fsm.state.addresses


async def test_nodes_that_cannot_hold_the_address_are_reported(world: Any, admin: Any) -> None:
    world.addresses.results, world.addresses.silent = {"node-2": NO_SUBNET}, {"node-3"}
    status, answer = await create_address(admin)
    unable, alone = answer["warnings"]
    assert (status, f"node-2: {NO_SUBNET.problem}; node-3: " in unable, "only node-1" in alone) == (201, True, True)


async def test_only_nodes_with_matching_labels_are_candidates(world: Any, admin: Any) -> None:
    await admin.send("PUT", "/nodes/node-2/labels", {"labels": {"edge": "yes"}})
    assert (await create_address(admin, node_selector={"edge": "yes"}))[0] == 201
    assert [node_id for node_id, _ in world.addresses.probes] == ["node-2"]
    item = await admin.get(f"/addresses/{ADDRESS}")
    assert (item["holders"], item["message"]) == (["node-2"], "no other node is ready to take it over")
    await admin.send("PUT", "/nodes/node-2/labels", {"labels": {}})
    item = await admin.get(f"/addresses/{ADDRESS}")
    assert (item["status"], item["message"]) == ("unheld", "no node matches its node selector")


@pytest.mark.parametrize("found", [ProbeResult(is_own=True), ProbeResult(used_by="02:00:00:00:00:07")])
@pytest.mark.parametrize(("is_released", "expected"), [(True, 201), (False, 409)])
async def test_a_creation_waits_for_the_holder_of_a_deleted_address(
    world: Any, admin: Any, autojump_clock: Any, found: ProbeResult, is_released: bool, expected: int
) -> None:
    """`rm` returns before the holder has removed the address, so the probe of the next `create` finds it there."""
    world.addresses.results["node-1"] = found
    world.addresses.statuses["node-1"] = {ADDRESS: HELD}

    async def release() -> None:
        await trio.sleep(2)
        world.addresses.results.clear()
        world.addresses.statuses.clear()

    async with trio.open_nursery() as nursery:
        if is_released:
            nursery.start_soon(release)
        assert (await create_address(admin))[0] == expected


@pytest.mark.parametrize(
    ("answers", "status", "states", "text"),
    [
        ((READY, HELD, None), "held", "standby holding unknown", ""),
        ((HELD, BROKEN, None), "held", "holding unfit unknown", "no other node is ready"),
        ((HELD, HELD, READY), "contested", "holding holding standby", "node-1, node-2 cannot reach each other"),
        ((READY, READY, None), "unknown", "standby standby unknown", "no response from node-3"),
        ((READY, READY, READY), "unheld", "standby standby standby", "no node has taken it yet"),
        ((BROKEN, BROKEN, BROKEN), "unheld", "unfit unfit unfit", "node-1: HAProxy does not run"),
    ],
)
async def test_the_status_reflects_the_responses_of_the_nodes(
    world: Any, admin: Any, answers: Any, status: str, states: str, text: str
) -> None:
    await create_address(admin)
    world.addresses.statuses = {node: {ADDRESS: answer} for node, answer in zip(NODES, answers, strict=True)}
    world.addresses.silent = {node for node, answer in zip(NODES, answers, strict=True) if answer is None}
    world.cluster.leader_id = None
    item = await admin.get(f"/addresses/{ADDRESS}")
    assert (item["status"], [each["state"] for each in item["candidates"]]) == (status, states.split())
    assert text in item["message"] if text else not item["message"]


async def test_drained_and_suspect_nodes_are_not_standbys(world: Any, admin: Any) -> None:
    await create_address(admin)
    await world.propose(commands.SetMaintenance(node_id="node-2", enable=True, drain=True))
    doubted = MemberView(state="suspect", vitals=None, rtt_s=None, last_seen_s=0.0)
    world.cluster.members = lambda: {"node-3": doubted}
    item = await admin.get(f"/addresses/{ADDRESS}")
    assert [each["state"] for each in item["candidates"]] == ["holding", "drained", "unknown"]


async def test_a_suspended_address_is_probed_again(world: Any, admin: Any) -> None:
    await create_address(admin)
    state = world.fsm.state
    suspended = replace(state.addresses[ADDRESS], suspended=True)
    world.fsm.state = replace(state, addresses=state.addresses.set(ADDRESS, suspended))
    assert (await admin.get(f"/addresses/{ADDRESS}"))["status"] == "suspended"
    world.addresses.results["node-1"] = ProbeResult(interface="eth0", used_by="02:00:00:00:00:07")
    assert (await create_address(admin))[0] == 409
    world.addresses.results.clear()
    assert (await create_address(admin))[0] == 201
    assert (await admin.get(f"/addresses/{ADDRESS}"))["status"] == "held"


async def test_cloud_addresses_are_validated_by_their_provider(world: Any, admin: Any) -> None:
    await world.propose(commands.CreateCloudProvider(CloudProvider(name="aws", provider_type="aws", region="r")))
    body, path = {"address": "203.0.113.9", "provider": "aws"}, "/addresses/203.0.113.9"
    for error, expected in ((CloudRefusal("the account has no such address"), 400), (CloudAway("timeout"), 503)):
        world.cloud.refuses = error
        assert (await create_address(admin, **body))[0] == expected
    world.cloud.refuses = None
    assert ((await create_address(admin, **body))[0], world.addresses.probes) == (201, [])

    async def show(assigned_to: str | None, wanted_at: str | None) -> tuple[str, list[str], str]:
        await world.propose(
            commands.AssignAddress(address=body["address"], assigned_to=assigned_to, wanted_at=wanted_at)
        )
        item = await admin.get(path)
        return item["status"], item["holders"], item["message"]

    assert await show(None, "node-2") == ("unheld", [], "moving to node-2 at provider aws")
    assert await show("node-2", "node-2") == ("held", ["node-2"], "")
    world.addresses.silent = {"node-2"}
    assert await show("node-2", "node-3") == ("unknown", [], "moving to node-3 at provider aws")
