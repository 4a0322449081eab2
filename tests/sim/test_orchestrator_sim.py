"""Tests the orchestrator with many simulated nodes, under virtual time.

Apps are deployed and scaled, and nodes are lost, returned and drained, in random order. Afterwards the actual state
must be the wanted one. A failure prints its seed.
"""

import random
from collections import Counter
from collections.abc import Set

import pytest
import trio
import trio.testing

from consensus.commands import (
    CreateDeployment,
    CreateJob,
    DeleteApp,
    DeployApp,
    RestartApp,
    ScaleApp,
    SetMaintenance,
    SetSetting,
    SuspendJob,
)
from consensus.log.feature_levels import LEVEL
from consensus.model.container_resources import Resources
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.job import JobSpec
from consensus.model.node import NodeStatus
from tests.consensus.making import spec
from tests.sim.orchestrator_world import World
from tests.sim.trouble import RandomFaults

NODES = 7


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


def _random_job(rng: random.Random, number: int) -> JobSpec:
    schedule = rng.choice([None, "*/15 * * * * *"])
    return JobSpec(
        name=f"job{number}",
        image="busybox",
        resources=Resources(cpu=rng.choice([0, 0.3])),
        schedule=schedule,
        concurrency_policy=rng.choice(["allow", "forbid", "replace"]) if schedule else "allow",
        completions=rng.randint(1, 4),
        parallelism=rng.randint(1, 3),
        backoff_limit=rng.randint(0, 6),
        retry_delay=rng.choice([0, "2s"]),
        timeout=rng.choice([None, "20s"]),
    )


async def _suspend_jobs(world: World) -> None:
    """Suspend all schedules, and check that none has started a run twice."""
    for name in world.fsm.state.jobs:
        await world.propose(SuspendJob(name, suspended=True))
    instants = [
        (run.owner, run.scheduled_at_s) for run in world.fsm.state.runs.values() if run.scheduled_at_s is not None
    ]
    assert len(set(instants)) == len(instants)


async def _make_random_change(world: World, number: int) -> None:
    rng, apps = world.rng, sorted(world.fsm.state.apps)
    kind = rng.choice(["deploy", "deploy", "scale", "restart", "delete", "term", "job", "job"]) if apps else "deploy"
    match kind:
        case "deploy":
            app_spec = spec(
                f"app{number}",
                rng.randint(1, 6),
                cpu=rng.choice([0, 0.1, 0.3]),
                memory=f"{rng.choice([0, 64])}M",
                mode=rng.choice(["replicated", "replicated", "global"]),
            )
            await world.propose(DeployApp(app_spec))
        case "job":
            await world.propose(CreateJob(_random_job(rng, number)))
        case "scale":
            await world.propose(ScaleApp(rng.choice(apps), rng.randint(0, 8)))
        case "restart":
            await world.propose(RestartApp(rng.choice(apps)))
        case "delete":
            await world.propose(DeleteApp(rng.choice(apps)))
        case "term":
            world.raft.new_term()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 40))])
async def test_the_actual_state_converges_to_the_desired_one_after_random_faults(
    seed: int, autojump_clock: trio.testing.MockClock
) -> None:
    await _converge_after_faults(seed, LEVEL)


@pytest.mark.slow
@pytest.mark.parametrize(
    "level",
    [pytest.param(level, marks=() if level == LEVEL - 1 else pytest.mark.soak) for level in range(1, LEVEL)],
)
async def test_the_state_converges_at_older_feature_levels(level: int, autojump_clock: trio.testing.MockClock) -> None:
    await _converge_after_faults(seed=level, level=level)


async def _converge_after_faults(seed: int, level: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    async with trio.open_nursery() as nursery:
        world = World(rng, nursery, nodes=NODES, level=level)
        overfull: list[str] = []
        world.fsm.add_outcome_listener(lambda *_: overfull.extend(world.overfull()))
        await world.open()
        trouble = RandomFaults(times=60, per_s=0.3, changes=0.6, at_once=4, longest_s=40, longest_restart_s=80)
        await trouble.run(world, lambda number: _make_random_change(world, number))
        await _suspend_jobs(world)
        await world.settle()
        await world.wait_balanced()
        await world.settle()
        assert not overfull
        assert len(world.raft.voters) == 5
        for name in world.fsm.state.apps:
            on_node = Counter(task.node_id for task in world.fsm.state.list_app_tasks(name))
            counts = [on_node[node_id] for node_id in world.nodes]
            assert max(counts) - min(counts) <= 1, (name, counts)
        nursery.cancel_scope.cancel()


async def test_a_deploy_is_placed_by_one_command_and_spread_evenly(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(1), nursery, nodes=3)
        await world.open()
        placements: list[int] = []
        world.fsm.add_app_change_listener(lambda _: placements.append(len(world.fsm.state.unplaced_task_ids)))
        await world.propose(DeployApp(spec("web", 30)))
        await world.settle()
        assert placements[:2] == [30, 0]
        assert [len(node.containers) for node in world.nodes.values()] == [10, 10, 10]
        assert not world.pings
        nursery.cancel_scope.cancel()


def _watch_moves(world: World) -> list[int]:
    """Records after each entry how many replicas are being moved at the same time."""
    counts: list[int] = []
    world.fsm.add_outcome_listener(
        lambda *_: counts.append(sum(move.under_way for move in world.fsm.state.moves.values()))
    )
    return counts


def _watch_serving(world: World, app: str) -> list[int]:
    counts: list[int] = []

    def note(apps: Set[str]) -> None:
        if app in apps:
            counts.append(sum(task.serving for task in world.fsm.state.list_app_tasks(app)))

    world.fsm.add_app_change_listener(note)
    return counts


async def test_a_restart_replaces_all_replicas_without_reducing_the_serving_ones(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(2), nursery, nodes=3)
        await world.open()
        await world.propose(DeployApp(spec("web", 6)))
        await world.settle()
        before = set(world.fsm.state.tasks)
        serving = _watch_serving(world, "web")
        await world.propose(RestartApp("web"))
        await world.settle()
        assert not before & set(world.fsm.state.tasks)
        assert min(serving) == 6
        assert max(serving) == 7
        assert [len(node.containers) for node in world.nodes.values()] == [2, 2, 2]
        nursery.cancel_scope.cancel()


async def test_a_drain_empties_the_node_without_reducing_the_serving_replicas(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(3), nursery, nodes=4)
        await world.open()
        for name in ("a", "b", "c"):
            await world.propose(DeployApp(spec(name, 5)))
        await world.settle()
        serving = [_watch_serving(world, name) for name in ("a", "b", "c")]
        await world.propose(SetMaintenance("n2", enable=True, drain=True))
        await world.settle()
        assert not world.nodes["n2"].containers
        assert [min(counts) for counts in serving] == [5, 5, 5]
        nursery.cancel_scope.cancel()


async def test_a_returned_node_gets_replicas_back_without_reducing_the_serving_ones(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Its tasks were moved to other nodes. After it has been ready for `rebalance_settle_s`, it gets a fair share, one
    task at a time."""
    async with trio.open_nursery() as nursery:
        world = World(random.Random(7), nursery, nodes=4)
        await world.open()
        for name in ("a", "b"):
            await world.propose(DeployApp(spec(name, 8)))
        await world.settle()
        world.nodes["n3"].stop(power=True)
        await trio.sleep(10)
        await world.containers_reach(16)
        serving = [_watch_serving(world, name) for name in ("a", "b")]
        at_once = _watch_moves(world)
        await world.nodes["n3"].start()
        await trio.sleep(25)
        assert not world.moved
        await world.wait_balanced()
        await world.settle()
        assert [len(node.containers) for node in world.nodes.values()] == [4, 4, 4, 4]
        assert len(world.moved) == 4
        assert max(at_once) == 1
        assert [min(counts) for counts in serving] == [8, 8]
        nursery.cancel_scope.cancel()


async def test_apps_without_rebalancing_are_not_moved(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(8), nursery, nodes=3)
        await world.open()
        await world.propose(SetMaintenance("n2", enable=True))
        await world.propose(DeployApp(spec("stays", 6, rebalance=False)))
        await world.propose(DeployApp(spec("moves", 6)))
        await world.settle()
        await world.propose(SetSetting("scheduler.rebalance", False))
        await world.propose(SetMaintenance("n2", enable=False))
        await world.wait_balanced()
        assert not world.moved
        await world.propose(SetSetting("scheduler.rebalance", True))
        await world.wait_balanced()
        assert {task_id.partition(".")[0] for task_id in world.moved} == {"moves"}
        assert len(world.nodes["n2"].containers) == 2
        nursery.cancel_scope.cancel()


async def test_changing_the_rebalance_setting_of_an_app_replaces_no_replica(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(9), nursery, nodes=3)
        await world.open()
        await world.propose(SetMaintenance("n2", enable=True))
        await world.propose(DeployApp(spec("web", 6, rebalance=False)))
        await world.settle()
        await world.propose(SetMaintenance("n2", enable=False))
        await world.wait_balanced()
        before = set(world.fsm.state.tasks)
        await world.propose(CreateDeployment("web", Change(spec=spec("web", 6)), execute=True))
        await world.settle()
        await world.wait_balanced()
        assert [len(node.containers) for node in world.nodes.values()] == [2, 2, 2]
        assert len(world.moved) == 2
        assert before - set(world.fsm.state.tasks) == world.moved, "only moved tasks are replaced"
        # Rebalancing is off again, so tasks stay unevenly spread.
        before = set(world.fsm.state.tasks)
        await world.propose(CreateDeployment("web", Change(spec=spec("web", 6, rebalance=False)), execute=True))
        await world.settle()
        assert set(world.fsm.state.tasks) == before
        world.moved.clear()
        await world.propose(SetMaintenance("n2", enable=True, drain=True))
        await world.settle()
        await world.propose(SetMaintenance("n2", enable=False))
        await world.wait_balanced()
        assert not world.moved
        assert {deployment.status for deployment in world.fsm.state.deployments.values()} == {
            DeploymentStatus.COMPLETED
        }
        nursery.cancel_scope.cancel()


async def test_a_lost_node_is_replaced_within_seconds(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(4), nursery, nodes=4)
        await world.open()
        await world.propose(DeployApp(spec("web", 8)))
        await world.settle()
        world.nodes["n3"].stop(power=True)
        with trio.fail_after(8):
            await world.containers_reach(8)
        assert world.fsm.state.nodes["n3"].status is NodeStatus.LOST
        assert set(world.pings) == {"n3"}
        nursery.cancel_scope.cancel()


async def test_a_restarting_daemon_keeps_its_tasks_during_the_grace_period(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(5), nursery, nodes=4)
        await world.open()
        await world.propose(DeployApp(spec("web", 8)))
        await world.settle()
        before = dict(world.nodes["n3"].containers)
        world.nodes["n3"].restart()
        await trio.sleep(55)
        assert world.fsm.state.nodes["n3"].status is NodeStatus.RESTARTING
        await world.nodes["n3"].start()
        await world.settle()
        assert world.nodes["n3"].containers == before
        world.nodes["n3"].restart()
        await trio.sleep(65)
        assert world.fsm.state.nodes["n3"].status is NodeStatus.LOST
        assert not list(world.fsm.state.list_node_tasks("n3"))
        nursery.cancel_scope.cancel()


async def test_a_mass_node_loss_pauses_rescheduling_until_a_majority_is_stable(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(6), nursery, nodes=10)
        await world.open()
        await world.propose(DeployApp(spec("web", 30)))
        await world.settle()
        victims = [world.nodes[f"n{i}"] for i in range(5, 9)]
        for node in victims:
            node.stop(power=False)
        await trio.sleep(8)
        state = world.fsm.state
        assert "mass-node-loss" in state.alerts
        assert sum(len(list(state.list_node_tasks(node.id))) for node in victims) == 12
        await victims[0].start()
        await trio.sleep(30)
        state = world.fsm.state
        assert set(state.alerts) == {f"node-lost.{node.id}" for node in victims[1:]}
        assert not any(list(state.list_node_tasks(node.id)) for node in victims[1:])
        assert len(list(state.list_node_tasks(victims[0].id))) >= 3
        nursery.cancel_scope.cancel()
