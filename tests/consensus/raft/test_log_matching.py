"""Which entries a follower removes, and which it commits."""

import pytest

from consensus.raft import RaftError

ENTRIES = [[b"\0x", index, 1] for index in range(2, 7)]


def test_a_stale_append_does_not_truncate_the_log(bench):
    """Stock PySyncObj cuts the log after prevLogIdx, so a resent old append removes acknowledged entries."""
    bench.append("b", 1, (1, 0), ENTRIES)
    bench.append("b", 1, (1, 0), ENTRIES[:2])
    assert bench.log() == [(1, 0)] + [(index, 1) for index in range(2, 7)]
    bench.flush()
    answers = bench.take("next_node_idx")
    assert [body["next_node_idx"] for _, body in answers] == [7, 4]


def test_a_conflict_truncates_the_log(bench):
    bench.append("b", 1, (1, 0), ENTRIES)
    bench.append("c", 2, (3, 1), [[b"\0y", 4, 2]])
    assert bench.log() == [(1, 0), (2, 1), (3, 1), (4, 2)]


def test_a_heartbeat_commits_only_what_it_verified(bench):
    """The entries after the verified one may differ from the leader's."""
    bench.append("b", 1, (1, 0), ENTRIES)
    bench.append("c", 2, (3, 1), [], commit=6)
    assert bench.core.commit_index == 3


def test_a_heartbeat_without_an_index_commits_nothing(bench):
    """A message without prevLogIdx verifies no entry."""
    bench.append("b", 1, (1, 0), ENTRIES)
    bench.receive("b", "append_entries", term=1, commit_index=6, exchange=9)
    assert bench.core.commit_index == 1


def test_a_snapshot_chunk_commits_nothing(bench):
    """A snapshot message verifies no entry of the log."""
    bench.append("b", 1, (1, 0), ENTRIES)
    chunk = {"snapshot": 50, "size": 1000, "offset": 0, "data": b"part"}
    bench.receive("b", "snapshot_chunk", term=1, commit_index=6, exchange=9, **chunk)
    assert bench.core.commit_index == 1
    (answer,) = bench.take("snapshot_answer")
    assert (answer[1]["offset"], answer[1]["done"]) == (4, False)
    bench.core._discard_incoming_snapshot()


def test_replacing_a_committed_entry_is_an_error(bench):
    """Stock PySyncObj only logs that, and replaces the entry."""
    bench.append("b", 1, (1, 0), ENTRIES, commit=6)
    bench.append("c", 2, (3, 1), [[b"\0y", 4, 2]])
    assert bench.take("next_node_idx")[-1][1]["objects"]
    with pytest.raises(RaftError, match="committed"):
        bench.append("c", 2, (3, 1), [[b"\0y", 4, 2]])


def test_a_different_entry_with_the_same_index_and_term_is_an_error(bench):
    """A sole voter whose disk was put back leads the same term again."""
    bench.append("b", 1, (1, 0), ENTRIES, commit=6)
    bench.append("b", 1, (3, 1), [[b"\0other", 4, 1]])
    with pytest.raises(RaftError, match="from entry 4"):
        bench.append("b", 1, (3, 1), [[b"\0other", 4, 1]])


def test_after_a_mismatch_the_leader_skips_a_whole_term(bench):
    bench.append("b", 1, (1, 0), ENTRIES)
    bench.append("c", 3, (6, 2), [])
    bench.append("c", 3, (90, 2), [])
    answers = [body for _, body in bench.take("next_node_idx")]
    assert [(body["next_node_idx"], body["reset"]) for body in answers[-2:]] == [(2, True), (7, True)]


def test_a_leader_of_an_old_term_gets_the_current_term(bench):
    """Stock PySyncObj ignores its messages without an answer."""
    bench.append("b", 5, (1, 0), ENTRIES)
    bench.take("stale")
    bench.append("c", 4, (1, 0), [])
    assert bench.take("stale") == [("c", {"type": "stale", "term": 5, "from_term": 5})]


def test_a_message_with_only_the_commit_index_gets_no_response(bench):
    """Otherwise half of all messages would be such answers."""
    bench.append("b", 1, (1, 0), [[b"\0x", 2, 1]])
    bench.flush()
    bench.take("next_node_idx")
    fields = {"term": 1, "exchange": 8, "prevLogIdx": 2, "prevLogTerm": 1, "entries": [], "commit_index": 2}
    bench.receive("b", "append_entries", quiet=True, **fields)
    assert bench.core.commit_index == 2
    assert not bench.take("next_node_idx")
    bench.receive("b", "append_entries", **fields)
    assert bench.take("next_node_idx")


@pytest.mark.parametrize("first", [1, 5], ids=["whole log", "compacted"])
@pytest.mark.parametrize("previous", [3, 5, 6])
def test_a_different_term_at_a_committed_index_is_an_error(bench, previous, first):
    """A recovered leader may have compacted the entry at which the histories part, so that it never sends that one."""
    bench.append("b", 1, (1, 0), ENTRIES, commit=6)
    bench.flush()
    bench.storage.journal.deleteEntriesTo(first - 1)
    bench.take("next_node_idx")
    bench.append("c", 1001, (previous, 1001), [])
    ((_, response),) = bench.take("next_node_idx")
    # After a reset, the leader would send its snapshot, and then count this node as caught up.
    assert (response["objects"], response["success"], response["reset"]) == (True, False, False)
    with pytest.raises(RaftError, match="another history"):
        bench.append("c", 1001, (previous, 1001), [])
