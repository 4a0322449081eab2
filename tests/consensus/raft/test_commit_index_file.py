"""Without a leader, a node applies the entries that it knows to be committed, and no others."""

import errno
import threading
from pathlib import Path

import pytest
import trio

from consensus.raft import ProposalError, RaftConfig, commit_index_file
from consensus.raft.commit_index_file import read_commit_mark, write_commit_mark
from consensus.raft.offline_tools import read_snapshot_and_entries

WRITTEN = [b"0", b"1", b"2"]


@pytest.fixture
def config() -> RaftConfig:
    """The default timeouts, with which a busy machine does not change the leader."""
    return RaftConfig()


async def write(cluster):
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    for entry in WRITTEN:
        await leader.propose(entry, timeout_s=30)
    await cluster.settle()
    return leader


async def wait_marked(folder: Path, index: int) -> None:
    with trio.fail_after(30):
        while read_commit_mark(folder)[0] < index:  # noqa: ASYNC110 - a file
            await trio.sleep(0.01)


async def stop_all(cluster) -> None:
    for member in cluster.members.values():
        await member.kill()


@pytest.mark.slow
async def test_a_lone_node_applies_committed_entries_but_not_its_uncommitted_tail(cluster):
    leader = await write(cluster)
    name = leader.node_id
    cluster.network.cut({name}, set(cluster.members) - {name})
    with pytest.raises(ProposalError):
        await leader.propose(b"uncommitted", timeout_s=0.1)
    await stop_all(cluster)
    assert read_snapshot_and_entries(cluster.path / name)[1][-1].command.endswith(b"uncommitted")
    for member in cluster.members.values():
        node = await member.start()
        assert (member.fsm.entries, node.leader_id) == (WRITTEN, None)
        await member.kill()


@pytest.mark.slow
async def test_the_stored_commit_index_is_updated_while_the_node_runs(cluster):
    """A power cut leaves no time to write it."""
    leader = await write(cluster)
    for name in cluster.members:
        await wait_marked(cluster.path / name, leader.commit_index)


@pytest.mark.slow
async def test_a_stored_commit_index_that_does_not_match_the_log_is_ignored(cluster):
    await write(cluster)
    await stop_all(cluster)
    folder: Path = cluster.path / "a"
    index, term = read_commit_mark(folder)
    file = folder / commit_index_file.NAME
    whole = file.read_bytes()
    for damage in (
        file.unlink,
        lambda: file.write_bytes(whole[:-1]),
        lambda: file.write_bytes(bytes([whole[0] - 1]) + whole[1:]),
        lambda: write_commit_mark(folder, index, term + 1),
        lambda: write_commit_mark(folder, index + 1000, term),
    ):
        damage()
        await cluster["a"].start()
        assert cluster["a"].fsm.entries == []
        await cluster["a"].kill()


async def test_a_node_continues_if_the_commit_index_cannot_be_stored_and_retries_later(cluster, monkeypatch):
    refused, has_room = threading.Event(), threading.Event()

    def write_if_room(*arguments):
        if not has_room.is_set():
            refused.set()
            raise OSError(errno.ENOSPC, "no room")
        write_commit_mark(*arguments)

    monkeypatch.setattr(commit_index_file, "write_commit_mark", write_if_room)
    await cluster.found("a")
    leader = await cluster.leader()
    assert await trio.to_thread.run_sync(refused.wait, 30)
    applied = await leader.propose(b"still", timeout_s=30)
    assert applied.result == 1
    refused.clear()
    assert await trio.to_thread.run_sync(refused.wait, 30)
    has_room.set()
    await wait_marked(cluster.path / "a", applied.index)
    await cluster["a"].kill()


async def test_stopping_stores_the_newest_commit_index_without_delay(cluster):
    cluster.config = RaftConfig(commit_mark_s=3600)
    await cluster.found("a")
    leader = await cluster.leader()
    await wait_marked(cluster.path / "a", 1)
    applied = await leader.propose(b"last", timeout_s=30)
    assert read_commit_mark(cluster.path / "a")[0] < applied.index
    await cluster["a"].kill()
    assert read_commit_mark(cluster.path / "a")[0] == applied.index
