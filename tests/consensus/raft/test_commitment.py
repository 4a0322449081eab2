"""The leader counts itself only after its own fdatasync, and stops leading without a quorum."""

ACK = {"next_node_idx": 3, "reset": False, "success": True, "exchange": 1}


def test_the_leader_counts_itself_after_its_sync(bench):
    bench.lead()
    bench.receive("b", "next_node_idx", **ACK)
    assert bench.core.commit_index == 1, "only b has it durably"
    bench.flush()
    bench.tick()
    assert bench.core.commit_index == 2


def test_two_followers_are_a_majority_without_the_leader(bench):
    bench.lead()
    bench.receive("b", "next_node_idx", **ACK)
    bench.receive("c", "next_node_idx", **ACK)
    assert bench.core.commit_index == 2


def test_entries_queued_during_a_sync_do_not_count_yet(bench):
    bench.lead()
    journal = bench.storage.journal
    flush = journal.begin_flush()
    bench.core.queue_command(b"\0x", None)
    bench.tick()
    flush.run()
    journal.mark_flushed(flush)
    bench.receive("b", "next_node_idx", **(ACK | {"next_node_idx": 4}))
    assert bench.core.commit_index == 2
    assert journal.has_unflushed_changes


def test_entries_of_earlier_terms_are_not_committed_by_counting(bench):
    """Raft paper, section 5.4.2 and figure 8."""
    bench.append("b", 1, (1, 0), [[b"\0x", 2, 1]])
    bench.lead()
    bench.flush()
    bench.receive("b", "next_node_idx", **ACK)
    assert bench.core.commit_index == 1
    bench.receive("b", "next_node_idx", **(ACK | {"next_node_idx": 4}))
    assert bench.core.commit_index == 3


def test_a_leader_without_responses_steps_down(bench):
    bench.lead()
    bench.tick(bench.settings.leader_fallback_s + 0.1)
    assert not bench.core.is_leader()
    assert bench.core.leader is None


def test_a_former_leaders_last_contact_is_the_last_one_with_its_quorum(bench):
    """Otherwise the node would report its last contact with the leader before it."""
    bench.lead()
    for _ in range(100):
        for peer in ("b", "c"):
            bench.receive(peer, "next_node_idx", **ACK)
        bench.tick(1.0)
    bench.tick(bench.settings.leader_fallback_s + 0.1)
    assert not bench.core.is_leader()
    assert bench.core.leader_contact_age_s <= bench.settings.leader_fallback_s + 0.1


def test_a_node_with_a_full_disk_does_not_lead(bench):
    bench.lead()
    bench.core.set_storage_full(True)
    assert not bench.core.is_leader()
    bench.take("pre_vote")
    bench.tick(10)
    assert not bench.take("pre_vote")
