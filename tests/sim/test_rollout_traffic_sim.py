"""Tests the traffic shares after every log entry, while each deployment strategy is interrupted in each state."""

import itertools
import random
from collections import Counter
from fractions import Fraction

import pytest
import trio

from consensus.commands import CreateDeployment, DeployApp, PromoteDeployment, RollbackDeployment
from consensus.model.app_spec import AppSpec, Port
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Variant
from runtime.network.weights import compute_weights
from tests.sim.orchestrator_world import World

pytestmark = pytest.mark.slow


def make_test(*percentages, **fields):
    return ABTesting(variants=[Variant(image=f"new-{each}", percentage=each) for each in percentages], **fields)


STRATEGIES = {
    "rolling": RollingUpdate(),
    "surge": RollingUpdate(max_surge="100%"),
    "unavailable": RollingUpdate(max_surge=1, max_unavailable=2),
    "stop-first": RollingUpdate(order="stop-first"),
    "simple": Simple(),
    "blue-green": BlueGreen(keep_old="5s"),
    "blue-green-without-standby": BlueGreen(keep_old=0),
    "canary": Canary(steps=[5, 60, 95], interval="2s"),
    "ab": make_test(5, 10, duration="2s"),
    "ab-without-old": make_test(5, 95, duration="2s"),
}


def measure_shares(state):
    """Return the share of requests by image, for the images that serve."""
    tasks = [task for task in state.list_app_tasks("web") if state.takes_traffic(task)]
    weights, shares = compute_weights(state, state.services["web"], tasks, 0), Counter()
    for task, weight in zip(tasks, weights, strict=True):
        shares[state.resolve_task_spec(task).image] += Fraction(weight, sum(weights))
    return shares


async def start_deployment(nursery, strategy, replicas):
    """Start a deployment. Return the world, the deployment's ID, and a list that receives every later state."""
    world, states = World(random.Random(replicas), nursery, nodes=2), []
    await world.open()
    await world.propose(DeployApp(AppSpec(name="web", replicas=replicas, image="old", ports=[Port(80)])))
    await world.settle()
    world.fsm.add_outcome_listener(lambda *_: states.append(world.fsm.state))
    outcome = await world.propose(CreateDeployment("web", Change(image="new"), strategy, execute=True))
    return world, outcome.deployment_id, states


async def run_until(world, key, condition=lambda: False):
    with trio.fail_after(600):
        while not (condition() or world.fsm.state.deployments[key].status.finished):
            await world.newer_than(world.version)


async def roll_back_after(entries, strategy, replicas):
    """Return the shares before and during the rollback, and whether the deployment had completed."""
    async with trio.open_nursery() as nursery:
        world, key, states = await start_deployment(nursery, strategy, replicas)
        await run_until(world, key, lambda: len(states) >= entries)
        await world.propose(RollbackDeployment(key))
        await run_until(world, key)
        nursery.cancel_scope.cancel()
    statuses = [state.deployments[key].status for state in states]
    first = statuses.index(DeploymentStatus.ROLLING_BACK)
    return [measure_shares(state) for state in states[first - 1 :]], statuses[first - 1].finished


@pytest.mark.parametrize("replicas", [2, *(pytest.param(count, marks=pytest.mark.soak) for count in (1, 3, 5, 9))])
@pytest.mark.parametrize("name", STRATEGIES)
async def test_a_rollback_never_increases_the_traffic_share_of_a_rejected_revision(name, replicas, autojump_clock):
    strategy = STRATEGIES[name]
    for entries in itertools.count(1):
        (before, *later), had_completed = await roll_back_after(
            entries, strategy, max(replicas, getattr(strategy, "min_replicas", 1))
        )
        assert later[-1] == {"old": 1}
        for shares in later:
            if "old" in shares:
                assert all(shares[image] <= before[image] for image in shares.keys() - {"old"}), (
                    entries,
                    before,
                    shares,
                )
        if had_completed:
            break


@pytest.mark.parametrize(
    ("strategy", "command", "rejected"),
    [
        (Canary(percentage=5, promotion="manual"), RollbackDeployment, "new"),
        (make_test(10, 5, duration="1h"), lambda key: PromoteDeployment(key, variant="a"), "new-5"),
    ],
)
async def test_a_small_rejected_revision_loses_all_requests_at_once(
    strategy, command, rejected, nursery, autojump_clock
):
    world, key, states = await start_deployment(nursery, strategy, 3)
    await trio.sleep(30)
    assert measure_shares(world.fsm.state)[rejected] == Fraction(5, 100)
    states.clear()
    await world.propose(command(key))
    await run_until(world, key)
    assert {measure_shares(state)[rejected] for state in states} == {0}
