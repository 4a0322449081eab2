"""RaftNode end to end: several nodes in one process, on real files."""

import msgspec
import pytest

from consensus.raft import AppliedProposal, EntryTooLarge, NotLeader, ProposalTimeout, QueueFull


async def test_the_first_node_leads_without_an_election_timeout(cluster, patient_config):
    cluster.config = patient_config
    node = await cluster.found("a")
    leader = await cluster.leader()
    assert leader is node
    applied = await node.propose(b"x", timeout_s=30)
    assert applied.result == 1
    assert applied.index == node.applied_index


@pytest.mark.slow
async def test_three_nodes_replicate(cluster):
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    for number in range(20):
        await leader.propose(b"%d" % number, timeout_s=30)
    await cluster.settle()
    for member in cluster.members.values():
        assert member.fsm.entries == [b"%d" % n for n in range(20)]
        assert member.node.voters == ("a", "b", "c")


@pytest.mark.slow
async def test_entries_that_are_proposed_together_each_get_their_outcome(cluster):
    cluster.config = msgspec.structs.replace(cluster.config, queue_entries_max=3)
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    with pytest.raises(EntryTooLarge):
        await leader.propose_batch([b"0", bytes(cluster.config.entry_bytes_max + 1)], timeout_s=30)
    outcomes = await leader.propose_batch([b"1", b"2", b"3", b"4"], timeout_s=30)
    assert [type(outcome) for outcome in outcomes] == [AppliedProposal, AppliedProposal, AppliedProposal, QueueFull]
    assert [outcome.result for outcome in outcomes[:3]] == [1, 2, 3]
    await cluster.settle()
    followers = [member for member in cluster.members.values() if member.node is not leader]
    for member in followers:
        assert member.fsm.entries == [b"1", b"2", b"3"]
        with pytest.raises(NotLeader):
            await member.node.propose_batch([b"5"], timeout_s=30)


async def test_entries_that_are_proposed_together_are_not_applied_without_a_quorum(cluster):
    cluster.config = msgspec.structs.replace(cluster.config, leader_fallback_s=600)
    await cluster.grow("a", "b")
    leader = await cluster.leader()
    await next(member for member in cluster.members.values() if member.node is not leader).kill()
    outcomes = await leader.propose_batch([b"1", b"2"], timeout_s=0.1)
    assert [type(outcome) for outcome in outcomes] == [ProposalTimeout] * 2
    assert cluster[leader.node_id].fsm.entries == []


@pytest.mark.slow
async def test_follower_refuses_and_names_the_leader(cluster):
    await cluster.grow("a", "b", "c")
    leader = await cluster.leader()
    follower = next(m.node for m in cluster.members.values() if m.node is not leader)
    with pytest.raises(NotLeader) as refused:
        await follower.propose(b"x", timeout_s=1)
    assert refused.value.leader_id == leader.node_id


@pytest.mark.slow
async def test_entries_survive_a_killed_leader_and_a_restart_of_all_nodes(cluster):
    await cluster.grow("a", "b", "c")
    first = await cluster.leader()
    for number in range(10):
        await first.propose(b"%d" % number, timeout_s=30)
    await cluster[first.node_id].kill()
    rest = set(cluster.members) - {first.node_id}
    second = await cluster.leader(rest)
    for number in range(10, 20):
        await second.propose(b"%d" % number, timeout_s=30)
    for name in rest:
        await cluster[name].kill()
    for member in cluster.members.values():
        await member.start()
    await cluster.leader()
    await cluster.settle()
    for member in cluster.members.values():
        assert member.fsm.entries == [b"%d" % n for n in range(20)]
