"""Tests that autoscaling tracks the load, stabilises, and survives a leader change and a node loss."""

import random

import pytest
import trio
import trio.testing

from consensus.commands import DeployApp
from consensus.model.autoscale import Autoscale
from tests.consensus.making import spec
from tests.sim.orchestrator_world import World


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [7, pytest.param(8, marks=pytest.mark.soak)])
async def test_the_number_of_replicas_scales_with_the_load_and_becomes_stable(
    seed: int, autojump_clock: trio.testing.MockClock
) -> None:
    print(f"seed {seed}")
    rule = Autoscale(min=2, max=12, cpu_target=50, down_window="30s")
    async with trio.open_nursery() as nursery:
        world = World(random.Random(seed), nursery, nodes=4)
        await world.open()
        await world.propose(DeployApp(spec("web", 2, autoscale=rule)))

        def replicas() -> int:
            return world.fsm.state.apps["web"].spec.replicas

        await world.settle()
        for cores, expected in ((3.9, 8), (1.2, 3), (20.0, 12), (0.0, 2)):
            world.load.cores["web"] = cores
            await trio.sleep(200)
            assert abs(replicas() - expected) <= (cores not in (0.0, 20.0)), (cores, replicas())
            before, index = replicas(), world.fsm.index
            await trio.sleep(600)
            assert (replicas(), world.fsm.index) == (before, index), "the number of replicas must be stable"
            await world.settle()
        world.load.cores["web"] = 2.0
        world.raft.new_term()
        await trio.sleep(120)
        assert replicas() == 4
        world.nodes["n3"].stop(power=True)
        await trio.sleep(300)
        assert replicas() == 4
        assert len([task for task in world.fsm.state.list_app_tasks("web") if task.serving]) == 4
        nursery.cancel_scope.cancel()
