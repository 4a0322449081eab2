"""Tests backup, restore, copy and move of volume data across nodes, with real directories and an in-memory channel."""

import errno
import io
import os
import random
import tarfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from consensus.commands import BindVolume, CreateVolume, DeleteVolume
from consensus.model.backup import BackupSchedule, BackupSpec, DirectoryTarget
from consensus.model.volume import Volume
from consensus.store.persistent_map import Map
from consensus.store.state import State
from runtime.peers.errors import PeerError
from runtime.peers.rpc import NodeRpc
from runtime.volumes import data as data_module
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.gateway import (
    COPY,
    FETCH,
    LIST_STORED_BACKUPS,
    RESTORE_STORED,
    USAGE,
    CopyRequest,
    FetchVolumeRequest,
    RestoreStoredBackupRequest,
    VolumeGateway,
)
from runtime.volumes.results import (
    ArchiveRefused,
    ArrivedData,
    BackupMissing,
    VolumeBusy,
    VolumeContents,
    VolumeError,
    VolumeNotHere,
    VolumeStorageFull,
    VolumeUnreachable,
    VolumeUnsupported,
)
from tests.consensus.making import CLUSTER
from tests.runtime.peer_net import PeerNet
from tests.runtime.volumes.hosts import World
from tests.runtime.volumes.sync.test_folder_sync import write
from tests.support.deep_tree import make_nested_directories
from tests.support.waiting import wait_until_async


class Node:
    def __init__(self, name: str, world: World, net: PeerNet) -> None:
        self.world, self.host = world, world.join(name)
        self.provider, self.cleaner, self.data = self.host.provider, self.host.cleaner, self.host.data
        channel = net.channel(name)
        self.schedules: dict[str, BackupSchedule] = {}
        backups = VolumeBackups(
            self.data,
            state=lambda: State(cluster=CLUSTER, backup_schedules=Map(self.schedules)),
            unseal=lambda sealed: sealed,
        )
        self.nodes = channel.nodes
        self.gateway = VolumeGateway(self.nodes, self.data, backups)

    async def directory(self, name: str) -> Path:
        return Path((await self.provider.ensure_engine_volume(name)).path)


@pytest.fixture
async def nodes(nursery: trio.Nursery, tmp_path: Path) -> tuple[Node, Node]:
    """Two nodes. The first has the volume `v`."""
    net, world = PeerNet(nursery), World(tmp_path)
    one, two = Node("n1", world, net), Node("n2", world, net)
    world.feed.accepted(CreateVolume(Volume(name="v", created_at_s=1.0, node_id="n1")))
    return one, two


def arrived_file(node: Node, done: ArrivedData) -> bytes:
    return (node.host.disk / "volumes" / done.engine_name / "data/file").read_bytes()


async def filled(node: Node, name: str = "v") -> bytes:
    held = random.Random(name).randbytes(900_000)
    (await node.directory(name) / "file").write_bytes(held)
    return held


async def backed_up(gateway: VolumeGateway, node_id: str, compression: Any = "zstd") -> list[bytes]:
    async with gateway.backup(node_id, "v", compression) as pieces:
        return [piece async for piece in pieces]


async def wait_until_idle(node: Node) -> None:
    """Returns when the node has noticed that its clients have left."""

    async def idle() -> bool:
        return not node.data._changing

    await trio.testing.wait_all_tasks_blocked()
    await wait_until_async(idle, 30, "the end of all restores")


async def as_chunks(pieces: list[bytes], *, then: Exception | None = None) -> AsyncIterator[bytes]:
    for piece in pieces:
        yield piece
    if then is not None:
        raise then


@pytest.mark.parametrize("compression", ["gzip", "zstd"])
async def test_backup_and_restore_through_another_node(nodes: tuple[Node, Node], compression: str) -> None:
    one, two = nodes
    held = await filled(one)
    archive = await backed_up(two.gateway, "n1", compression)
    directory = await one.directory("v")
    (directory / "file").write_text("changed")
    (directory / "more").touch()
    found = await two.gateway.restore("n1", "v", as_chunks(archive))
    assert (found.size_bytes, found.files) == (900_000, 1)
    one.host.bind("v", found)
    directory = await one.directory("v")
    assert (directory / "file").read_bytes() == held
    assert not (directory / "more").exists()
    assert (
        await two.nodes.call("n1", USAGE, "v") == await one.nodes.call("n1", USAGE, "v") == VolumeContents(900_000, 1)
    )


@pytest.mark.parametrize("through", [0, 1])
async def test_an_interrupted_restore_changes_nothing(nodes: tuple[Node, Node], through: int) -> None:
    one = nodes[0]
    held = await filled(one)
    archive = await backed_up(one.gateway, "n1")
    gateway = nodes[through].gateway
    with pytest.raises(ArchiveRefused):
        await gateway.restore("n1", "v", as_chunks(archive[:1]))
    with pytest.raises(trio.BrokenResourceError):
        await gateway.restore("n1", "v", as_chunks(archive[:1], then=trio.BrokenResourceError("the client left")))
    await wait_until_idle(one)
    with trio.move_on_after(0.2):
        send, receive = trio.open_memory_channel[bytes](1)
        await send.send(archive[0])
        await gateway.restore("n1", "v", receive)
    await wait_until_idle(one)
    directory = await one.directory("v")
    assert [path.name for path in directory.iterdir()] == ["file"]
    assert (directory / "file").read_bytes() == held
    assert [path.name for path in directory.parent.iterdir() if path.name.startswith(".hivemind")] == []
    assert (await gateway.restore("n1", "v", as_chunks(archive))).files == 1, "and it is not locked"


@pytest.mark.parametrize("through", [0, 1])
async def test_a_full_disk_is_reported_and_changes_nothing(
    nodes: tuple[Node, Node], through: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = nodes[0]
    held = await filled(one)
    archive = await backed_up(one.gateway, "n1")

    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(data_module, "read_archive_with_migrations", full)
    with pytest.raises(VolumeStorageFull, match="no room on disk for volume 'v'"):
        await nodes[through].gateway.restore("n1", "v", as_chunks(archive))
    assert (await one.directory("v") / "file").read_bytes() == held


@pytest.mark.parametrize("through", [0, 1])
async def test_an_interrupted_backup_reports_the_reason(
    nodes: tuple[Node, Node], through: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    await filled(nodes[0])

    def shrinks(directory: Path, write: Callable[[bytes], None], compression: Any, *more: object) -> None:
        write(b"the beginning")
        raise ArchiveError("a file changed while it was read")

    monkeypatch.setattr(data_module, "write_archive", shrinks)
    with pytest.raises(VolumeError, match="volume 'v': a file changed while it was read"):
        await backed_up(nodes[through].gateway, "n1")


@pytest.mark.slow
async def test_a_tree_deeper_than_the_recursion_limit_is_handled(nodes: tuple[Node, Node]) -> None:
    one = nodes[0]
    await filled(one)
    make_nested_directories(await one.directory("v"))
    try:
        archive = await backed_up(one.gateway, "n1")
        assert (await one.gateway.restore("n1", "v", as_chunks(archive))).files == 2
        assert (await one.nodes.call("n1", USAGE, "v")).files == 2
    finally:
        # pytest cannot remove such a tree, and would fail in later runs, too. The kept copy has one as well.
        with trio.CancelScope(shield=True):
            await trio.run_process(["rm", "-r", (await one.directory("v")).parents[1]])


async def test_a_volume_is_copied_and_moved(nodes: tuple[Node, Node]) -> None:
    one, two = nodes
    held = await filled(one)
    assert arrived_file(one, await two.nodes.call("n1", COPY, CopyRequest("v", "w"))) == held
    for caller in (one.nodes, two.nodes):
        assert arrived_file(two, await caller.call("n2", FETCH, FetchVolumeRequest("v", "n1"))) == held


async def test_no_container_starts_on_the_old_node_during_a_move(
    nodes: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job could start, write to the volume and end before the move does. Its data would be lost."""
    one, two = nodes
    held = await filled(one)
    restore = two.data.restore

    async def checked(name: str, pieces: AsyncIterator[bytes], base: bytes | None) -> Any:
        with pytest.raises(VolumeBusy), one.provider.uses.guard_container_start(["v"]):
            pass
        return await restore(name, pieces, base)

    monkeypatch.setattr(two.data, "restore", checked)
    assert arrived_file(two, await one.nodes.call("n2", FETCH, FetchVolumeRequest("v", "n1"))) == held
    await wait_until_idle(one)
    with one.provider.uses.guard_container_start(["v"]):
        pass


@pytest.mark.parametrize("through", [0, 1])
async def test_a_stored_backup_is_listed_and_restored_by_the_node_that_can_access_it(
    nodes: tuple[Node, Node], through: int, tmp_path: Path
) -> None:
    one, caller = nodes[0], nodes[through].nodes
    folder = tmp_path / "kept/nightly"
    folder.mkdir(parents=True)
    spec = BackupSpec(name="nightly", volume="v", schedule="@daily", target=DirectoryTarget(path=str(folder.parent)))
    one.schedules["nightly"] = BackupSchedule(spec=spec, created_at_s=0, updated_at_s=0)
    held = await filled(one)
    name = "v-20260101T030000Z-1.tar.zst"
    (folder / name).write_bytes(b"".join(await backed_up(one.gateway, "n1")))
    (await one.directory("v") / "file").write_text("spoilt")
    assert [stored.name for stored in await caller.call("n1", LIST_STORED_BACKUPS, "nightly")] == [name]
    done = await caller.call("n1", RESTORE_STORED, RestoreStoredBackupRequest("nightly", name, "v"))
    assert done.files == 1
    one.host.bind("v", done)
    assert (await one.directory("v") / "file").read_bytes() == held
    with pytest.raises(BackupMissing):
        await caller.call(
            "n1", RESTORE_STORED, RestoreStoredBackupRequest("nightly", name.replace("1.tar", "2.tar"), "v")
        )
    (folder / name).write_bytes(b"no archive")
    with pytest.raises(ArchiveRefused):
        await caller.call("n1", RESTORE_STORED, RestoreStoredBackupRequest("nightly", name, "v"))
    assert (await one.directory("v") / "file").read_bytes() == held


async def test_a_copy_on_another_node_has_no_short_timeout(autojump_clock: Any) -> None:
    class SlowPeers:
        async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float, index: int) -> Any:
            with trio.move_on_after(timeout_s):
                await trio.sleep(86400)
                return {"value": {"size_bytes": 5, "files": 1}}
            raise PeerError("timeout")

    peers: Any = SlowPeers()
    nodes = NodeRpc("n1", peers, int)
    assert (await nodes.call("n2", COPY, CopyRequest("v", "w"))).files == 1
    assert (await nodes.call("n2", FETCH, FetchVolumeRequest("v", "n1"))).files == 1
    assert (await nodes.call("n2", RESTORE_STORED, RestoreStoredBackupRequest("nightly", "b", "v"))).files == 1


@pytest.mark.parametrize("is_foreign", [False, pytest.param(True, marks=pytest.mark.needs("root"))])
async def test_an_archive_without_its_directory_keeps_the_owner(nodes: tuple[Node, Node], is_foreign: bool) -> None:
    """As `tar -cz *` makes it. The app's user must still be able to write to the volume."""
    one = nodes[0]
    directory = await one.directory("v")
    directory.chmod(0o2770)
    if is_foreign:
        os.chown(directory, 999, 998)
        directory.chmod(0o2770)
    before = directory.stat()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        tar.addfile(tarfile.TarInfo("file"))
    await one.gateway.restore("n1", "v", as_chunks([archive.getvalue()]))
    after = (await one.directory("v")).stat()
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)


async def test_the_leftovers_of_a_killed_daemon_are_removed(nodes: tuple[Node, Node]) -> None:
    one = nodes[0]
    await filled(one)
    left = (await one.directory("v")).parent / ".hivemind-new-dead"
    left.mkdir()
    (left / "half").touch()
    await one.cleaner.reconcile_copies()
    assert not left.exists()


@pytest.mark.parametrize("holder", ["block_new_writers", "lock_unused_volume", "open_for_reading", "open_for_editing"])
async def test_a_restore_waits_for_an_operation_that_is_about_to_end(nodes: tuple[Node, Node], holder: str) -> None:
    """A stop lets a move into the pool finish, and the cluster admits the restore before the move has let go."""
    one, two = nodes
    held = await filled(one)
    archive, results = await backed_up(two.gateway, "n1"), list[ArrivedData]()

    async def restore() -> None:
        results.append(await one.data.restore("v", as_chunks(archive)))

    async with trio.open_nursery() as nursery, getattr(one.data, holder)("v"):
        nursery.start_soon(restore)
        await trio.testing.wait_all_tasks_blocked()
        assert not one.data._changing
    assert [arrived_file(one, each) for each in results] == [held]


async def test_operations_on_a_volume_are_mutually_exclusive(
    nodes: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(data_module, "_RELEASE_TIMEOUT_S", 0.2)
    one, two = nodes
    await filled(one)
    async with one.gateway.backup("n1", "v", "zstd"):
        with pytest.raises(VolumeBusy):
            await two.gateway.restore("n1", "v", as_chunks([b""]))


async def test_concurrent_backups_and_a_deleted_volume_are_handled(nodes: tuple[Node, Node]) -> None:
    one = nodes[0]
    held = await filled(one)
    async with one.gateway.backup("n1", "v", "zstd") as slow:
        first = await anext(slow)
        assert await backed_up(one.gateway, "n1")
        await one.nodes.call("n1", COPY, CopyRequest("v", "w"))
        one.world.feed.accepted(DeleteVolume("v"))
        await one.cleaner.reconcile_copies()
        assert len(one.host.copies()) == 2, "it stays until the end of the backup"
        archive = [first, *[piece async for piece in slow]]
    await one.cleaner.reconcile_copies()
    assert len(one.host.copies()) == 1
    with pytest.raises(VolumeNotHere):
        await one.nodes.call("n1", USAGE, "v")
    assert arrived_file(one, await one.gateway.restore("n1", "v", as_chunks(archive))) == held


async def test_a_failed_restore_on_another_node_leaves_no_copy(nodes: tuple[Node, Node]) -> None:
    one, two = nodes
    with pytest.raises(ArchiveRefused):
        await one.gateway.restore("n2", "v", as_chunks([b"no archive"]))
    assert two.host.copies() == {}


async def test_missing_volumes_and_unreachable_nodes_are_reported(
    nodes: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = nodes
    with pytest.raises(VolumeNotHere, match="has no data on node n1"):
        await two.nodes.call("n1", USAGE, "v")
    with pytest.raises(VolumeUnreachable):
        await two.nodes.call("n9", USAGE, "v")
    with pytest.raises(VolumeUnreachable):
        await backed_up(two.gateway, "n9")
    await filled(one)
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(VolumeUnsupported, match="cannot be reached by the daemon on n1"):
        await two.nodes.call("n1", USAGE, "v")


class TestQuota:
    """The process engine has no quotas, like Docker on most file systems."""

    async def test_by_default_a_missing_quota_is_logged_and_ignored(self, nodes: tuple[Node, Node]) -> None:
        one = nodes[0]
        one.world.feed.accepted(CreateVolume(Volume(name="w", size="1M", node_id="n1", created_at_s=0)))
        assert (await one.directory("w")).is_dir()

    async def test_a_missing_required_quota_prevents_the_volume(self, nodes: tuple[Node, Node]) -> None:
        one = nodes[0]
        volume = Volume(name="w", size="1M", without_quota="refuse", node_id="n1", created_at_s=0)
        one.world.feed.accepted(CreateVolume(volume))
        with pytest.raises(Exception, match="its size cannot be enforced on this node"):
            await one.directory("w")


@pytest.mark.parametrize("user", ["container", "reader"])
async def test_partial_data_of_an_interrupted_restore_is_never_visible(nodes: tuple[Node, Node], user: str) -> None:
    """The volume has a quota, so the killed daemon was copying over it.

    See tests/runtime/volumes/copying/test_directory_replacement.py.
    """
    one, _ = nodes
    directory = await one.directory("v")
    (directory / "half").write_text("of the new contents")
    (directory.parent / ".hivemind-undo").mkdir()
    (directory.parent / ".hivemind-undo/rows").write_text("old")
    await (one.directory("v") if user == "container" else one.data.usage("v"))
    assert os.listdir(directory) == ["rows"]


async def test_a_move_keeps_the_record_of_the_last_sync(nodes: tuple[Node, Node], tmp_path: Path) -> None:
    (one, two), local = nodes, tmp_path / "local"
    await one.directory("v")
    write(local, {"index": "first"})
    await one.host.sync("v", local)
    done = await one.nodes.call("n2", FETCH, FetchVolumeRequest("v", "n1"))
    one.world.feed.accepted(BindVolume("v", "n1", "n2", done.engine_name, moved=True))
    write(local, {"index": "second"})
    assert (await two.host.sync("v", local)).copied == ["index"]
