"""Tests that a locked-out machine cannot read new secrets from log entries that it still receives."""

from typing import Any

from consensus.commands import AddNode
from consensus.model.cluster import Cluster
from tests.api.conftest import World
from tests.consensus.making import facts


class RecordingWorld(World):
    """Keeps the cluster's row from the moment before the member key was replaced."""

    with_old_key: Cluster | None = None

    async def _rotate_member_key(self) -> str:
        self.with_old_key = self.fsm.state.cluster
        return await super()._rotate_member_key()


async def test_no_secret_encrypted_with_the_old_member_key_stays_in_use(make_client: Any) -> None:
    world = RecordingWorld()
    await world.found()
    await world.proposer.propose(AddNode("stolen", facts(9)))
    first = world.fsm.state.cluster
    admin = make_client(world, await world.login())
    status, answer = await admin.send("POST", "/nodes/stolen/lock-out", {"force": True})
    assert status == 200, answer
    old, new = world.with_old_key, world.fsm.state.cluster
    assert first is not None
    assert old is not None
    assert new is not None
    assert old.join_secret_hash != first.join_secret_hash, "the machine could join and fetch the new keys"
    assert new.join_secret_hash != old.join_secret_hash
    assert new.token_key_sealed != old.token_key_sealed
