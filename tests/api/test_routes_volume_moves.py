"""Tests the routes that move pooled volumes. The tests act as the writer node."""

from contextlib import asynccontextmanager

import pytest
import trio

from consensus import commands
from consensus.model.volume_copies import make_unique_engine_name
from consensus.model.volume_group import StoragePoolReport
from tests.api.copied_volumes import CopyWorld, mount


@pytest.fixture
async def world() -> CopyWorld:
    return await CopyWorld().start()


async def deploy(admin, world, *volumes):
    status, answer = await admin.send("POST", "/deploy", {"name": "db", "image": "db", "volumes": mount(*volumes)})
    assert status == 201, answer


@asynccontextmanager
async def moving(admin, world, node="node-2"):
    """Yields a list, which has the status and the answer after the block."""
    result = []

    async def send():
        result.extend(await admin.send("POST", "/volumes/data/move", {"node": node}))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        with trio.fail_after(10):
            while not any(group.handover for group in world.fsm.state.volume_groups.values()):
                await world.fsm.watch.wait_past_index(world.fsm.watch.index)
        await trio.testing.wait_all_tasks_blocked()
        assert not result
        yield result


async def finish_handover(world):
    group = world.find_group("data")
    names = {name: make_unique_engine_name("c1", group.handover.to, name, "moved", pooled=True) for name in group.keys}
    await world.do(commands.StopForHandover(group.id, group.epoch, group.handover.since_s))
    await world.do(commands.FinishHandover(group.id, group.epoch, group.handover.since_s, names))


async def test_a_volume_in_use_moves_with_co_mounted_volumes_and_responds_when_done(admin, world):
    for name in ("data", "logs"):
        await world.fill(name, pooled=True)
    await deploy(admin, world, "data", "logs")
    world.volumes.held["node-2", "data"] = b"rows"
    async with moving(admin, world) as result:
        await finish_handover(world)
    status, answer = result
    assert (status, answer["node_id"], answer["message"]) == (200, "node-2", "Volume moved from node-1, with logs")
    assert (answer["name"], answer["bytes"], answer["files"]) == ("data", 4, 1)
    assert world.fsm.state.volumes["logs"].node_id == "node-2"


async def test_a_cancelled_move_is_refused_with_the_reason(admin, world):
    await world.copy("data")
    assert (await admin.send("DELETE", "/volumes/data/move"))[0] == 409
    async with moving(admin, world, "node-3") as result:
        assert (await admin.send("POST", "/volumes/data/move", {"node": "node-2"}))[0] == 409
        assert (await admin.send("DELETE", "/volumes/data/move"))[0] == 200
    assert result[0] == 409
    assert "was not moved to node node-3: a user cancelled the move" in str(result[1])
    assert world.fsm.state.volumes["data"].node_id == "node-1"


async def test_a_move_started_by_a_drain_is_cancelled_only_with_the_drain(admin, world):
    await world.copy("data")
    await world.do(commands.SetMaintenance(node_id="node-1", enable=True, drain=True))
    await world.do(commands.BeginHandover("data", "node-2", "drain"))
    status, answer = await admin.send("DELETE", "/volumes/data/move")
    assert status == 409
    assert "`hivemind node activate node-1`" in str(answer)
    (remaining,) = (await admin.get("/nodes/node-1"))["drain"]["remaining"]
    assert (remaining["id"], remaining["app"], remaining["volume"]) == ("data", "", "data")
    await finish_handover(world)
    drain = (await admin.get("/nodes/node-1"))["drain"]
    assert drain["remaining"] == []
    assert drain["copies"][0].startswith("no other node can take the replica of volume data")


@pytest.mark.parametrize(("pooled", "named"), [((), ("data", "logs")), (("data",), ("logs",))])
async def test_the_refusal_names_the_volumes_that_must_go_into_the_pool(admin, world, pooled, named):
    for name in ("data", "logs"):
        await world.fill(name, **({"pooled": True} if name in pooled else {}))
    await deploy(admin, world, "data", "logs")
    status, answer = await admin.send("POST", "/volumes/data/move", {"node": "node-2"})
    assert status == 409
    assert tuple(name for name in ("data", "logs") if f"`hivemind volume update {name} " in str(answer)) == named


async def test_an_unused_volume_moves_to_a_node_without_a_pool_unless_it_is_replicated(admin, world):
    await world.do(commands.ReportPool(StoragePoolReport(node_id="node-3", problem="no btrfs")))
    await world.fill("plain", pooled=True)
    world.volumes.held["node-1", "plain"] = b"rows"
    await world.copy("data")
    assert (await admin.send("POST", "/volumes/plain/move", {"node": "node-3"}))[0] == 200
    status, answer = await admin.send("POST", "/volumes/data/move", {"node": "node-3"})
    assert status == 409
    assert "no btrfs" in str(answer)
