"""Tests that volume passwords stored in plain text by earlier versions are encrypted after the upgrade."""

import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from hivemind.credentials.mount_password_encryption import POLL_INTERVAL_S, MountPasswordSealer
from tests.api.conftest import World
from tests.runtime.volumes.test_passwords import KEYS, create_with

FILMS = Volume(
    name="films",
    type="network",
    filesystem="cifs",
    server="nas",
    path="/films",
    mount_options="username=ann,password=tulip",
    created_at_s=1.0,
)


async def test_the_password_is_absent_from_backups_but_still_passed_to_the_engine(autojump_clock):
    world = World()
    await world.found(feature_level=3)
    photos = replace(FILMS, name="photos", mount_options="guest")
    for volume in (FILMS, photos):
        await world.propose(c.CreateVolume(volume))
    sealer = MountPasswordSealer(world.fsm, world.proposer, leads=lambda: True, seal=KEYS.seal)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sealer.run)
        await trio.sleep(1.5 * POLL_INTERVAL_S)
        assert b"tulip" in world.fsm.freeze()(), "older nodes must be able to mount the volume"
        facts = replace(world.fsm.state.nodes["node-1"].facts, feature_level=LEVEL)
        await world.propose(c.StartNode(node_id="node-1", boot_id="b2", facts=facts))
        await world.propose(c.RaiseFeatureLevel(LEVEL))
        await trio.sleep(POLL_INTERVAL_S)
        index = world.fsm.index
        await trio.sleep(POLL_INTERVAL_S)
        nursery.cancel_scope.cancel()
    volumes = world.fsm.state.volumes
    assert b"tulip" not in world.fsm.freeze()()
    assert (await create_with(KEYS, volumes["films"]))["o"] == "addr=nas,username=ann,password=tulip"
    assert (volumes["photos"], world.fsm.index) == (photos, index)


async def test_a_new_volume_with_the_same_name_does_not_inherit_the_password():
    world = World()
    await world.found()
    await world.propose(c.CreateVolume(replace(FILMS, created_at_s=2.0)))
    assert isinstance(await world.propose(c.SealMountOptions("films", FILMS.created_at_s, b"old")), Refusal)
    assert world.fsm.state.volumes["films"].access is None
