"""Tests how the leader maintains cluster images in the backup repository."""

import pytest
import trio

from consensus import commands
from consensus.model.backup import DirectoryTarget
from consensus.model.node import NodeStatus
from consensus.model.recovery_point import RepositoryAccess
from hivemind.credentials.sealing import MemberKeys
from hivemind.recovery.lost_images import LostImageReloader
from hivemind.recovery.state_backups import StateBackupUploader
from runtime.backups.repository.image_blobs import ImageBlobReader
from runtime.stores.store import StoreError
from tests.runtime.registry.registries import Registries
from tests.support.repositories import back_up, make_repository


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "holders"),
    [
        (commands.RemoveNode("n1", force=True), ["n2"]),
        (commands.SetNodeStatus(node_id="n1", expected=NodeStatus.READY, status=NodeStatus.LOST), ["n1", "n2"]),
    ],
    ids=["removed", "lost"],
)
async def test_images_are_kept_while_referenced_and_lost_ones_are_restored(tmp_path, nursery, loss, holders):
    world, repository = Registries(tmp_path, nursery), await make_repository(tmp_path / "repository")
    propose, first, second = world.proposer.propose, world.nodes["n1"], world.nodes["n2"]
    await propose(commands.SetBackupPolicy(RepositoryAccess(target=DirectoryTarget(path="/b"), key_sealed=b""), "id"))
    await world.join("n1")
    digests = {name: await first.push(name, name.encode()) for name in ("current", "in-point", "unused")}
    blobs = {name: set(world.image(f"{name}:1").current.blobs) for name in digests}
    backups = StateBackupUploader(world.fsm, world.proposer, lambda: repository, first.content, MemberKeys(list), {})
    await backups._save_images()
    point = await back_up(repository, "shop", {}, images=tuple(blobs["in-point"]))
    for name in ("in-point", "unused"):
        await propose(commands.RemoveImageName("shop", f"{name}:1"))
        await propose(commands.ForgetImages({f"shop/{name}:1": [digests[name]]}))

    (manifest,) = tmp_path.glob(f"repository/**/shop.{point.id}")
    (damaged := manifest.with_name(f"blog.{point.id}")).write_bytes(b"damaged")
    with pytest.raises(StoreError, match="unreadable recovery point"):
        await backups._prune()
    assert blobs["unused"] <= await ImageBlobReader(repository).list_digests()
    damaged.unlink()
    await backups._prune()
    assert await ImageBlobReader(repository).list_digests() == blobs["current"] | blobs["in-point"]

    await world.join("n2")
    await propose(loss)
    nursery.start_soon(
        LostImageReloader("n2", world.fsm, world.proposer, lambda: repository, second.content).run_as_leader, 1
    )
    with trio.fail_after(30):
        await world.fsm.watch.wait_until(lambda: world.holders("current:1") == holders)
    assert second.blobs == blobs["current"]
