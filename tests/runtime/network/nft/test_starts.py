"""Tests that networks and policies apply from a container's first packet, with the real kernel."""

from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.clone import Clone
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.tenant import Tenant
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.netlink_encoding import encode_transaction
from runtime.network.nft.ruleset import diff_rulesets
from tests.consensus.making import Feed, facts, spec
from tests.runtime.network.nft.kernel import GATEWAY, NODE, Wiring
from tests.runtime.network.nft.overlay_state import policy
from tests.runtime.network.nft.test_large_rulesets import needs_kernel

pytestmark = needs_kernel

OPEN, MEMBER, NEW = "10.244.0.2", "10.244.0.3", "10.244.0.4"
FAR_OPEN, FAR_MEMBER, FAR_NEW, OUTSIDE = "10.244.1.2", "10.244.1.3", "10.244.1.4", "192.0.2.50"


def make_running_status(address):
    return TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address)


class Scenario:
    """The rules of n1. Both nodes have an open container, and one in the network `back`."""

    def __init__(self, wiring):
        self.wiring, self.feed, self.compiler = wiring, Feed(), RulesetCompiler("n1")
        for number in (1, 2):
            about = replace(facts(number), overlay=OverlayMode.VXLAN)
            self.feed.accepted(c.AddNode(f"n{number}", about), c.StartNode(f"n{number}", "b", about))
        for node, open_one, member in (("n1", OPEN, MEMBER), ("n2", FAR_OPEN, FAR_MEMBER)):
            self.feed.report(make_running_status(open_one), self.place(f"open-{node}", node, namespace="blog"))
            self.feed.report(make_running_status(member), self.place(f"web-{node}", node, networks=["back"]))

    def place(self, name, node="n1", **fields):
        (task_id,) = self.feed.accepted(c.DeployApp(replace(spec(name, 1), **fields))).task_ids
        self.feed.accepted(c.PlaceTasks([c.Placement(task_id, node)]))
        return task_id

    def load(self, *unreported):
        more = {"unreported": {report.task_id: report for report in unreported}} if unreported else {}
        self.compiler.update(self.feed.state, self.feed.state.task_owners, {}, **more)
        self.wiring.load(self.compiler)

    def clients(self, target, sources=(OPEN, MEMBER, FAR_OPEN, FAR_MEMBER)):
        return {source for source in sources if self.wiring.follow(source, (target, 53))}

    def targets(self, source):
        return {target for target in (OPEN, MEMBER, FAR_OPEN, OUTSIDE) if self.wiring.follow(source, (target, 53))}


@pytest.fixture
def scenario(own_network):
    with ExitStack() as stack:
        yield Scenario(Wiring([OPEN, MEMBER, NEW, FAR_OPEN, FAR_MEMBER, FAR_NEW, OUTSIDE], stack))


def test_a_network_isolates_a_container_before_the_cluster_knows_its_address(scenario):
    task_id = scenario.place("db", networks=["back"])
    scenario.load()
    assert scenario.clients(NEW) == set()
    assert scenario.clients(OPEN, [MEMBER, FAR_OPEN]) == {MEMBER, FAR_OPEN}
    assert scenario.targets(NEW) == {OPEN, FAR_OPEN, OUTSIDE}, "it may be an ordinary container"
    before = scenario.compiler.ruleset
    scenario.load(c.TaskReport(task_id, make_running_status(NEW)))
    assert scenario.clients(NEW) == {MEMBER, FAR_MEMBER}
    assert MEMBER in scenario.targets(NEW)
    assert encode_transaction(diff_rulesets(before, scenario.compiler.ruleset)), "a start needs the slow nft command"


def test_other_nodes_block_the_address_until_they_know_it(scenario):
    task_id = scenario.place("db", "n2", networks=["back"])
    scenario.load()
    assert scenario.clients(FAR_NEW, [OPEN]) == set()
    assert scenario.clients(FAR_OPEN, [OPEN]) == {OPEN}
    scenario.feed.report(make_running_status(FAR_NEW), task_id)
    scenario.load()
    assert scenario.clients(FAR_NEW, [OPEN, MEMBER]) == {MEMBER}


@pytest.mark.parametrize(
    ("guard", "reached"), [("internal", {OPEN, FAR_OPEN}), ("tenant", {OUTSIDE}), ("egress", set())]
)
def test_a_container_is_confined_from_its_first_packet(scenario, guard, reached):
    if guard == "tenant":
        about = {"owner_id": "u1", "namespaces": ["shop"], "isolation_level": "network_only"}
        scenario.feed.accepted(c.CreateTenant(Tenant(id="t", name="t", created_at_s=1.0, updated_at_s=1.0, **about)))
    if guard == "egress":
        scenario.feed.accepted(c.CreateNetworkPolicy(policy(namespace="shop", policy_types=["egress"])))
    task_id = scenario.place("db", namespace="shop", internal=guard == "internal")
    ordinary = scenario.place("ordinary", namespace="blog")
    scenario.load()
    assert scenario.targets(NEW) == reached
    assert scenario.targets(OPEN) == {FAR_OPEN, OUTSIDE}
    scenario.load(c.TaskReport(ordinary, make_running_status(NEW)))
    assert scenario.targets(NEW) == {OPEN, FAR_OPEN, OUTSIDE}, "an ordinary container waits for a leader"
    scenario.load(c.TaskReport(task_id, make_running_status(NEW)))
    assert scenario.targets(NEW) == reached


def test_a_policy_protects_a_container_before_the_cluster_knows_its_address(scenario):
    rules = [{"from": [{"selector": {"namespace": "default"}}]}]
    scenario.feed.accepted(c.CreateNetworkPolicy(policy(namespace="shop", ingress_rules=rules)))
    task_id = scenario.place("db", namespace="shop")
    scenario.load()
    assert scenario.clients(NEW) == set()
    scenario.load(c.TaskReport(task_id, make_running_status(NEW)))
    assert scenario.clients(NEW) == {MEMBER, FAR_MEMBER}


@pytest.mark.parametrize("main", [TaskState.STARTING, TaskState.FAILED], ids=["init containers", "sidecars"])
def test_network_isolation_applies_while_the_main_container_does_not_run(scenario, main):
    task_id = scenario.place("db", networks=["back"], internal=True)
    report = c.TaskReport(task_id, TaskStatus(state=main), containers={"_network": make_running_status(NEW)})
    scenario.feed.accepted(c.ReportTasks(node_id="n1", reports=[report], removed=[]))
    scenario.load()
    assert scenario.clients(NEW, [OPEN, MEMBER]) == {MEMBER}
    assert scenario.targets(NEW) == {OPEN, MEMBER, FAR_OPEN}


def test_the_receiving_node_checks_the_containers_of_a_node_that_cannot_isolate(scenario):
    scenario.load()
    assert scenario.clients(MEMBER, [FAR_NEW]) == {FAR_NEW}, "n2 has checked it, and may know it earlier"
    condition = NodeCondition(kind=ConditionKind.NO_ISOLATION, message="there is no nft")
    scenario.feed.accepted(c.ReportConditions(node_id="n2", boot_id="b", conditions=(condition,)))
    scenario.load()
    assert scenario.clients(MEMBER, [FAR_OPEN, FAR_MEMBER, FAR_NEW, OUTSIDE]) == {FAR_MEMBER, OUTSIDE}
    assert scenario.clients(OPEN, [FAR_OPEN, FAR_MEMBER]) == {FAR_OPEN, FAR_MEMBER}


@pytest.mark.parametrize("outbound", [False, True])
def test_a_clone_reaches_only_itself_from_its_first_packet(scenario, outbound):
    """It even names production's network. `follow` itself proves that the node's resolver stays reachable."""
    scenario.feed.accepted(
        c.DeleteApp("blog/open-n2"), c.CreateClone(Clone(namespace="copy", source="a", outbound=outbound))
    )
    published = scenario.place("site", "n2", ports=[Port(53, host_port=5353, protocol="udp")])
    scenario.feed.report(make_running_status(FAR_OPEN), published)
    scenario.feed.report(make_running_status(FAR_NEW), scenario.place("db", "n2", namespace="copy", networks=["back"]))
    task_id = scenario.place("web", namespace="copy", networks=["back"])
    exits = {(OUTSIDE, 53), (NODE, 5353), (NODE, 443), (GATEWAY, 443)}
    places = exits | {(OPEN, 53), (MEMBER, 53), (FAR_MEMBER, 53)}
    with ExitStack() as stack:
        scenario.wiring.listen_on_node(443, stack)
        for reports in ([], [c.TaskReport(task_id, make_running_status(NEW))]):
            scenario.load(*reports)
            assert {place for place in places if scenario.wiring.follow(NEW, place)} == (exits if outbound else set())
            assert all(scenario.wiring.follow(MEMBER, place) for place in exits)
        assert scenario.clients(FAR_NEW, [NEW, OPEN, MEMBER]) == {NEW}


def test_a_restore_rehearsal_keeps_all_containers_inside_the_cluster(scenario):
    state = replace(scenario.feed.state, cluster=replace(scenario.feed.state.cluster, rehearsal=True))
    scenario.compiler.update(state, state.task_owners, {})
    scenario.wiring.load(scenario.compiler)
    assert (scenario.targets(OPEN), scenario.targets(MEMBER)) == ({FAR_OPEN}, {OPEN, FAR_OPEN})
