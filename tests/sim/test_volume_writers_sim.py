"""Tests that a database volume never has two writers while nodes are lost, drained and partitioned.

Two databases must never write to one volume, and all must run again in the end
(consensus/queries/volumes/single_writer_rule.py). A failure prints its seed.
"""

import random
from typing import Any

import pytest
import trio
import trio.testing

from consensus import commands as c
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change
from consensus.model.mounts import VolumeMount
from consensus.model.task import TaskState
from consensus.model.update_strategy import BlueGreen, Canary, RollingUpdate, Simple, Strategy
from consensus.model.volume import Volume
from tests.consensus.making import spec
from tests.sim.orchestrator_world import World
from tests.sim.test_many_rollouts_sim import BAD
from tests.sim.trouble import KINDS, RandomFaults

TROUBLE = RandomFaults(
    times=60, per_s=0.2, changes=0.7, kinds=(*KINDS, "drain", "taint"), at_once=2, longest_s=30, longest_restart_s=70
)
VOLUMES = {
    "local": {},
    "nas": {"type": "nfs", "server": "nas", "path": "/x"},
    "own": {"type": "hostpath", "path": "/srv"},
}


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


def database(volume: str, number: int) -> AppSpec:
    """The database of a volume that `number` others, of other names, have used before."""
    return spec(f"on-{volume}-{number}", cpu=0.1, volumes=[VolumeMount(volume, "/data")])


class Writers:
    """Records whenever two databases write to the same data, after each entry and each change on a node."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.conflicts: list[str] = []
        self.started: set[str] = set()

    async def watch(self) -> None:
        while True:
            self._check()
            await self.world.newer_than(self.world.version)

    def _check(self) -> None:
        writing: dict[tuple[str, str], list[str]] = {}
        for node in self.world.nodes.values():
            for task_id, status in node.containers.items():
                if status.state is TaskState.RUNNING:
                    self.started.add(task_id)
                    for volume in node.writes[task_id]:
                        writing.setdefault((volume, "" if volume == "nas" else node.id), []).append(task_id)
        self.conflicts += [
            f"{' and '.join(task_ids)} write {where}" for where, task_ids in writing.items() if task_ids[1:]
        ]


def _random_strategy(rng: random.Random) -> Strategy | None:
    common: dict[str, Any] = {"progress_deadline": "30s", "on_failure": rng.choice([None, "continue"])}
    strategies = [
        None,
        Simple(**common),
        RollingUpdate(**common),
        RollingUpdate(order="stop-first", **common),
        RollingUpdate(max_surge=1, max_unavailable=0, **common),
        BlueGreen(verification_timeout="30s"),
        Canary(interval="2s", progress_deadline="30s"),
    ]
    return rng.choice(strategies)


async def _make_random_change(world: World) -> None:
    rng, state = world.rng, world.fsm.state
    app = rng.choice(sorted(state.apps))
    match rng.choice(["deploy", "deploy", "restart", "restart", "back", "stop", "renew", "renew", "term"]):
        case "deploy":
            change = Change(image=rng.choice(["v1", "v2", *BAD]))
            await world.propose(c.CreateDeployment(app, change, _random_strategy(rng), execute=True))
        case "restart":
            await world.propose(c.RestartApp(app))
        case "back":
            own = [one for one in state.deployments.values() if one.app == app]
            if own:
                await world.propose(c.RollbackDeployment(rng.choice(own).id))
        case "stop":
            await world.propose(c.ScaleApp(app, 0))
            await trio.sleep(rng.choice([0, 0, 3]))
            await world.propose(c.ScaleApp(app, 1))
        case "renew":
            volume, number = app.split("-")[1:]
            # After an app is deleted, its replica on a lost node may still run, and would share the NFS volume.
            if volume != "nas" or all(node.answers for node in world.nodes.values()):
                await world.propose(c.DeleteApp(app))
                await world.propose(c.DeployApp(database(volume, int(number) + rng.randint(0, 1))))
        case _:
            world.raft.new_term()


async def _repair_all(world: World) -> None:
    while any(app.rollout for app in world.fsm.state.apps.values()):
        await world.newer_than(world.version)
    for app in sorted(world.fsm.state.apps):
        await world.propose(c.CreateDeployment(app, Change(image="good"), RollingUpdate(), execute=True))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 100))])
async def test_a_volume_never_has_two_writers(seed: int, autojump_clock: trio.testing.MockClock) -> None:
    print(f"seed {seed}")
    async with trio.open_nursery() as nursery:
        world = World(random.Random(seed), nursery, nodes=5)
        world.bad_images.update(BAD)
        await world.open()
        writers = Writers(world)
        nursery.start_soon(writers.watch)
        for name, more in VOLUMES.items():
            await world.propose(c.CreateVolume(Volume(name=name, created_at_s=1.0, **more)))
            await world.propose(c.DeployApp(database(name, 0)))
        await world.settle()
        await TROUBLE.run(world, lambda _: _make_random_change(world))
        with trio.fail_after(1000):
            await _repair_all(world)
        await world.settle(timeout_s=1000)
        assert not writers.conflicts, writers.conflicts[:3]
        assert len(writers.started) > 10
        nursery.cancel_scope.cancel()
