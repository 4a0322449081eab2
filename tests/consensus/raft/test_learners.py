"""Learners, voters, and the changes between them."""

import msgspec
import pytest
import trio

from consensus.raft import ChangeRefused, RaftConfig


@pytest.fixture
def config():
    return msgspec.structs.replace(
        RaftConfig.local(), snapshot_after_entries=50, tail_entries_kept=5, snapshot_chunk_bytes=300
    )


@pytest.mark.slow
async def test_learner_catches_up_by_snapshot_and_follows(cluster):
    founder = await cluster.found("a")
    await cluster.leader()
    for number in range(120):
        await founder.propose(b"%d" % number, timeout_s=30)
    learner = await cluster.join("b", ["a"])
    with trio.fail_after(30):
        await founder.wait_caught_up("b")
        await learner.wait_applied(founder.commit_index)
    assert cluster["b"].fsm.restored == 1, "the beginning of the log was compacted away"
    assert learner.role == "learner"
    assert learner.voters == ("a",)
    await founder.propose(b"more", timeout_s=30)
    await cluster.settle()
    assert cluster["b"].fsm.entries == cluster["a"].fsm.entries
    await cluster["b"].kill()
    await cluster["b"].start()
    await cluster.leader()
    await founder.propose(b"after restart", timeout_s=30)
    await cluster.settle()
    assert cluster["b"].fsm.entries == cluster["a"].fsm.entries


async def test_promotion_keeps_the_state_machine_running(cluster):
    founder = await cluster.found("a")
    await cluster.leader()
    await founder.propose(b"x", timeout_s=30)
    learner = await cluster.join("b", ["a"])
    with trio.fail_after(30):
        await founder.wait_caught_up("b")
    await founder.add_voter("b", timeout_s=30)
    await cluster.until("b", lambda seen: seen.role == "voter")
    await cluster.settle()
    assert cluster["b"].fsm.entries == [b"x"]
    assert learner.voters == ("a", "b")


@pytest.mark.slow
async def test_a_removed_voter_learns_of_its_removal_and_becomes_a_learner(cluster):
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    gone = next(name for name in cluster.members if name != leader.node_id)
    await leader.remove_voter(gone, timeout_s=30)
    await cluster.until(gone, lambda seen: seen.role == "learner")
    await leader.propose(b"x", timeout_s=30)
    await cluster.settle()
    assert cluster[gone].fsm.entries == [b"x"]
    await trio.sleep(1)
    assert leader.is_leader, "a removed voter does not campaign"


@pytest.mark.slow
async def test_leader_can_remove_itself(cluster):
    await cluster.grow("a", "b", "c")
    old = await cluster.leader()
    await old.remove_voter(old.node_id, timeout_s=30)
    new = await cluster.leader()
    assert new is not old
    assert old.role == "learner"
    await new.propose(b"x", timeout_s=30)
    await cluster.settle()


@pytest.mark.slow
async def test_a_node_that_does_not_respond_is_not_caught_up(cluster, config):
    """If it became a voter, the cluster would have no quorum until it returned."""
    founder = await cluster.found("a")
    await cluster.leader()
    await cluster.join("b", ["a"])
    with trio.fail_after(30):
        await founder.wait_caught_up("b")
    await cluster["b"].kill()
    await trio.sleep(config.leader_fallback_s + 0.2)
    assert not founder.caught_up("b")
    await cluster["b"].start()
    with trio.fail_after(30):
        await founder.wait_caught_up("b")


@pytest.mark.slow
async def test_only_one_membership_change_runs_at_a_time(cluster):
    """In stock PySyncObj the check is dead code, and two simultaneous changes can lead to two leaders."""
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    await cluster.join("d", ["a"])
    await cluster.join("e", ["a"])
    await leader.wait_caught_up("d")
    await leader.wait_caught_up("e")
    outcome = []

    async def add(name):
        try:
            await leader.add_voter(name, timeout_s=30)
            outcome.append("added")
        except ChangeRefused:
            outcome.append("refused")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(add, "d")
        nursery.start_soon(add, "e")
    assert sorted(outcome) == ["added", "refused"]
    with pytest.raises(ChangeRefused):
        await leader.add_voter("a", timeout_s=30)


@pytest.mark.slow
async def test_a_learner_finds_the_voters_that_replaced_all_known_ones(cluster):
    await cluster.grow("a", "b")
    await cluster.join("x", ["a"])
    leader = await cluster.leader()
    await leader.wait_caught_up("x")
    await cluster["x"].kill()
    if (await cluster.leader({"a", "b"})).node_id == "a":
        await cluster["a"].node.transfer_leadership(timeout_s=30)
    leader = await cluster.leader({"a", "b"})
    await leader.remove_voter("a", timeout_s=30)
    await cluster["a"].kill()
    await leader.propose(b"new", timeout_s=30)
    learner = await cluster["x"].start()
    learner.add_voter_hints(["b"])
    with trio.fail_after(30):
        await learner.wait_applied(leader.commit_index)
    assert learner.voters == ("b",)


@pytest.mark.slow
async def test_a_leadership_transfer_needs_no_timeout_and_loses_no_entry(cluster, patient_config):
    cluster.config = patient_config
    await cluster.grow("a", "b", "c")
    old = await cluster.leader()
    for number in range(10):
        await old.propose(b"%d" % number, timeout_s=30)
    await old.transfer_leadership(timeout_s=30)
    new = await cluster.leader()
    assert new is not old
    await new.propose(b"10", timeout_s=30)
    await cluster.settle()
    assert cluster[old.node_id].fsm.entries == [b"%d" % n for n in range(11)]
