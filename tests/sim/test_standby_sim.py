"""Tests that some replicas always serve during blue-green updates and rollbacks in any order, under virtual time."""

import random
from collections.abc import Set
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.update_strategy import BlueGreen, RollingUpdate, Strategy
from tests.consensus.making import spec
from tests.sim.orchestrator_world import World


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


def _random_strategy(rng: random.Random) -> Strategy:
    if rng.random() < 0.2:
        return RollingUpdate(progress_deadline="40s")
    return BlueGreen(
        keep_old=rng.choice([0, "5s", "20s", "60s"]),
        promotion=rng.choice([None, None, "manual"]),
        verification_timeout="40s",
        on_failure=rng.choice([None, "pause"]),
        hooks=Hooks(pre=Hook(command="x", retries=3)) if rng.random() < 0.2 else None,
    )


def _random_command(world: World, rng: random.Random) -> c.AnyCommand:
    """What a user, or the leader, might do next."""
    state = world.fsm.state
    app = state.apps["web"]
    kind = rng.choice(["image", "back", "back", "back", "scale", "restart", "promote", "undo"])
    if kind == "image":
        return c.CreateDeployment("web", Change(image=rng.choice("abc")), _random_strategy(rng), execute=True)
    if kind == "scale":
        return c.ScaleApp("web", rng.randint(1, 6))
    if kind == "restart":
        return c.RestartApp("web")
    if kind == "promote" and app.rollout:
        return c.PromoteDeployment(app.rollout)
    if kind == "undo" and state.deployments:
        return c.RollbackDeployment(rng.choice(sorted(state.deployments)))
    before = replace(state.specs["web", rng.choice(app.history[-3:]).revision], replicas=app.spec.replicas)
    return c.CreateDeployment("web", Change(spec=before), _random_strategy(rng), execute=True)


async def _let_end(world: World) -> None:
    """Decide for the deployments that wait for a user, until none goes on."""
    while (deployment := world.fsm.state.find_active_deployment(world.fsm.state.apps["web"])) is not None:
        if deployment.status is DeploymentStatus.PAUSED:
            await world.propose(c.RollbackDeployment(deployment.id))
        elif deployment.strategy.manual:
            await world.propose(c.PromoteDeployment(deployment.id))
        await trio.sleep(5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(10, 80))])
async def test_an_app_keeps_serving_through_standby_transitions(seed: int, autojump_clock: Any) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    async with trio.open_nursery() as nursery:
        world = World(rng, nursery, nodes=5)
        await world.open()
        await world.propose(c.DeployApp(spec("web", rng.randint(1, 6))))
        await world.settle()

        gaps: list[int] = []

        def look(apps: Set[str]) -> None:
            state = world.fsm.state
            if "web" in apps and not any(map(state.takes_traffic, state.list_app_tasks("web"))):
                gaps.append(world.fsm.index)

        world.fsm.add_app_change_listener(look)
        for _ in range(30):
            await trio.sleep(rng.expovariate(0.3))
            await world.propose(_random_command(world, rng))
            if rng.random() < 0.1:
                world.raft.new_term()
        with trio.fail_after(1500):
            await _let_end(world)
        await world.settle()
        assert not gaps
        assert not [one for one in world.fsm.state.deployments.values() if "fail" in one.message]
        nursery.cancel_scope.cancel()
