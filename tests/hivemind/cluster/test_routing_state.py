"""Tests the routing state of a node, with and without a leader."""

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import NodeStatus
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cluster.connection_reset import ConnectionResetter
from hivemind.cluster.gossip_meta import DaemonIntent, GossipMeta, pack
from hivemind.cluster.lost_machine_probe import LostMachineProber
from hivemind.cluster.routing_state import POLL_S, RoutingStateView, apply_local_observations
from hivemind.cluster.silent_nodes import SETTLE_S, SilentNodes
from membership import Member, MemberState
from tests.consensus.making import Feed, facts, spec

RUNNING = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY)


def run_replicas(feed: Feed, app: str, **addresses: str) -> dict[str, str]:
    """Runs a replica of `app` on each node at its address. Returns the ids by node."""
    feed.accepted(c.DeployApp(spec(app, replicas=len(addresses))))
    ids = dict(zip(addresses, (task.id for task in feed.state.list_app_tasks(app)), strict=True))
    feed.accepted(c.PlaceTasks([c.Placement(task_id, node) for node, task_id in ids.items()]))
    for node, task_id in ids.items():
        report = c.TaskReport(task_id, replace(RUNNING, ip_address=addresses[node]))
        feed.accepted(c.ReportTasks(node_id=node, reports=[report]))
    return ids


def two_nodes() -> tuple[Feed, dict[str, c.TaskReport]]:
    """Also returns the report of node a, whose replica of web has a new address."""
    feed = Feed()
    for number, node in enumerate("ab", 1):
        feed.accepted(c.AddNode(node_id=node, facts=facts(number)))
        feed.accepted(c.StartNode(node_id=node, boot_id="1", facts=facts(number)))
    own = run_replicas(feed, "web", a="10.0.1.2", b="10.0.2.2")["a"]
    run_replicas(feed, "db", b="10.0.2.3")
    return feed, {own: c.TaskReport(own, replace(RUNNING, ip_address="10.0.1.9", restart_count=1))}


def list_serving_addresses(state: State) -> set[str | None]:
    return {task.status.ip_address for task in state.tasks.values() if state.takes_traffic(task)}


def test_replicas_on_unresponsive_nodes_get_traffic_only_if_there_are_no_others() -> None:
    feed, reports = two_nodes()
    assert list_serving_addresses(apply_local_observations(feed.state, "a", reports, {"a"})) == {"10.0.1.9", "10.0.2.3"}
    assert list_serving_addresses(apply_local_observations(feed.state, "a", reports, {"a", "b"})) == {
        "10.0.1.9",
        "10.0.2.2",
        "10.0.2.3",
    }


class Gossip:
    """What node a knows about node b."""

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self._changed = trio.Event()

    async def changed(self) -> None:
        await self._changed.wait()

    async def tell(self, state: MemberState, intent: DaemonIntent = DaemonIntent.NONE, boot_id: str = "1") -> None:
        meta, now_s = pack(GossipMeta(boot_id=boot_id, intent=intent)), trio.current_time()
        self.members["b"] = Member("b", "10.9.0.2", 7946, 1, state, meta, 1, now_s)
        self._changed.set()
        self._changed = trio.Event()
        await trio.sleep(2 * POLL_S)


def make_routing_view(
    fsm: StateMachine, reports: dict[str, c.TaskReport], has_leader: trio.Event, gossip: Gossip | None = None
) -> RoutingStateView:
    known = gossip or Gossip()
    silent = SilentNodes(fsm, lambda: known.members, known.changed, restart_grace_s=60)
    return RoutingStateView(
        fsm, "a", unreported=lambda: reports, heard=set, silent=silent, caught_up=has_leader.wait, alone_after_s=60
    )


async def test_with_a_leader_routing_uses_the_replicated_state(autojump_clock, nursery) -> None:
    (feed, reports), has_leader, touched = two_nodes(), trio.Event(), set()
    traffic = make_routing_view(feed.fsm, reports, has_leader)
    traffic.add_app_change_listener(touched.update)
    has_leader.set()
    nursery.start_soon(traffic.run)
    await trio.sleep(120)
    run_replicas(feed, "new", a="10.0.1.3")
    assert (traffic.state is feed.state, traffic.watch.index, touched) == (True, feed.fsm.index, {"new"})


async def test_local_observations_apply_until_the_leader_has_them(autojump_clock, nursery) -> None:
    (feed, reports), has_leader = two_nodes(), trio.Event()
    traffic = make_routing_view(feed.fsm, reports, has_leader)
    nursery.start_soon(traffic.run)
    await traffic.watch.wait_past_index(traffic.watch.index)
    assert (trio.current_time() >= 60, list_serving_addresses(traffic.state)) == (True, {"10.0.1.9", "10.0.2.3"})
    has_leader.set()
    await traffic.watch.wait_past_index(traffic.watch.index)
    assert list_serving_addresses(traffic.state) == {"10.0.1.9", "10.0.2.2", "10.0.2.3"}
    feed.accepted(c.ReportTasks(node_id="a", reports=list(reports.values())))
    reports.clear()
    await trio.sleep(2 * POLL_S)
    assert traffic.state is feed.state
    index = traffic.watch.index
    run_replicas(feed, "new", a="10.0.1.3")
    assert (traffic.state is feed.state, traffic.watch.index > index) == (True, True)


ALL, WITHOUT_B = {"10.0.1.2", "10.0.2.2", "10.0.2.3"}, {"10.0.1.2", "10.0.2.3"}


async def start_watching(nursery: trio.Nursery, *, floats: bool = True) -> tuple[Feed, Gossip, RoutingStateView]:
    (feed, _), gossip, has_leader = two_nodes(), Gossip(), trio.Event()
    if floats:
        feed.accepted(c.CreateAddress(FloatingAddress(address="192.168.1.50")))
    has_leader.set()
    traffic = make_routing_view(feed.fsm, {}, has_leader, gossip)
    nursery.start_soon(traffic.run)
    await gossip.tell(MemberState.ALIVE)
    return feed, gossip, traffic


async def test_a_suspected_node_gets_no_traffic_until_it_responds_again(autojump_clock, nursery) -> None:
    feed, gossip, traffic = await start_watching(nursery)
    for state in (MemberState.SUSPECT, MemberState.DEAD):
        await gossip.tell(state)
        assert list_serving_addresses(traffic.state) == WITHOUT_B
    run_replicas(feed, "new", a="10.0.1.3")
    await trio.sleep(2 * POLL_S)
    assert list_serving_addresses(traffic.state) == {*WITHOUT_B, "10.0.1.3"}
    await gossip.tell(MemberState.ALIVE)
    assert traffic.state is feed.state


async def test_a_rebooted_machine_gets_time_to_report(autojump_clock, nursery) -> None:
    """Gossip hears of it before the cluster learns that its containers have ended."""
    feed, gossip, traffic = await start_watching(nursery)
    await gossip.tell(MemberState.DEAD)
    await gossip.tell(MemberState.ALIVE, boot_id="2")
    assert list_serving_addresses(traffic.state) == WITHOUT_B
    await trio.sleep(10 * SETTLE_S)
    assert list_serving_addresses(traffic.state) == WITHOUT_B, "it has not reached a leader yet"
    feed.accepted(c.StartNode(node_id="b", boot_id="2", facts=facts(2)))
    await trio.sleep(2 * POLL_S)
    assert traffic.state is feed.state


def test_a_lost_node_gets_no_traffic_for_the_replicas_that_ended_with_it() -> None:
    feed, _ = two_nodes()
    (web,) = (task.id for task in feed.state.list_node_tasks("b") if task.app == "web")
    feed.accepted(c.StartNode("b", "2", facts(2), not_serving=(web,)))
    assert list_serving_addresses(feed.state) == ALL, "a node that is not lost has its reports accepted"
    feed.accepted(c.SetNodeStatus(node_id="b", expected=NodeStatus.READY, status=NodeStatus.LOST))
    feed.accepted(c.StartNode("b", "3", facts(2), not_serving=(web,)))
    assert list_serving_addresses(feed.state) == WITHOUT_B
    feed.accepted(c.ReportTasks("b", [c.TaskReport(web, replace(RUNNING, ip_address="10.0.2.2", restart_count=1))]))
    assert list_serving_addresses(feed.state) == ALL


async def test_the_leaders_decision_replaces_the_local_observation(autojump_clock, nursery) -> None:
    feed, gossip, traffic = await start_watching(nursery)
    await gossip.tell(MemberState.SUSPECT)
    feed.accepted(c.SetNodeStatus(node_id="b", expected=NodeStatus.READY, status=NodeStatus.LOST))
    await trio.sleep(2 * POLL_S)
    assert traffic.state is feed.state


async def test_a_restarting_daemon_keeps_its_traffic_for_the_grace_period(autojump_clock, nursery) -> None:
    _, gossip, traffic = await start_watching(nursery)
    await gossip.tell(MemberState.DEAD, DaemonIntent.RESTARTING)
    await trio.sleep(58)
    assert list_serving_addresses(traffic.state) == ALL
    await trio.sleep(3)
    assert list_serving_addresses(traffic.state) == WITHOUT_B


async def test_without_a_floating_address_a_node_gets_traffic_until_it_is_dead(autojump_clock, nursery) -> None:
    feed, gossip, traffic = await start_watching(nursery, floats=False)
    await gossip.tell(MemberState.SUSPECT)
    assert traffic.state is feed.state
    await gossip.tell(MemberState.DEAD)
    assert list_serving_addresses(traffic.state) == WITHOUT_B
    await gossip.tell(MemberState.ALIVE)
    assert traffic.state is feed.state


async def test_a_dead_node_keeps_its_traffic_if_the_other_replica_fails_unreported(autojump_clock, nursery) -> None:
    """Gossip may be wrong about the other node, but this node knows that its own replica does not serve."""
    (feed, reports), gossip, has_leader, unreported = two_nodes(), Gossip(), trio.Event(), {}
    has_leader.set()
    traffic = make_routing_view(feed.fsm, unreported, has_leader, gossip)
    nursery.start_soon(traffic.run)
    await gossip.tell(MemberState.DEAD)
    (own,) = reports
    unreported[own] = c.TaskReport(own, replace(feed.state.tasks[own].status, health=Health.UNHEALTHY))
    await trio.sleep(2 * POLL_S)
    assert list_serving_addresses(traffic.state) == {"10.0.2.2", "10.0.2.3"}


async def test_a_node_that_leaves_gossip_keeps_routing_to_its_own_replicas(autojump_clock, nursery) -> None:
    """Its packet rules outlive the daemon, and a port in host mode has no other target."""
    _, gossip, traffic = await start_watching(nursery, floats=False)
    gossip.members["a"] = Member("a", "10.9.0.1", 7946, 1, MemberState.LEFT, b"", 1, trio.current_time())
    await gossip.tell(MemberState.ALIVE)
    assert list_serving_addresses(traffic.state) == ALL


def test_a_port_that_only_an_unresponsive_replica_has_keeps_its_target() -> None:
    feed, _ = two_nodes()
    state, (task,) = feed.state, (each for each in feed.state.list_node_tasks("b") if each.app == "web")
    older = replace(state.resolve_task_spec(task), ports=(Port(80, 8080),))
    tasks, specs = state.tasks.set(task.id, replace(task, revision=0)), state.specs.set(("web", 0), older)
    state = replace(state, tasks=tasks, specs=specs)
    assert list_serving_addresses(apply_local_observations(state, "a", {}, {"a"})) == ALL


def test_a_service_whose_check_only_an_unresponsive_replica_passes_keeps_its_target() -> None:
    feed, reports = two_nodes()
    app, (own,) = feed.state.apps["web"], reports
    aliased = replace(app, spec=replace(app.spec, aliases=("admin",)))
    failing = {"": Health.HEALTHY, "admin": Health.UNHEALTHY}
    status = replace(feed.state.tasks[own].status, service_health=failing)
    state = replace(feed.state, apps=feed.state.apps.set("web", aliased))
    assert list_serving_addresses(apply_local_observations(state, "a", {own: c.TaskReport(own, status)}, {"a"})) == ALL


@pytest.mark.parametrize("floats", [True, False])
async def test_only_floating_addresses_reset_connections_without_a_leader(autojump_clock, nursery, floats) -> None:
    """Else the entries of failed attempts would lead later connections from the same ports to it, for two minutes."""
    feed, gossip, _ = await start_watching(nursery, floats=floats)
    nodes = feed.state.nodes
    for number, node in enumerate("ab", 1):
        in_overlay = replace(nodes[node].facts, overlay=OverlayMode.VXLAN)
        nodes = nodes.set(node, replace(nodes[node], facts=in_overlay, subnet=f"10.0.{number}.0/24"))
    feed.fsm.state = replace(feed.state, nodes=nodes)
    answering, reset = {"10.0.2.1"}, set()

    async def ping(addresses, timeout_s):
        await trio.sleep(timeout_s)
        return answering & set(addresses)

    async def note_reset(subnets, spared):
        reset.update(map(str, subnets))
        return 1

    silent = SilentNodes(feed.fsm, lambda: gossip.members, gossip.changed, restart_grace_s=60)
    machines = LostMachineProber(feed.fsm, "a", ping, silent)
    nursery.start_soon(machines.run)
    nursery.start_soon(ConnectionResetter(feed.fsm, "a", machines, note_reset, trio.sleep_forever).run)
    await gossip.tell(MemberState.DEAD)
    await trio.sleep(30)
    assert reset == set(), "only its daemon is away"
    answering.clear()
    await trio.sleep(3)
    assert reset == ({"10.0.2.0/24"} if floats else set())
    await gossip.tell(MemberState.ALIVE)
    await trio.sleep(4)
    assert machines.off == set()
