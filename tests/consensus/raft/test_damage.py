"""Each kind of damage to the files of a stopped node.

A node without others cannot be repaired by them. It either has every acknowledged entry and its old term and vote, or
it refuses to start and names the file and the way out. One of three nodes recovers completely or refuses.
"""

import random
from pathlib import Path

import msgspec
import pytest
import trio

from consensus.raft import RaftConfig, RaftNode, StorageDamaged, StorageMisused
from consensus.raft.journal_segments import create_segmented_log, open_segmented_log
from consensus.raft.log_record import Entry
from consensus.raft.segment import list_segment_numbers, segment_path
from consensus.raft.vote_file import load_vote_file
from tests.support.damages import DAMAGES, PAGE, REPAIRABLE

COUNT = 45


@pytest.fixture
def config() -> RaftConfig:
    """A snapshot at entry 31, and a log of five segments, the first of which the snapshot covers."""
    return msgspec.structs.replace(
        RaftConfig.local(), snapshot_after_entries=30, tail_entries_kept=5, segment_bytes=2 * PAGE
    )


def _entries(count: int) -> list[bytes]:
    return [b"%d" % number + bytes(300) for number in range(count)]


async def _fill(node: RaftNode, count: int) -> None:
    for entry in _entries(count):
        await node.propose(entry, timeout_s=30)


async def _snapshot_made(folder: Path, segments: int | None = None) -> None:
    """Wait for a snapshot, and then until `segments` are left, because covered ones are removed a little later."""
    with trio.fail_after(30):
        while (  # noqa: ASYNC110 - files cannot set an event
            not (folder / "snapshot").exists() or segments not in (None, len(list_segment_numbers(folder / "log")))
        ):
            await trio.sleep(0.01)


@pytest.mark.slow
@pytest.mark.parametrize("kind", DAMAGES)
async def test_a_single_node_with_damaged_files_recovers_or_refuses_to_start(cluster, kind):
    node = await cluster.found("a")
    await cluster.leader()
    folder = cluster.path / "a"
    await _fill(node, COUNT)
    await _snapshot_made(folder, segments=5)
    await cluster["a"].kill()
    votes = load_vote_file(folder / "votes").votes
    DAMAGES[kind](folder)
    if kind not in REPAIRABLE:
        with pytest.raises((StorageDamaged, StorageMisused)) as refused:
            await cluster["a"].start()
        assert str(folder) in str(refused.value)
        assert kind == "everything missing" or "To recover" in str(refused.value)
        with pytest.raises((StorageDamaged, StorageMisused)):
            await cluster["a"].start()
        return
    node = await cluster["a"].start()
    await cluster.leader()
    await cluster.settle()
    assert cluster["a"].fsm.entries == _entries(COUNT)
    assert node.term > votes.term, "it leads a new term, since it had voted in the old one"


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", ["last page zeroed", "torn write at the end", "middle segment missing", "snapshot missing", "votes missing"]
)
async def test_a_damaged_node_of_three_recovers_or_rejoins_as_a_new_node(cluster, kind):
    """A node that refuses to start recovers by the way out in the message: it joins again as a new node."""
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    await _fill(leader, COUNT)
    await cluster.settle()
    name = next(name for name in cluster.members if name != leader.node_id)
    await _snapshot_made(cluster.path / name)
    await cluster[name].kill()
    DAMAGES[kind](cluster.path / name)
    if kind in REPAIRABLE:
        await cluster[name].start()
    else:
        with pytest.raises(StorageDamaged, match=f"run `mv {cluster.path / name} "):
            await cluster[name].start()
        del cluster.members[name]
        await leader.remove_voter(name, timeout_s=30)
        name = "new"
        await cluster.join(name, [leader.node_id])
        await leader.wait_caught_up(name)
        await leader.add_voter(name, timeout_s=30)
    await cluster.settle()
    assert cluster[name].fsm.entries == _entries(COUNT)


@pytest.mark.slow
def test_a_power_cut_during_a_batch_loses_no_acknowledged_entry(tmp_path):
    """Any prefix of the writes after the last sync may be on disk, and everything before that sync is."""
    rng = random.Random(3)
    folder = tmp_path / "log"
    create_segmented_log(folder, [Entry(b"\1", 1, 0)])
    log, _ = open_segmented_log(folder)
    log.append([Entry(b"\0synced %d" % n, n, 1) for n in range(2, 10)])
    log.sync()
    path, mark = segment_path(folder, 1), folder / "mark"
    durable = path.stat().st_size
    log.append([Entry(b"\0unsynced %d" % n, n, 1) for n in range(10, 20)])
    log.close()
    whole, marked = path.read_bytes(), mark.read_bytes()
    for _ in range(200):
        torn = bytearray(whole[: rng.randint(durable, len(whole))])
        for at in range(durable, len(torn)):
            if rng.random() < 0.01:
                torn[at] = 0
        path.write_bytes(torn)
        mark.write_bytes(marked)
        reopened, entries = open_segmented_log(folder)
        reopened.close()
        assert [e.index for e in entries] == list(range(1, len(entries) + 1))
        assert len(entries) >= 9
