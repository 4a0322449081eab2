"""Tests that the event reference describes what the state machine emits."""

import random

import msgspec
import pytest

from api.events.feed import GAP
from api.events.payload_schemas import EVENTS
from consensus import commands
from consensus.model.backup_policy import PointReport
from consensus.model.event import EventType
from consensus.model.node_pool import NodePoolReport
from consensus.model.volume_copies import make_unique_engine_name
from tests.api.populated_world import PopulatedWorld
from tests.api.seeding import Seeded
from tests.consensus.making import Feed
from tests.consensus.random_commands import random_command


def test_every_event_type_is_described():
    assert set(EVENTS) == {*EventType, GAP}, "describe it in api/events/payload_schemas.py"


async def cause_rare_events(world):
    """Random commands cause these seldom or never."""
    await world.send("POST", "/security/scan", {"image": "scanned:1"})
    number = (await world.send("POST", "/backup-schedules/demo/run"))["number"]
    await world.do(commands.EndBackup("demo", number, error="no room"))
    async with world.cleanup:
        await world.add_backups()
    await world.do(commands.BeginStackBackup("shop", 1))
    await world.do(commands.EndStackBackup("shop", world.fsm.state.stack_backups["shop"].running.point, PointReport()))
    await world.do(commands.RemoveTasks(task_ids=[world.values["container"]], preempted_by="db"))
    await world.do(commands.AnnounceHolder("10.0.0.50", "node-2"))
    await world.do(commands.ReportNodePool(NodePoolReport(name="demo", message="full")))
    await world.do(commands.RequestCertificate("refused.example", "default", "acme"))
    (key,) = (key for key in world.fsm.state.certificates if key.endswith("refused.example"))
    await world.do(commands.ReportOrder(key, failure="refused"))
    await world.copy("moved")
    await world.do(commands.BeginHandover("moved", "node-2"))
    group, names = (
        world.find_group("moved"),
        {"moved": make_unique_engine_name("c1", "node-2", "moved", "moved", pooled=True)},
    )
    await world.do(commands.StopForHandover(group.id, group.epoch, group.handover.since_s))
    await world.do(commands.FinishHandover(group.id, group.epoch, group.handover.since_s, names))
    await world.copy("files")
    await world.lose("node-1")
    await world.delay_failover("files", "waiting")
    await world.finish_failover("files", "node-2")


@pytest.mark.slow
async def test_events_have_exactly_the_described_fields():
    world = await PopulatedWorld.create()
    await Seeded(world, "seeded").make()
    await cause_rare_events(world)
    feed, rng = Feed(world.fsm, session="random"), random.Random(1)
    for _ in range(4000):
        feed(random_command(rng, feed.state))
    seen, position = set(), world.fsm.events.position_before_oldest
    while events := world.fsm.events.read_after(position):
        position = events[-1].position
        for event in events:
            kind, data = EVENTS[event.type][0], msgspec.to_builtins(event.data)
            assert msgspec.to_builtins(msgspec.convert(data, kind)) == data, event.type
            seen.add(kind)
    unseen = [str(name) for name, (kind, _) in EVENTS.items() if kind not in seen]
    assert unseen == [GAP], f"let this test cause one of each: {unseen}"
