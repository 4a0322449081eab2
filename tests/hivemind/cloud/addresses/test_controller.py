"""Tests that the leader keeps a cloud address assigned to a healthy node. Uses real drivers and fake accounts."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import httpx2
import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from api.interfaces.cloud_types import CloudRefusal
from consensus import commands as c
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.cloud_provider import CloudProvider
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import NodeStatus
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.replica.proposer import CommittedCommand
from hivemind.cloud.addresses.controller import MAX_PAUSE_S, MAX_RETRY_PAUSE_S, FloatingAddressController
from hivemind.cloud.addresses.node_matching import NodeNetworkReport
from hivemind.cloud.addresses.plan import RESTART_GRACE_S
from hivemind.cloud.error_translation import ErrorTranslatingAddressDriver
from runtime.container_access import NodeUnreachable
from tests.consensus.making import Feed, facts
from tests.hivemind.cloud.addresses.accounts import (
    ADDRESS,
    FOREIGN_MACHINE,
    IPV6,
    SECOND,
    Account,
    AwsAccount,
    DigitalOceanAccount,
    HetznerAccount,
    add_provider,
)
from tests.sim.orchestrator_world import Leadership

MOVED_S = 10.0


def for_providers(*accounts: type[Account]) -> Any:
    return pytest.mark.parametrize("world", accounts, indirect=True)


class AddressCluster:
    """The nodes n1 to n3 on the machines 1 to 3. `silent`: nodes that do not answer; `problems`: what others report."""

    def __init__(self, account: Account, api: Any) -> None:
        self.account = account
        self.feed = Feed()
        self.feed.add_nodes(3)
        provider = add_provider(self.feed, "cloud", account.provider_type)
        self.silent: set[str] = set()
        self.problems: dict[str, str] = {}
        self._driver = ErrorTranslatingAddressDriver("cloud", account.driver(provider, api))

    async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        await trio.sleep(0.01)
        return CommittedCommand(self.feed.fsm.index, self.feed(command, time_s=trio.current_time()))

    def make_controller(self) -> FloatingAddressController:
        async def driver(provider: CloudProvider) -> ErrorTranslatingAddressDriver:
            return self._driver

        async def ask(node_id: str, address: str) -> NodeNetworkReport:
            await trio.sleep(0.01)
            if node_id in self.silent:
                raise NodeUnreachable(node_id)
            return NodeNetworkReport(
                **self.account.describe_node(int(node_id[1])), problem=self.problems.get(node_id, "")
            )

        return FloatingAddressController(self.feed.fsm, self, Leadership(), driver, ask=ask, now_s=trio.current_time)

    @asynccontextmanager
    async def lead(self) -> AsyncIterator[None]:
        """Run a new leader, which has had the time for one move when the block begins."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.make_controller().run)
            await trio.sleep(MOVED_S)
            yield
            nursery.cancel_scope.cancel()

    def create(self, address: str = ADDRESS, **more: Any) -> None:
        self.feed.accepted(c.CreateAddress(FloatingAddress(address=address, provider="cloud", **more)))

    async def check(self, address: str = ADDRESS, **more: Any) -> None:
        await self.make_controller().check_address_usable(FloatingAddress(address=address, provider="cloud", **more))

    def set_status(self, node_id: str, status: NodeStatus) -> None:
        node = self.feed.state.nodes[node_id]
        self.feed(c.SetNodeStatus(node_id, node.status, status, node.boot_id), time_s=trio.current_time())
        assert self.feed.state.nodes[node_id].status is status

    def locate(self, address: str = ADDRESS) -> int | None:
        """Return the machine that has the address, after checking that the state agrees and no move is open."""
        number, row = self.account.holders[address], self.feed.state.addresses[address]
        assert (row.assigned_to, row.wanted_at) == (None if number in (None, FOREIGN_MACHINE) else f"n{number}", None)
        return number

    @property
    def alert(self) -> Alert | None:
        return self.feed.state.alerts.get(AlertKind.ADDRESS_STUCK.get_lifecycle_id(ADDRESS))


@pytest.fixture(params=[HetznerAccount, DigitalOceanAccount, AwsAccount])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[AddressCluster]:
    account = request.param()
    async with account.api(account.fault) as api:
        yield AddressCluster(account, api)


async def test_an_address_leaves_a_lost_node_and_does_not_return(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    await world.check()
    world.create()
    async with world.lead():
        assert world.locate() == 1
        await trio.sleep(1000)
        world.set_status("n1", NodeStatus.LOST)
        await trio.sleep(MOVED_S)
        assert world.locate() == 2
        world.set_status("n1", NodeStatus.READY)
        await trio.sleep(1000)
    assert world.account.orders == [(ADDRESS, 1), (ADDRESS, 2)]
    assert world.alert is None


@for_providers(HetznerAccount, DigitalOceanAccount)
async def test_an_ipv6_address_moves_alongside_an_ipv4_one(world: AddressCluster, autojump_clock: MockClock) -> None:
    world.create()
    world.create(IPV6)
    async with world.lead():
        assert (world.locate(), world.locate(IPV6)) == (1, 1)
        world.set_status("n1", NodeStatus.LOST)
        await trio.sleep(MOVED_S)
        assert (world.locate(), world.locate(IPV6)) == (2, 2)


async def test_an_address_at_a_node_is_adopted_and_never_released(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.account.holders[ADDRESS] = 3
    await world.check()
    world.create()
    async with world.lead():
        assert world.locate() == 3
        world.feed.accepted(c.DeleteAddress(ADDRESS))
        world.account.asked.clear()
        world.set_status("n3", NodeStatus.LOST)
        await trio.sleep(1000)
    assert (world.account.orders, world.account.asked) == ([], [])


async def test_a_drain_waits_for_the_move_and_the_last_node_keeps_the_address(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    def list_remaining(node_id: str) -> list[str]:
        progress = measure_drain_progress(world.feed.state, world.feed.state.nodes[node_id])
        assert progress is not None
        return [each.address for each in progress.remaining]

    world.create()
    async with world.lead():
        for number in (1, 2):
            world.feed.accepted(c.SetMaintenance(f"n{number}", enable=True, drain=True))
            assert list_remaining(f"n{number}") == [ADDRESS]
            await trio.sleep(MOVED_S)
            assert (world.locate(), list_remaining(f"n{number}")) == (number + 1, [])
        world.feed.accepted(c.SetMaintenance("n3", enable=True, drain=True))
        await trio.sleep(100)
        assert (world.locate(), list_remaining("n3"), world.alert) == (3, [], None)
        world.set_status("n3", NodeStatus.LOST)
        await trio.sleep(MOVED_S)
        assert world.locate() == 1, "a drained node is better than none"


async def test_only_a_long_restart_moves_the_address(world: AddressCluster, autojump_clock: MockClock) -> None:
    world.create()
    async with world.lead():
        await trio.sleep(1000)
        world.set_status("n1", NodeStatus.RESTARTING)
        await trio.sleep(RESTART_GRACE_S - 1)
        assert len(world.account.orders) == 1
        await trio.sleep(MOVED_S)
        assert world.locate() == 2


async def test_a_holder_unresponsive_to_a_new_leader_keeps_the_address_until_marked_lost(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    behind_vpn = replace(facts(1), address="100.64.0.1")
    world.feed.accepted(c.StartNode("n1", boot_id="again", facts=behind_vpn))
    world.create()
    async with world.lead():
        world.silent.add("n1")
    async with world.lead():
        assert (world.locate(), world.alert) == (1, None)
        world.set_status("n1", NodeStatus.LOST)
        await trio.sleep(MOVED_S)
        assert world.locate() == 2


async def test_an_assignment_that_reaches_a_lost_node_is_undone(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    """The leader that gave the order is gone, and so is the state's record of it."""
    world.account.holders[ADDRESS] = 2
    world.create()
    async with world.lead():
        world.set_status("n1", NodeStatus.LOST)
    world.account.holders[ADDRESS] = 1
    async with world.lead():
        assert (world.locate(), world.alert) == (2, None)


async def test_the_address_leaves_a_running_machine_whose_node_was_removed(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.create()
    async with world.lead():
        world.feed.accepted(c.RemoveNode("n1", force=True))
        await trio.sleep(MOVED_S)
        assert world.locate() == 2


@pytest.mark.parametrize("deposed_after_s", [0.015, 0.5, 2.9])
async def test_a_new_leader_finishes_the_previous_leaders_move(
    world: AddressCluster, autojump_clock: MockClock, deposed_after_s: float
) -> None:
    world.account.holders[ADDRESS] = 3
    world.create()
    async with world.lead():
        world.silent.add("n1")
        world.set_status("n3", NodeStatus.LOST)
        await trio.sleep(deposed_after_s)
    was_ordered = bool(world.account.orders)
    world.silent.clear()
    async with world.lead():
        await trio.sleep(MAX_RETRY_PAUSE_S)
        assert world.locate() == (2 if was_ordered else 1)
    assert len({number for _, number in world.account.orders}) == 1
    assert world.alert is None


async def test_a_machine_that_the_provider_cannot_route_to_is_skipped(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.account.machines[1].is_broken = True
    world.create()
    async with world.lead():
        await trio.sleep(60)
        assert (world.locate(), world.alert) == (2, None)


async def test_a_node_that_cannot_add_the_address_loses_it(world: AddressCluster, autojump_clock: MockClock) -> None:
    world.account.holders[ADDRESS] = 1
    world.problems = dict.fromkeys(("n1", "n2", "n3"), "cannot add it")
    world.create()
    async with world.lead():
        assert world.alert is not None
        assert (world.alert.severity, world.alert.message.count("cannot add it")) == (Severity.CRITICAL, 3)
        del world.problems["n3"]
        await trio.sleep(MAX_RETRY_PAUSE_S + MOVED_S)
        assert world.locate() == 3


async def test_rejected_credentials_raise_an_alert_until_they_work_again(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.create()
    async with world.lead():
        world.account.outage = httpx2.Response(401, text="bad token")
        await trio.sleep(MAX_PAUSE_S)
        assert world.alert is not None
        assert (world.alert.severity, "bad token" in world.alert.message) == (Severity.WARNING, True)
        world.set_status("n1", NodeStatus.LOST)
        await trio.sleep(1000)
        assert (world.alert.severity, world.locate()) == (Severity.CRITICAL, 1)
        world.account.outage = None
        await trio.sleep(MAX_RETRY_PAUSE_S + MOVED_S)
        assert (world.locate(), world.alert) == (2, None)


async def test_the_alert_resolves_when_its_address_is_deleted(world: AddressCluster, autojump_clock: MockClock) -> None:
    world.account.outage = httpx2.Response(401)
    world.create()
    async with world.lead():
        assert world.alert is not None
        world.feed.accepted(c.DeleteAddress(ADDRESS))
        await trio.sleep(1)
        assert world.alert is None


async def test_the_provider_is_polled_rarely_and_its_retry_after_is_respected(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.create()
    async with world.lead():
        await trio.sleep(3600)
        assert len(world.account.asked) < 100
        world.account.asked.clear()
        world.account.next.append(httpx2.Response(429, headers={"Retry-After": "100"}))
        world.set_status("n1", NodeStatus.LOST)
        await trio.sleep(50)
        world.set_status("n2", NodeStatus.LOST)
        await trio.sleep(49)
        assert len(world.account.asked) == 1
        await trio.sleep(MOVED_S)
        assert world.locate() == 3


async def test_a_manually_reassigned_address_stays_while_its_machine_runs(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.create()
    async with world.lead():
        world.account.holders[ADDRESS] = FOREIGN_MACHINE
        await trio.sleep(1000)
        assert world.alert is not None
        assert (world.locate(), "assigned to m9" in world.alert.message) == (FOREIGN_MACHINE, True)
        world.account.machines[FOREIGN_MACHINE].is_running = False
        await trio.sleep(MAX_RETRY_PAUSE_S + MOVED_S)
        assert (world.locate(), world.alert) == (1, None)


async def test_only_nodes_with_the_labels_get_the_address(world: AddressCluster, autojump_clock: MockClock) -> None:
    world.feed.accepted(c.LabelNode("n3", {"edge": "yes"}))
    world.create(node_selector={"edge": "yes"})
    async with world.lead():
        assert world.locate() == 3
        world.feed.accepted(c.LabelNode("n2", {"edge": "yes"}), c.LabelNode("n3", {}))
        await trio.sleep(MOVED_S)
        assert world.locate() == 2


@for_providers(DigitalOceanAccount, AwsAccount)
async def test_two_addresses_never_choose_a_machine_that_allows_only_one(
    world: AddressCluster, autojump_clock: MockClock
) -> None:
    world.create()
    world.create(SECOND)
    async with world.lead():
        assert {world.locate(), world.locate(SECOND)} == {1, 2}
    assert len(world.account.orders) == 2


@for_providers(HetznerAccount, DigitalOceanAccount)
async def test_an_address_without_a_second_node_is_a_warning(world: AddressCluster, autojump_clock: MockClock) -> None:
    world.account.machines[1].is_far = world.account.machines[3].is_far = True
    world.create()
    async with world.lead():
        assert world.alert is not None
        assert (world.locate(), world.alert.severity) == (2, Severity.WARNING)
        assert "no other node could take it from n2: n1: its " in world.alert.message


async def test_addresses_that_cannot_be_adopted_are_rejected(world: AddressCluster) -> None:
    with pytest.raises(CloudRefusal, match=r"^address: .* has no \w+ IP 203.0.113.99"):
        await world.check("203.0.113.99")
    with pytest.raises(CloudRefusal, match="no node has the labels"):
        await world.check(node_selector={"edge": "yes"})
    world.account.holders[ADDRESS] = FOREIGN_MACHINE
    world.account.machines[FOREIGN_MACHINE].is_running = False
    with pytest.raises(CloudRefusal, match=r"^address: .* is assigned to m9 "):
        await world.check()
    assert not world.account.orders


async def test_a_node_elsewhere_with_the_private_address_of_a_machine_is_not_mistaken_for_it(
    world: AddressCluster,
) -> None:
    at_home = {"addresses": ("10.0.0.2",), "macs": ("02:42:00:00:00:01",)}
    world.account.describe_node = lambda number: at_home
    with pytest.raises(CloudRefusal, match="n1: provider cloud lists no machine with its public or hardware address"):
        await world.check()


@for_providers(DigitalOceanAccount, AwsAccount)
async def test_a_node_must_listen_where_the_provider_delivers(world: AddressCluster) -> None:
    describe = world.account.describe_node
    world.account.describe_node = lambda number: {**describe(number), "bound_to": "10.9.9.9"}
    with pytest.raises(CloudRefusal, match=r"n1: it listens only at 10.9.9.9, but packets arrive at (its anchor|10.0)"):
        await world.check()


@for_providers(AwsAccount)
async def test_no_instance_loses_an_address_that_it_needs(world: AddressCluster) -> None:
    advertised = replace(facts(1), address=world.account.machines[1].public)
    world.feed.accepted(c.StartNode("n1", boot_id="again", facts=advertised))
    world.account.holders[SECOND] = 2
    world.silent.add("n3")
    with pytest.raises(CloudRefusal, match=rf"n1: it advertises 198.51.100.1.*n2: .* the Elastic IP {SECOND}"):
        await world.check()
    with pytest.raises(CloudRefusal, match="no Elastic IPs for IPv6"):
        await world.check(IPV6)


@for_providers(HetznerAccount)
async def test_hetzner_specific_requirements_are_checked(world: AddressCluster) -> None:
    world.create(IPV6)
    with pytest.raises(CloudRefusal, match=f"outside of 2001:db8:f::/64, which moves as a whole with {IPV6}"):
        await world.check("2001:db8:f::2")
    for machine in world.account.machines.values():
        machine.public = ""
    world.account.describe_node = lambda number: {"macs": (world.account.machines[number].mac,)}
    with pytest.raises(CloudRefusal, match="n1: its server has no primary IPv4 address"):
        await world.check()
    world.account.is_blocked = True
    with pytest.raises(CloudRefusal, match="has blocked"):
        await world.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 40))])
async def test_after_any_faults_the_addresses_settle_at_eligible_nodes(
    world: AddressCluster, autojump_clock: MockClock, seed: int
) -> None:
    rng = random.Random(seed)
    world.create()
    world.create(SECOND)
    for _ in range(4):
        async with world.lead():
            for _ in range(5):
                node = world.feed.state.nodes[f"n{rng.randint(1, 3)}"]
                match rng.randrange(3):
                    case 0:
                        world.set_status(node.id, NodeStatus.LOST if node.tasks_count_as_alive else NodeStatus.READY)
                    case 1:
                        world.feed(c.SetMaintenance(node.id, enable=not node.maintenance, drain=not node.maintenance))
                    case 2:
                        world.account.next.append(rng.choice([httpx2.Response(503), httpx2.ReadTimeout("lost")]))
                await trio.sleep(rng.expovariate(0.5))
    for node in list(world.feed.state.nodes.values()):
        if node.tasks_count_as_alive != (node.id != "n1"):
            world.set_status(node.id, NodeStatus.LOST if node.tasks_count_as_alive else NodeStatus.READY)
    async with world.lead():
        await trio.sleep(MAX_PAUSE_S)
        assert {world.locate(), world.locate(SECOND)} <= {2, 3}
    assert all(alert.severity is Severity.WARNING for alert in world.feed.state.alerts.values() if alert.kind)
