"""Tests that data in an image's `VOLUME` survives every operation that replaces a replica.

The state machine, the orchestrator and the agents are real. Each start of a database must find all rows that its slot
has had, and two must never write to one volume. A failure prints its seed.
"""

import errno
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, get_args

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import ANONYMOUS_VOLUMES, LEVEL
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.mounts import ScratchMount, VolumeMount
from consensus.model.node import NodeStatus, Taint
from consensus.model.side_container import SideContainer
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Strategy, Variant
from consensus.outcomes import Recorded, Refusal
from consensus.queries.apps.lost_replicas import GRACE_S
from consensus.queries.nodes.drain import measure_drain_progress
from runtime.volumes.copying import engine_volume_copy
from tests.sim.data_world import DATA, DataWorld
from tests.support.jumping_clock import clock_without_threads

STRATEGIES: dict[str, Strategy] = {
    "simple": Simple(),
    "rolling": RollingUpdate(),
    "stop-first": RollingUpdate(order="stop-first"),
    "start-first": RollingUpdate(order="start-first", max_surge="100%"),
    "blue-green": BlueGreen(keep_old="1s"),
    "canary": Canary(interval="2s"),
    "ab": ABTesting(
        duration="2s", variants=[Variant(image="db-a", percentage=50), Variant(image="db-b", percentage=50)]
    ),
}
SHAPES: dict[str, AppSpec] = {
    "one replica": AppSpec(name="db", replicas=1, image="db-1"),
    "three replicas": AppSpec(name="db", replicas=3, image="db-1"),
    "global": AppSpec(name="db", replicas=1, image="db-1", mode="global"),
    "keep_lost": AppSpec(name="db", replicas=2, image="db-1", keep_lost=True),
    "declared": AppSpec(name="db", replicas=1, image="web", anonymous_volumes=[DATA]),
    "sidecar": AppSpec(name="db", replicas=1, image="db-1", sidecars=[SideContainer(name="cache", image="db-side")]),
}


@pytest.fixture
def autojump_clock(monkeypatch: pytest.MonkeyPatch) -> trio.testing.MockClock:
    monkeypatch.setattr(os, "sync", lambda: None)
    return clock_without_threads(monkeypatch)


@asynccontextmanager
async def open_running_world(
    folder: Path, *specs: AppSpec, seed: int = 0, level: int = LEVEL
) -> AsyncIterator[DataWorld]:
    print(f"seed {seed}")
    async with trio.open_nursery() as nursery:
        world = DataWorld(random.Random(seed), nursery, folder, nodes=4, level=level)
        await world.open()
        # The simulated leader is never lost, and cannot hand over its leadership when it is drained.
        await propose_expecting_success(
            world, c.LabelNode("n0", labels={}, taints=[Taint(key="leader", effect="NoSchedule")])
        )
        for each in specs:
            await propose_expecting_success(world, c.DeployApp(each))
        await world.settle()
        yield world
        assert not world.conflicts
        nursery.cancel_scope.cancel()


async def propose_expecting_success(world: DataWorld, command: c.AnyCommand) -> Any:
    outcome = await world.propose(command)
    assert not isinstance(outcome, Refusal), outcome
    return outcome


async def start_update(world: DataWorld, strategy: Strategy | None = None, **change: Any) -> str:
    """Start a deployment, by default one that changes a variable, and return its id."""
    change = change or {"environment": {"RELEASE": str(world.fsm.index)}}
    recorded: Recorded = await propose_expecting_success(
        world, c.CreateDeployment("db", Change(**change), strategy, execute=True)
    )
    return recorded.deployment_id


def get_first_replica_node(world: DataWorld) -> Any:
    """The node of the first replica."""
    return world.nodes[world.fsm.state.list_app_tasks("db")[0].node_id or ""]


# -- the ways in which a replica is replaced, or starts again

Way = Callable[[DataWorld], Awaitable[None]]
WAYS: dict[str, Way] = {}


def scenario(function: Way) -> Way:
    WAYS[function.__name__] = function
    return function


def _updating(strategy: Strategy, image: str) -> Way:
    async def run(world: DataWorld) -> None:
        tests = isinstance(strategy, ABTesting)
        if tests and world.fsm.state.apps["db"].spec.replicas < 2:
            return await restart(world)
        deployment = await start_update(
            world, replace(strategy, progress_deadline="40s"), **({"image": image} if image else {})
        )
        await world.settle()
        ended = DeploymentStatus.ROLLED_BACK if image and not tests else DeploymentStatus.COMPLETED
        assert world.fsm.state.deployments[deployment].status is ended
        return None

    return run


for _name, _strategy in STRATEGIES.items():
    WAYS[f"update {_name}"] = _updating(_strategy, "")
    WAYS[f"failed update {_name}"] = _updating(_strategy, "db-crashes")


@scenario
async def restart(world: DataWorld) -> None:
    await propose_expecting_success(world, c.RestartApp("db"))


@scenario
async def roll_back(world: DataWorld) -> None:
    deployment = await start_update(world)
    await trio.sleep(world.rng.choice([0, 1, 3, 60]))
    await propose_expecting_success(world, c.RollbackDeployment(deployment))


@scenario
async def update_to_a_missing_image(world: DataWorld) -> None:
    await start_update(world, Simple(progress_deadline="20s"), image="missing")


@scenario
async def update_to_an_image_without_volume_and_back(world: DataWorld) -> None:
    image = world.fsm.state.apps["db"].spec.image
    await start_update(world, image="stateless")
    await world.settle()
    await _move_first(world)
    await start_update(world, image=image)


@scenario
async def stop_and_start(world: DataWorld) -> None:
    app = world.fsm.state.apps["db"]
    if app.spec.is_global:
        return await drain_and_return(world)
    await propose_expecting_success(world, c.ScaleApp("db", 0))
    await trio.sleep(world.rng.choice([0, 20]))
    await propose_expecting_success(world, c.ScaleApp("db", app.spec.replicas))
    return None


@scenario
async def preempt(world: DataWorld) -> None:
    await propose_expecting_success(
        world, c.RemoveTasks([task.id for task in world.fsm.state.list_app_tasks("db")], "other")
    )


@scenario
async def crash(world: DataWorld) -> None:
    engine = get_first_replica_node(world).engine
    for engine_id in list(engine.containers):
        engine.die(engine_id)


@scenario
async def remove_containers_by_hand(world: DataWorld) -> None:
    engine = get_first_replica_node(world).engine
    for engine_id in list(engine.containers):
        await engine.remove(engine_id, force=True)


@scenario
async def restart_the_daemon_in_an_update(world: DataWorld) -> None:
    node = get_first_replica_node(world)
    await start_update(world)
    await trio.sleep(world.rng.uniform(0, 3))
    node.restart()
    await trio.sleep(1)
    await node.start()


@scenario
async def reboot(world: DataWorld) -> None:
    node = get_first_replica_node(world)
    node.restart()
    node.stop(power=True)
    await trio.sleep(0.4)
    await node.start()


@scenario
async def rebalance(world: DataWorld) -> None:
    await _move_first(world)
    await restart(world)


async def _move_first(world: DataWorld) -> None:
    task = world.fsm.state.list_app_tasks("db")[0]
    await propose_expecting_success(
        world, c.MoveTask(task.id, min(set(world.nodes) - {"n0", task.node_id}), "to share the load")
    )
    await world.settle()


@scenario
async def drain_and_return(world: DataWorld) -> None:
    node_id = get_first_replica_node(world).id
    await propose_expecting_success(world, c.SetMaintenance(node_id, enable=True, drain=True))
    await trio.sleep(20)
    await propose_expecting_success(world, c.SetMaintenance(node_id, enable=False))
    await restart(world)


@scenario
async def taint_and_return(world: DataWorld) -> None:
    node_id = get_first_replica_node(world).id
    await propose_expecting_success(
        world, c.LabelNode(node_id, labels={}, taints=[Taint(key="away", effect="NoExecute")])
    )
    await trio.sleep(20)
    await propose_expecting_success(world, c.LabelNode(node_id, labels={}, taints=[]))
    await restart(world)


async def _run_scenario(world: DataWorld, name: str) -> None:
    print(name)
    before = len(world.starts)
    await WAYS[name](world)
    await world.settle()
    # A rollback that comes at once leaves the old container running.
    may_start_none = "failed update" in name or name == "roll_back"
    assert len(world.starts) > before or may_start_none, f"{name} has started no container"
    assert not world.lost_rows(per_node=world.fsm.state.apps["db"].spec.is_global), name


def test_the_scenarios_cover_all_rollout_strategies() -> None:
    assert {type(strategy) for strategy in STRATEGIES.values()} == set(get_args(Strategy))


@pytest.mark.soak_after(2)
@pytest.mark.slow
@pytest.mark.parametrize(("shape", "seed"), [(shape, seed) for seed in range(10) for shape in SHAPES])
async def test_no_row_is_lost(shape: str, seed: int, tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    async with open_running_world(tmp_path, SHAPES[shape], seed=seed) as world:
        for name in world.rng.sample(sorted(WAYS), len(WAYS)):
            await _run_scenario(world, name)


async def _upgrade(world: DataWorld) -> None:
    for node in world.nodes.values():
        node.restart()
        node.facts = replace(node.facts, feature_level=LEVEL)
        await node.start()
    while world.fsm.state.feature_level < LEVEL:
        await world.newer_than(world.version)


RELEASED = {
    "image": SHAPES["three replicas"],
    "sidecar": SHAPES["sidecar"],
    "compose": AppSpec(
        name="db", replicas=1, image="web", labels={STACK_LABEL: "shop"}, scratch=[ScratchMount(mount_path=DATA)]
    ),
}


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in ("update rolling", "stop_and_start", "crash") else pytest.mark.soak)
        for name in sorted(WAYS)
    ],
)
@pytest.mark.parametrize("shape", RELEASED)
async def test_containers_of_released_versions_keep_their_data(
    shape: str, name: str, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    async with open_running_world(tmp_path, RELEASED[shape], level=ANONYMOUS_VOLUMES - 1) as world:
        assert not world.fsm.state.volumes
        await _upgrade(world)
        await trio.sleep(1)
        await _run_scenario(world, name)
        await _run_scenario(world, "restart")
        state = world.fsm.state
        assert not state.volume_adoptions
        assert sum(len(node.engine.volumes) for node in world.nodes.values()) == len(state.volumes)


@pytest.mark.parametrize("restored", [False, True])
async def test_a_copy_that_fails_starts_nothing_and_deletes_nothing(
    restored: bool, tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a user restores the volume meanwhile, the late copy must not overwrite it."""

    def full_disk(source: Path, target: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async with open_running_world(tmp_path, SHAPES["one replica"], level=ANONYMOUS_VOLUMES - 1) as world:
        await _upgrade(world)
        await trio.sleep(1)
        with monkeypatch.context() as patch:
            patch.setattr(engine_volume_copy, "copy_contents", full_disk)
            await restart(world)
            await trio.sleep(120)
            (task,) = world.fsm.state.tasks.values()
            assert "No space left on device" in task.message
            assert (len(world.starts), world.stored_rows()) == (1, {"row-0"})
            if restored:
                (copy,) = world.fsm.state.live_copies.values()
                await propose_expecting_success(world, c.RenewCopy(copy.volume, copy.node_id, copy.engine_name))
                # Not in a thread: the clock would jump meanwhile, and the replica could start before the write.
                Path(get_first_replica_node(world).engine.volumes[copy.engine_name].path, "rows").write_text("restored")  # noqa: ASYNC240
        await world.settle()
        assert world.starts[-1].found == ["restored" if restored else "row-0"]
        assert "row-0" in world.stored_rows()


@pytest.mark.parametrize("seed", range(4))
async def test_an_update_during_the_upgrade_loses_no_data(
    seed: int, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """The successors may get their nodes before the cluster knows of the data."""
    async with open_running_world(tmp_path, RELEASED["image"], seed=seed, level=ANONYMOUS_VOLUMES - 1) as world:
        await _upgrade(world)
        await _run_scenario(world, "update start-first")


@pytest.mark.parametrize("seed", range(4))
async def test_an_update_before_the_first_start_loses_no_data(
    seed: int, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Both replicas of the slot get a node while none has pulled the image."""
    async with open_running_world(tmp_path, seed=seed) as world:
        await propose_expecting_success(world, c.DeployApp(SHAPES["one replica"]))
        await trio.sleep(0.05)
        await propose_expecting_success(world, c.SetMaintenance(get_first_replica_node(world).id, enable=True))
        await start_update(world)
        await trio.sleep(0.05)
        await propose_expecting_success(world, c.SetMaintenance(get_first_replica_node(world).id, enable=False))
        await world.settle()
        assert not world.lost_rows()
        assert len(world.fsm.state.volumes) == 1


async def test_a_scale_down_keeps_the_oldest_data_in_use(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """A released version may have left the only replica in slot 3."""
    async with open_running_world(tmp_path, RELEASED["image"], level=ANONYMOUS_VOLUMES - 1) as world:
        first, second, _ = world.fsm.state.list_app_tasks("db")
        for task in (first, second):
            world.nodes[task.node_id or ""].engine.die(task.status.engine_id or "")
        while any(world.fsm.state.tasks[task.id].serving for task in (first, second)):
            await world.newer_than(world.version)
        await propose_expecting_success(world, c.ScaleApp("db", 1))
        await world.settle()
        world.starts[:] = [start for start in world.starts if start.slot == 3]
        await _upgrade(world)
        await trio.sleep(1)
        for replicas in (3, 1, 0, 1, 3):
            await propose_expecting_success(world, c.ScaleApp("db", replicas))
            await world.settle()
            assert replicas != 1 or [task.slot for task in world.fsm.state.list_app_tasks("db")] == [3]
        assert not world.lost_rows()


@pytest.mark.slow
async def test_a_lost_node_moves_the_replica_and_keeps_its_data(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    async with open_running_world(tmp_path, SHAPES["one replica"]) as world:
        lost, (volume,) = get_first_replica_node(world), world.fsm.state.volumes
        lost.stop(power=True)
        await trio.sleep(GRACE_S - 10)
        assert get_first_replica_node(world) is lost
        await trio.sleep(40)
        await world.settle()
        assert get_first_replica_node(world) is not lost
        assert world.starts[-1].found == []
        await lost.start()
        await restart(world)
        await trio.sleep(300)
        assert world.stored_rows() == {start.added for start in world.starts}
        assert world.starts[-1].found == ["row-1"]
        assert f"{volume} on {lost.id}" in world.fsm.state.alerts["data-left-behind.db"].message
        # The manual's way back to the earlier data.
        await start_update(world, spec=replace(SHAPES["one replica"], volumes=[VolumeMount(volume, DATA)]))
        await world.settle()
        assert (get_first_replica_node(world), world.starts[-1].found) == (lost, ["row-0"])
        assert not world.fsm.state.alerts


@pytest.mark.parametrize("fields", [{"keep_lost": True}, {"reschedule_after": "10m"}])
async def test_a_replica_that_waits_for_its_node_finds_its_data(
    fields: dict[str, Any], tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    async with open_running_world(tmp_path, replace(SHAPES["one replica"], **fields)) as world:
        lost = get_first_replica_node(world)
        lost.stop(power=True)
        await trio.sleep(30)
        assert world.fsm.state.nodes[lost.id].status is NodeStatus.LOST
        await restart(world)
        await trio.sleep(30)
        await lost.start()
        await world.settle()
        assert world.starts[1:]
        assert not world.lost_rows()


async def test_a_drain_leaves_the_replica_with_its_data(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    async with open_running_world(tmp_path, SHAPES["one replica"]) as world:
        await propose_expecting_success(
            world, c.SetMaintenance(get_first_replica_node(world).id, enable=True, drain=True)
        )
        await trio.sleep(60)
        state = world.fsm.state
        progress = measure_drain_progress(state, state.nodes[get_first_replica_node(world).id])
        assert progress is not None
        (remaining,) = progress.remaining
        assert remaining.blocked
        assert f"the data of volume {min(state.volumes)}" in remaining.message
        assert state.tasks[remaining.task_id].serving


async def test_a_deleted_app_leaves_its_volumes(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    async with open_running_world(tmp_path, SHAPES["one replica"]) as world:
        (volume,) = world.fsm.state.volumes
        assert isinstance(await world.propose(c.DeleteVolume(volume)), Refusal)
        await propose_expecting_success(world, c.DeleteApp("db"))
        await propose_expecting_success(world, c.DeployApp(SHAPES["one replica"]))
        await trio.sleep(300)
        assert (world.starts[-1].found, world.stored_rows()) == ([], {"row-0", "row-1"})
        await propose_expecting_success(world, c.DeleteVolume(volume))
        await trio.sleep(120)
        assert world.stored_rows() == {"row-1"}


async def test_a_manual_blue_green_deployment_waits_for_its_promotion(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    async with open_running_world(tmp_path, SHAPES["one replica"]) as world:
        deployment = await start_update(world, BlueGreen(promotion="manual"))
        await trio.sleep(1000)
        assert len(world.starts) == 1
        await propose_expecting_success(world, c.PromoteDeployment(deployment))
        await world.settle()
        assert world.fsm.state.deployments[deployment].status is DeploymentStatus.COMPLETED
        assert world.starts[-1].found == ["row-0"]


@pytest.mark.parametrize("fields", [{"image": "web"}, {"image": "db-1", "image_volumes": "discard"}])
async def test_apps_without_data_are_updated_without_downtime(
    fields: dict[str, Any], tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    async with open_running_world(tmp_path, AppSpec(name="db", replicas=1, **fields)) as world:
        await start_update(world)
        while world.fsm.state.apps["db"].rollout:
            assert any(task.serving for task in world.fsm.state.list_app_tasks("db"))
            await world.newer_than(world.version)
        await world.settle()
        state = world.fsm.state
        assert not any((state.volumes, state.app_volumes, state.task_volumes))
        assert all(not start.found for start in world.starts)
        assert len(world.stored_rows()) <= 1
