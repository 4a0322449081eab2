"""Tests task placement against a reference scheduler that checks every node for every task."""

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.commands import Placement
from consensus.model.affinity import make_affinity_labels, parse_affinity
from consensus.model.node import Node, NodeStatus, Taint
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.workload import Toleration, has_untolerated_taint
from hivemind.orchestrator.scheduler.capacity import ReservedResources
from hivemind.orchestrator.scheduler.cluster_snapshot import PendingTask, SchedulerSnapshot
from hivemind.orchestrator.scheduler.place import place_tasks, place_with_explanations
from hivemind.orchestrator.scheduler.score import hash_to_unit_interval
from hivemind.orchestrator.scheduler.service_affinity import NO_AFFINITY, AffinityMatch
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements
from tests.consensus.making import facts

GIB = 1 << 30


def make_node(
    name: str, *, cpu: float = 4.0, memory_gib: float = 8.0, labels: dict[str, str] | None = None, **more: Any
) -> Node:
    about = {"status": NodeStatus.READY, "status_since_s": 0.0, "joined_at_s": 0.0, **more}
    return Node(id=name, facts=facts(1, cpu=cpu, memory_gib=memory_gib), labels=labels or {}, **about)


class ReferenceScheduler:
    """The rules without optimization: every node is checked for every task."""

    def __init__(self, snapshot: SchedulerSnapshot) -> None:
        self.snapshot = snapshot
        self.settings = snapshot.settings
        nothing = ReservedResources()
        by_id = {n.id: snapshot.reserved.get(n.id, nothing) for n in snapshot.nodes}
        self.nodes = {n.id: n for n in snapshot.nodes}
        self.cpu = {i: found.cpu_millis for i, found in by_id.items()}
        self.nominal = {i: found.nominal_millis for i, found in by_id.items()}
        self.memory = {i: found.memory_bytes for i, found in by_id.items()}
        self.count = {i: found.tasks for i, found in by_id.items()}
        self.spread = {app: dict(by_node) for app, by_node in snapshot.spread.items()}
        self.pinned = dict(snapshot.pinned)

    def capacity(self, n: Node) -> tuple[int, int]:
        ratios = self.settings.cpu_overcommit_ratio, self.settings.memory_overcommit_ratio
        return int(n.facts.cpu_cores * ratios[0] * 1000), int(n.facts.memory_bytes * ratios[1])

    def fits(self, task: PendingTask, n: Node) -> bool:
        demand, (cpu_max, memory_max) = task.demand, self.capacity(n)
        millis = round(demand.cpu * 1000)
        return (
            n.schedulable
            and not has_untolerated_taint(n.taints, demand.tolerations, ("NoSchedule", "NoExecute"))
            and all(term.holds(make_affinity_labels(n)) for term in parse_affinity(demand.node_affinity))
            and all(n.id in self.pinned.get(v, {n.id}) for v in demand.volumes)
            and demand.cpu_limit <= n.facts.cpu_cores
            and demand.memory_limit_bytes <= n.facts.memory_bytes
            and (not millis or self.cpu[n.id] + millis <= cpu_max)
            and (not demand.memory_bytes or self.memory[n.id] + demand.memory_bytes <= memory_max)
        )

    def score(self, task: PendingTask, n: Node) -> float:
        of, (cpu_max, memory_max) = self.settings, self.capacity(n)
        cpu = self.nominal[n.id] / cpu_max if cpu_max else 0.0
        booked = max(cpu, self.memory[n.id] / memory_max if memory_max else 0.0)
        busy = self.snapshot.busy.get(n.id, 0.0)
        strategy = {
            "WorstFit": 1 - booked,
            "BestFit": booked,
            "FirstFit": 1 - sorted(self.nodes).index(n.id) / len(self.nodes),
            "Random": hash_to_unit_interval(f"{of.random_seed}/{n.id}/{self.count[n.id]}"),
        }[of.strategy]
        affinity = self.snapshot.affinities.get(task.demand.service_affinity, NO_AFFINITY)
        return (
            of.weight_load * (1 - (max(busy, booked) if of.strategy == "WorstFit" else busy))
            + of.weight_network * affinity.nearness.get(n.id, 0.0)
            + of.weight_affinity * affinity.met.get(n.id, 0.0)
            - of.weight_anti_affinity * affinity.violated.get(n.id, 0.0)
            + of.weight_strategy * strategy
        )

    def rank(self, task: PendingTask, n: Node) -> tuple[bool, int, int]:
        """The sort key before the score."""
        mine, label = self.spread.get(task.spread_key, {}), task.demand.spread
        zone = [c for i, c in mine.items() if label and self.zone(self.nodes[i], label) == self.zone(n, label)]
        return (
            has_untolerated_taint(n.taints, task.demand.tolerations, ("PreferNoSchedule",)),
            sum(zone),
            mine.get(n.id, 0),
        )

    @staticmethod
    def zone(n: Node, label: str) -> str:
        return n.labels.get(label, "")

    def follow(self, task: PendingTask, node_id: str | None) -> None:
        """Check one decision against all nodes, then apply it. Allows for rounding errors in sums."""
        fitting = [n for n in self.nodes.values() if self.fits(task, n)]
        assert (node_id is None) is (not fitting), (task, fitting)
        if node_id is None:
            return
        chosen = self.nodes[node_id]
        assert chosen in fitting, task
        best = min(self.rank(task, n) for n in fitting)
        assert self.rank(task, chosen) == best
        equals = [n for n in fitting if self.rank(task, n) == best]
        top = max(self.score(task, n) for n in equals)
        assert self.score(task, chosen) >= top - 1e-9
        self.cpu[node_id] += round(task.demand.cpu * 1000)
        self.nominal[node_id] += round(task.demand.cpu * 1000) or 100
        self.memory[node_id] += task.demand.memory_bytes
        self.count[node_id] += 1
        mine = self.spread.setdefault(task.spread_key, {})
        mine[node_id] = mine.get(node_id, 0) + 1
        self.pinned.update({v: frozenset((node_id,)) for v in task.demand.volumes})


def check(snapshot: SchedulerSnapshot, tasks: list[PendingTask]) -> list[Placement]:
    """Assert that each decision chose a best node at its turn."""
    decisions, reference = place_tasks(snapshot, tasks), ReferenceScheduler(snapshot)
    assert [d.task_id for d in decisions] == [t.task_id for t in tasks]
    for task, decision in zip(tasks, decisions, strict=True):
        reference.follow(task, decision.node_id)
        assert bool(decision.message) is (decision.node_id is None)
    assert place_tasks(snapshot, tasks) == decisions
    explained = place_with_explanations(snapshot, tasks)
    assert [one.placement for one in explained] == decisions
    assert all((one.score is None) is (one.placement.node_id is None) for one in explained)
    return decisions


nodes = st.builds(
    make_node,
    st.just("?"),
    cpu=st.sampled_from([0.0, 1.0, 4.0, 7.5]),
    memory_gib=st.sampled_from([0.0, 1.0, 4.0, 9.0]),
    labels=st.sampled_from([{}, {"zone": "a"}, {"zone": "b", "ssd": "yes"}]),
    status=st.sampled_from([NodeStatus.READY] * 6 + [NodeStatus.LOST, NodeStatus.RESTARTING, NodeStatus.LEFT]),
    maintenance=st.sampled_from([False] * 6 + [True]),
    draining=st.sampled_from([False] * 6 + [True]),
    taints=st.sampled_from(
        [[]] * 5 + [[Taint("a")], [Taint("a", "b", "PreferNoSchedule")], [Taint("c", "d", "NoExecute"), Taint("a")]]
    ),
)
demands = st.builds(
    TaskRequirements,
    cpu=st.sampled_from([0.0, 0.1, 0.5, 1.0, 3.0]),
    memory_bytes=st.sampled_from([0, GIB // 8, GIB, 4 * GIB]),
    node_affinity=st.sampled_from(["", "", "zone=a", "zone!=a", "zone in (a,b), ssd=yes"]),
    volumes=st.sampled_from([frozenset[str]()] * 4 + [frozenset(("v",)), frozenset(("v", "w"))]),
    service_affinity=st.sampled_from(["", "", "app=x"]),
    spread=st.sampled_from(["", "", "zone"]),
    tolerations=st.sampled_from([(), (), (Toleration("a", "Exists"),), (Toleration(operator="Exists"),)]),
    cpu_limit=st.sampled_from([0.0, 0.0, 2.0]),
    memory_limit_bytes=st.sampled_from([0, 0, 2 * GIB]),
)
weights = st.sampled_from([0.0, 0.1, 0.4, 1.0])
scheduler_settings = st.one_of(
    st.just(SchedulerSettings()),
    st.builds(
        SchedulerSettings,
        strategy=st.sampled_from(["WorstFit", "BestFit", "FirstFit", "Random"]),
        random_seed=st.integers(0, 3),
        weight_load=weights,
        weight_network=weights,
        weight_affinity=weights,
        weight_anti_affinity=weights,
        weight_strategy=weights,
        cpu_overcommit_ratio=st.sampled_from([1.0, 1.5]),
    ),
)


@st.composite
def problems(draw: st.DrawFn) -> tuple[SchedulerSnapshot, list[PendingTask]]:
    drawn = draw(st.lists(nodes, max_size=7))
    named = [Node(**{**{f: getattr(n, f) for f in n.__struct_fields__}, "id": f"n{i}"}) for i, n in enumerate(drawn)]
    ids = [n.id for n in named]
    reserved = st.builds(ReservedResources, *(st.integers(0, most) for most in (5000, 8 * GIB, 9, 5000)))
    counts = st.dictionaries(st.sampled_from(ids), st.integers(1, 3)) if ids else st.just({})
    shares = st.dictionaries(st.sampled_from(ids), st.sampled_from([0.25, 0.5, 1.0])) if ids else st.just({})
    affinities = st.builds(AffinityMatch, met=shares, violated=shares, nearness=shares)
    snapshot = SchedulerSnapshot(
        nodes=tuple(named),
        reserved={i: draw(reserved) for i in ids},
        spread={app: draw(counts) for app in "ab"},
        pinned=draw(st.sampled_from([{}, {"v": frozenset(ids[:2])}])) if ids else {},
        affinities={"app=x": draw(affinities) if ids else NO_AFFINITY},
        busy=draw(st.dictionaries(st.sampled_from(ids), st.sampled_from([0.0, 0.3, 0.9]))) if ids else {},
        settings=draw(scheduler_settings),
    )
    groups = draw(st.lists(demands, min_size=1, max_size=3))
    # Apps with few tasks share a heap, those with many have their own: both are wanted.
    apps = draw(st.sampled_from(["a", "abc", "abcdefghijklmnopqrst"]))
    picks = draw(st.lists(st.tuples(st.sampled_from(apps), st.sampled_from(groups)), max_size=40))
    return snapshot, [PendingTask(f"t{i}", app, demand) for i, (app, demand) in enumerate(picks)]


@pytest.mark.slow
@given(problems())
@settings(max_examples=200, deadline=None)
def test_decisions_equal_those_of_the_simple_scheduler(problem: tuple[SchedulerSnapshot, list[PendingTask]]) -> None:
    check(*problem)


@pytest.mark.soak
@given(problems())
@settings(max_examples=2000, deadline=None)
def test_decisions_equal_those_of_the_simple_scheduler_for_many_more_problems(
    problem: tuple[SchedulerSnapshot, list[PendingTask]],
) -> None:
    check(*problem)


@pytest.mark.parametrize("seed", range(20))
def test_large_batches_are_placed_as_by_the_simple_scheduler(seed: int) -> None:
    """Large enough for apps with their own queues, which change the load of each other's nodes."""
    rng = random.Random(seed)
    there = tuple(make_node(f"n{i:02}", cpu=rng.choice([2.0, 4.0, 8.0]), memory_gib=8) for i in range(12))
    groups = [
        TaskRequirements(cpu=rng.choice([0.1, 0.2, 0.5]), memory_bytes=rng.choice([0, GIB // 4])) for _ in range(3)
    ]
    tasks = [PendingTask(f"t{i}", rng.choice("abbbccccccc"), rng.choice(groups)) for i in range(300)]
    strategy = rng.choice(["WorstFit", "BestFit", "FirstFit", "Random"])
    check(SchedulerSnapshot(nodes=there, settings=SchedulerSettings(strategy=strategy)), tasks)  # type: ignore[arg-type]


def tasks_of(count: int, demand: TaskRequirements | None = None, app: str = "web") -> list[PendingTask]:
    return [PendingTask(f"{app}{i}", app, demand or TaskRequirements()) for i in range(count)]


def get_pending_message(snapshot_nodes: list[Node], demand: TaskRequirements, **more: Any) -> str:
    (decision,) = place_tasks(SchedulerSnapshot(nodes=tuple(snapshot_nodes), **more), tasks_of(1, demand))
    assert decision.node_id is None
    return decision.message


def test_the_message_gives_the_most_frequent_reason_first() -> None:
    small = [make_node("n1", memory_gib=2), make_node("n2", memory_gib=1), make_node("n3", maintenance=True)]
    assert (
        get_pending_message(small, TaskRequirements(memory_bytes=4 * GIB))
        == "no node fits: 2 nodes lack memory (need 4 GiB), 1 in maintenance"
    )


@pytest.mark.parametrize(
    ("nodes_there", "demand", "expected"),
    [
        ([], TaskRequirements(), "no node fits: there is none"),
        ([make_node("n1", status=NodeStatus.LEFT)], TaskRequirements(), "no node fits: there is none"),
        ([make_node("n1", status=NodeStatus.LOST)], TaskRequirements(), "no node fits: 1 node not ready"),
        ([make_node("n1", maintenance=True, draining=True)], TaskRequirements(), "no node fits: 1 node draining"),
        ([make_node("n1", taints=[Taint("gpu")])], TaskRequirements(), "no node fits: 1 node tainted"),
        ([make_node("n1")], TaskRequirements(node_affinity="zone=a"), "no node fits: 1 node not matching 'zone=a'"),
        ([make_node("n1"), make_node("n2")], TaskRequirements(cpu=8), "no node fits: 2 nodes lack cpu (need 8 cores)"),
        (
            [make_node("n1")],
            TaskRequirements(node_affinity="zone"),
            "no node fits: 1 node not matching: expected key=value",
        ),
    ],
)
def test_each_filter_explains_itself(nodes_there: list[Node], demand: TaskRequirements, expected: str) -> None:
    assert get_pending_message(nodes_there, demand).startswith(expected)


def test_a_local_volume_keeps_its_tasks_together() -> None:
    shared = TaskRequirements(volumes=frozenset(("data",)))
    decisions = place_tasks(SchedulerSnapshot(nodes=(make_node("n1"), make_node("n2"))), tasks_of(3, shared))
    assert {d.node_id for d in decisions} == {"n1"}
    pinned = {"data": frozenset(("n2",))}
    assert place_tasks(
        SchedulerSnapshot(nodes=(make_node("n1"), make_node("n2")), pinned=pinned), tasks_of(1, shared)
    ) == [Placement("web0", "n2")]
    away = get_pending_message([make_node("n1"), make_node("n2", draining=True)], shared, pinned=pinned)
    assert away == "no node fits: 1 node draining, 1 without the data of volume data on n2"


def test_the_overcommit_ratio_limits_requests() -> None:
    over = SchedulerSettings(cpu_overcommit_ratio=1.5)
    decisions = place_tasks(
        SchedulerSnapshot(nodes=(make_node("n1", cpu=2),), settings=over), tasks_of(4, TaskRequirements(cpu=1.0))
    )
    assert [d.node_id for d in decisions] == ["n1", "n1", "n1", None]


def place_single_replicas(strategy: str, count: int = 6) -> list[str | None]:
    """The nodes of apps with one replica, placed one after another on three equal nodes."""
    tasks = [PendingTask(f"t{i}", f"app{i}", TaskRequirements(cpu=0.5)) for i in range(count)]
    there = tuple(make_node(f"n{i}", cpu=2) for i in range(3))
    chosen = SchedulerSettings(strategy=strategy, random_seed=1)  # type: ignore[arg-type]
    return [d.node_id for d in place_tasks(SchedulerSnapshot(nodes=there, settings=chosen), tasks)]


def test_each_strategy_fills_nodes_in_its_own_order() -> None:
    assert place_single_replicas("WorstFit") == ["n0", "n1", "n2", "n0", "n1", "n2"]
    assert place_single_replicas("BestFit", 7) == ["n0"] * 6 + ["n1"]
    assert place_single_replicas("FirstFit", 7) == ["n0"] * 6 + ["n1"]
    drawn = place_single_replicas("Random", 18)
    assert drawn == place_single_replicas("Random", 18)
    assert drawn != place_single_replicas("WorstFit", 18)
    assert set(drawn) == {"n0", "n1", "n2"}


def test_best_fit_prefers_nodes_with_tasks() -> None:
    reserved = {"n1": ReservedResources(1000, 0, 1, 1000)}
    there = tuple(make_node(f"n{i}", cpu=2) for i in range(3))
    snapshot = SchedulerSnapshot(nodes=there, reserved=reserved, settings=SchedulerSettings(strategy="BestFit"))
    assert [d.node_id for d in place_tasks(snapshot, [PendingTask("t", "a", TaskRequirements(cpu=0.5))])] == ["n1"]


def test_a_busy_node_comes_after_an_idle_one_and_affinity_attracts() -> None:
    there = (make_node("n1"), make_node("n2"), make_node("n3"))
    (first,) = place_tasks(SchedulerSnapshot(nodes=there, busy={"n1": 0.9, "n2": 0.5}), tasks_of(1))
    assert first.node_id == "n3"
    near = AffinityMatch(met={"n1": 1.0}, nearness={"n1": 1.0, "n2": 0.9})
    (drawn,) = place_with_explanations(
        SchedulerSnapshot(nodes=there, busy={"n1": 0.5}, affinities={"app=x": near}),
        tasks_of(1, TaskRequirements(service_affinity="app=x")),
    )
    assert drawn.placement.node_id == "n1"
    assert drawn.score is not None
    assert drawn.score.total == pytest.approx(0.4 * 0.5 + 0.3 + 0.2 + 0.1)
    away = AffinityMatch(violated={"n1": 1.0, "n3": 1.0})
    (apart,) = place_tasks(
        SchedulerSnapshot(nodes=there, affinities={"app!=x": away}),
        tasks_of(1, TaskRequirements(service_affinity="app!=x")),
    )
    assert apart.node_id == "n2"


def test_nodes_smaller_than_a_limit_do_not_fit() -> None:
    small = [make_node("n1", cpu=2), make_node("n2", cpu=4)]
    assert [
        d.node_id
        for d in place_tasks(SchedulerSnapshot(nodes=tuple(small)), tasks_of(1, TaskRequirements(cpu_limit=3)))
    ] == ["n2"]
    text = get_pending_message(small, TaskRequirements(cpu_limit=8, memory_limit_bytes=GIB))
    assert text == "no node fits: 2 nodes smaller than the limit of 8 cores and 1 GiB"


def test_replicas_share_a_node_before_one_with_a_prefer_no_schedule_taint_is_used() -> None:
    """Apps with few tasks once skipped nodes that had a replica, and used tainted ones."""
    shunned = make_node("n4", taints=[Taint("a", "b", "PreferNoSchedule")])
    snapshot = SchedulerSnapshot(nodes=(*(make_node(name, cpu=0.0) for name in ("n1", "n2")), make_node("n3"), shunned))
    decisions = check(snapshot, [PendingTask(f"t{i}", "a", TaskRequirements(cpu_limit=1.0)) for i in range(2)])
    assert [decision.node_id for decision in decisions] == ["n3", "n3"]
