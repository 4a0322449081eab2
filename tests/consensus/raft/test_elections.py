"""Pre-votes, followers that stay with a live leader, durable votes, and terms in replies."""

import pytest

from consensus.raft.storage import create_storage
from consensus.raft.voter_set import VoterChange, encode_voter_change
from tests.consensus.raft.conftest import Bench

LAST = {"last_log_index": 1, "last_log_term": 0}


def test_an_election_timeout_does_not_raise_the_term(bench):
    """In stock PySyncObj, a node that is cut off keeps raising its term, and disturbs the cluster when it returns."""
    for _ in range(20):
        bench.tick(2.0)
    assert bench.core.term == 0
    assert bench.take("pre_vote")


def test_a_follower_of_a_live_leader_grants_no_pre_vote(bench):
    bench.append("b", 1, (1, 0), [])
    bench.receive("c", "pre_vote", term=2, from_term=1, **LAST)
    ((_, answer),) = bench.take("pre_vote_answer")
    assert not answer["granted"]
    bench.receive("c", "request_vote", term=2, transfer=False, **LAST)
    assert bench.core.term == 1


def test_a_pre_vote_changes_nothing(bench):
    bench.receive("c", "pre_vote", term=9, from_term=8, **LAST)
    ((_, answer),) = bench.take("pre_vote_answer")
    assert answer["granted"]
    assert bench.core.term == 0


@pytest.mark.parametrize(
    "candidate", [{"last_log_index": 9, "last_log_term": 0}, {"last_log_index": 1, "last_log_term": 1}]
)
def test_no_vote_is_granted_to_a_shorter_log(bench, candidate):
    """Raft paper, section 5.4.1."""
    bench.append("b", 1, (1, 0), [[b"\0x", 2, 1], [b"\0x", 3, 1]])
    bench.flush()
    bench.tick(5.0)
    bench.receive("c", "request_vote", term=9, transfer=False, **candidate)
    bench.flush()
    assert not bench.take("response_vote")


def test_a_vote_is_sent_once_it_is_durable(bench):
    bench.receive("c", "request_vote", term=3, transfer=False, **LAST)
    assert not bench.take("response_vote")
    bench.flush()
    assert bench.take("response_vote")
    bench.storage.close()
    again = type(bench)(bench.data_dir)
    again.receive("b", "request_vote", term=3, transfer=False, **LAST)
    again.flush()
    assert not again.take("response_vote"), "one vote a term, over a restart"
    bench.storage = again.storage


def test_a_request_for_votes_is_sent_once_the_term_is_durable(bench):
    bench.tick(2.0)
    bench.receive("b", "pre_vote_answer", term=1, granted=True, current=0)
    assert not bench.take("request_vote")
    bench.flush()
    assert len(bench.take("request_vote")) == 2


def test_a_vote_counts_once(bench):
    """Stock PySyncObj counts answers instead of voters."""
    bench.core.voter_history.append(1, ["a", "b", "c", "d", "e"])
    bench.core.sync_peers_with_voter_set()
    bench.tick(2.0)
    for voter in "bc":
        bench.receive(voter, "pre_vote_answer", term=1, granted=True, current=0)
    bench.flush()
    for _ in range(3):
        bench.receive("b", "response_vote", term=1)
    assert not bench.core.is_leader()
    bench.receive("c", "response_vote", term=1)
    assert bench.core.is_leader()


def test_a_candidate_of_an_old_term_gets_the_current_term(bench):
    bench.append("b", 5, (1, 0), [])
    bench.receive("c", "request_vote", term=3, transfer=False, **LAST)
    assert bench.take("stale")[0][1]["term"] == 5


def test_a_learner_votes_but_never_campaigns(bench):
    """A new voter may not know of its promotion yet, but the cluster may need its vote."""
    bench.core.voter_history.append(2, ["b", "c"])
    bench.core.committed_voters_index = 2
    bench.core.sync_peers_with_voter_set()
    bench.tick(10.0)
    assert not bench.take("pre_vote")
    bench.receive("c", "request_vote", term=1, transfer=False, **LAST)
    bench.flush()
    assert bench.take("response_vote")


def test_a_sole_voter_leads_only_when_its_vote_is_durable(sole_bench):
    """Otherwise it could send entries to learners, crash, and lead the same term again with other entries."""
    bench = sole_bench
    bench.tick()
    assert not bench.core.is_leader()
    bench.tick(0.1)
    bench.flush()
    assert bench.core.is_leader()
    assert bench.core.term == 1


def test_a_removed_voter_may_lead_until_its_removal_is_committed(bench):
    """It may be the only node with the entry. The other voters have shorter logs, so none of them could be elected."""
    bench.append("b", 1, (1, 0), [[encode_voter_change(VoterChange("rem", "a", ("b", "c"))), 2, 1]])
    bench.flush()
    bench.take("pre_vote")
    bench.tick(5.0)
    assert bench.take("pre_vote")
    bench.append("b", 1, (2, 1), [], commit=2)
    bench.tick(5.0)
    assert not bench.take("pre_vote")


def test_a_voter_without_a_leader_also_announces_itself_as_a_learner(bench):
    """It may have been removed while it was away. Its log does not say so, and no leader sends to it."""
    bench.tick(bench.settings.leader_fallback_s + 0.1)
    assert {target for target, _ in bench.take("learner")} == {"b", "c"}


def test_timeouts_and_pre_votes_are_suspended_while_a_vote_is_synced(bench):
    bench.receive("c", "request_vote", term=3, transfer=False, **LAST)
    bench.tick(4.0)
    bench.receive("b", "pre_vote", term=4, from_term=3, **LAST)
    assert not {body["type"] for _, body in bench.links.sent} & {"pre_vote", "pre_vote_answer"}
    bench.flush()
    bench.tick(4.0)
    assert not bench.take("pre_vote"), "the other voters need about as long"
    bench.tick(4.0)
    assert bench.take("pre_vote")


def test_election_timeouts_back_off_without_a_leader_and_shrink_with_one(bench):
    for term in (1, 2, 3):
        bench.receive("c", "request_vote", term=term, transfer=False, **LAST)
        bench.flush()
    bench.tick(bench.settings.election_timeout_max_s)
    assert not bench.take("pre_vote")
    bench.append("c", 3, (1, 0), [])
    bench.tick(bench.settings.election_timeout_max_s)
    assert bench.take("pre_vote")


def test_only_a_refused_redial_of_the_leader_starts_an_election_before_the_timeout(bench):
    bench.append("b", 1, (1, 0), [])
    bench.core.transport.link_down("b")
    bench.tick(bench.settings.heartbeat_s / 2)
    assert not bench.take("pre_vote")
    bench.core.on_link_refused("b")
    bench.tick(bench.settings.heartbeat_s / 2)
    assert bench.take("pre_vote")
    assert bench.core.leader.id == "b", "the link alone may have failed"
    bench.append("b", 1, (1, 0), [])
    bench.receive("c", "pre_vote_answer", term=2, granted=True, current=1)
    assert bench.core.term == 1


@pytest.mark.parametrize("voters", [("a",), ("a", "c")])
def test_a_node_that_is_catching_up_does_not_campaign_among_former_voters(bench, voters):
    """A replacement machine replays the entries from a time when its name was the only voter, or one of few."""
    former = encode_voter_change(VoterChange("rem", "b", voters))
    append = {"term": 5, "commit_index": 3, "exchange": 1}
    bench.receive("b", "append_entries", prevLogIdx=1, prevLogTerm=0, entries=[[former, 2, 1]], **append)
    for _ in range(5):
        bench.flush()
        bench.tick(2.0)
    assert (bench.core.term, bench.take("pre_vote")) == (5, [])

    bench.receive("b", "append_entries", prevLogIdx=2, prevLogTerm=1, entries=[[b"\0x", 3, 5]], **append)
    bench.flush()
    bench.tick(20.0)
    assert bench.core.term == 6 if len(voters) == 1 else bench.take("pre_vote")


@pytest.mark.parametrize(("term", "index", "leads"), [(1, 2, False), (1, 4, False), (5, 3, True), (1001, 2, True)])
def test_a_restarted_node_leads_only_with_a_log_as_new_as_its_admission(tmp_path, term, index, leads):
    """The node joined at entry 3 of term 5. The last case is a forced recovery from an earlier entry."""
    create_storage(tmp_path, "a", ["b", "c"], (5, 3))
    bench = Bench(tmp_path)
    commands = [encode_voter_change(VoterChange("add", "a", ("a",))), *[b"\0x"] * (index - 2)]
    bench.append("b", max(term, 5), (1, 0), [[each, at, term] for at, each in enumerate(commands, 2)], commit=9)
    bench.flush()
    bench.storage.save_voters(2, ("a",))
    bench.storage.close()

    bench = Bench(tmp_path)
    for _ in range(3):
        bench.tick(20.0)
        bench.flush()
    bench.storage.close()
    assert bench.core.is_leader() == leads
