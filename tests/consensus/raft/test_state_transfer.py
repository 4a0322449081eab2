"""Export of a node's state to a file, and replacement of a wrong state, after which the log continues."""

from pathlib import Path

import pytest
import trio

from consensus.raft import NotRunning, RaftNode, StorageDamaged
from consensus.raft.snapshot import read_snapshot


async def filled(cluster, *names: str) -> RaftNode:
    await cluster.grow(*names)
    leader = await cluster.leader()
    for number in range(20):
        await leader.propose(b"%d" % number, timeout_s=30)
    await cluster.settle()
    return leader


def make_state_receiver(source: RaftNode):
    async def receive(at_least: int, path: Path) -> None:
        await source.wait_applied(at_least)
        await source.export_state(path)

    return receive


async def test_an_exported_state_is_consistent_at_one_index(cluster, tmp_path):
    node = await filled(cluster, "a")
    header = await node.export_state(tmp_path / "file")
    await node.propose(b"later", timeout_s=30)
    found = read_snapshot(tmp_path / "file")
    assert (found.header, found.header.index, header.voters) == (header, node.applied_index - 1, ("a",))
    assert b"later" not in bytes(found.state)


@pytest.mark.slow
@pytest.mark.parametrize("more", [0, 5])
async def test_a_diverged_state_is_replaced_while_the_log_continues(cluster, more):
    leader = await filled(cluster, "a", "b", "c")
    wrong = next(member for member in cluster.members.values() if not member.node.is_leader)
    wrong.fsm.entries[3] = b"wrong"

    async def receive(at_least: int, path: Path) -> None:
        for number in range(more):
            await leader.propose(b"more %d" % number, timeout_s=30)
        await make_state_receiver(leader)(at_least, path)
        await leader.propose(b"after", timeout_s=30)

    with trio.fail_after(30):
        await wrong.node.replace_state(receive)
        await cluster.settle()
    right = cluster[leader.node_id].fsm.entries
    assert wrong.fsm.entries == right
    assert right[-1] == b"after"
    await wrong.kill()
    await wrong.start()
    await cluster.settle()
    assert wrong.fsm.entries == right
    assert not list((cluster.path / wrong.node_id).glob("snapshot.replacing*"))


@pytest.mark.slow
async def test_a_state_that_is_too_old_or_damaged_changes_nothing(cluster, tmp_path):
    leader = await filled(cluster, "a", "b", "c")
    await leader.export_state(tmp_path / "old")
    await leader.propose(b"newer", timeout_s=30)
    await cluster.settle()
    wrong = next(member for member in cluster.members.values() if not member.node.is_leader)
    before = list(wrong.fsm.entries)

    data = await trio.Path(tmp_path / "old").read_bytes()

    async def old(at_least: int, path: Path) -> None:
        await trio.Path(path).write_bytes(data)

    async def damaged(at_least: int, path: Path) -> None:
        await trio.Path(path).write_bytes(data[:-1] + b"?")

    with pytest.raises(ValueError, match="is applied here"):
        await wrong.node.replace_state(old)
    with pytest.raises(StorageDamaged, match="checksum"):
        await wrong.node.replace_state(damaged)
    await leader.propose(b"and on", timeout_s=30)
    await cluster.settle()
    assert wrong.fsm.entries == [*before, b"and on"]


async def test_a_damaged_state_machine_writes_no_snapshot_and_reports_it(cluster):
    node, reasons, heard = await filled(cluster, "a"), [], trio.Event()

    def image_failed(reason: str) -> None:
        reasons.append(reason)
        heard.set()

    node.image_failed = image_failed

    def pieces():
        yield b"half"
        raise ValueError("the rows are not right")

    cluster["a"].fsm.image = lambda: pieces
    node._core.compact_now()
    with trio.fail_after(30):
        await heard.wait()
    assert reasons == ["the rows are not right"]
    assert not (cluster.path / "a" / "snapshot").exists()
    assert not (cluster.path / "a" / "snapshot.new").exists()


async def test_a_stopped_node_cannot_export_its_state(cluster, tmp_path):
    node = await filled(cluster, "a")
    await cluster["a"].kill()
    with pytest.raises(NotRunning):
        await node.export_state(tmp_path / "file")
