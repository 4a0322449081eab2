"""Flow control, and answers that match exactly one exchange."""

from tests.consensus.raft.conftest import Bench


def filter_by_target(sent, node_id):
    return [body for target, body in sent if target == node_id]


def propose(bench, count):
    for _ in range(count):
        bench.core.queue_command(b"\0x", None)
    bench.tick()


def test_only_one_append_is_in_flight_per_follower(bench):
    bench.lead()
    propose(bench, 10)
    bench.tick(0.01)
    propose(bench, 10)
    appends = [body for body in filter_by_target(bench.take("append_entries"), "b") if body.get("prevLogIdx")]
    assert len(appends) == 1, "nothing more until the first is answered"
    first = appends[0]
    after = first["prevLogIdx"] + len(first["entries"]) + 1
    bench.receive("b", "next_node_idx", next_node_idx=after, reset=False, success=True, exchange=first["exchange"])
    (second,) = [body for body in filter_by_target(bench.take("append_entries"), "b") if body["entries"]]
    assert second["prevLogIdx"] == after - 1
    assert second["entries"][-1][1] == bench.core.journal.last.index


def test_heartbeats_continue_while_an_exchange_is_in_flight(bench):
    """A follower with a slow fdatasync must not believe that the leader has failed."""
    bench.lead()
    bench.take("append_entries")
    for _ in range(3):
        bench.tick(bench.settings.heartbeat_s + 0.01)
    assert len(filter_by_target(bench.take("append_entries"), "b")) == 3


def test_an_unacknowledged_append_is_repeated(bench):
    bench.lead()
    first = filter_by_target(bench.take("append_entries"), "c")[0]
    bench.receive("b", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=1)
    bench.now_s += bench.settings.exchange_timeout_s + 0.1
    bench.core.replicate()
    again = [body for body in filter_by_target(bench.take("append_entries"), "c") if "prevLogIdx" in body]
    assert again[0]["prevLogIdx"] == first["prevLogIdx"]


def test_a_response_from_another_term_is_ignored(bench):
    """Stock PySyncObj has no term in answers, so one to an earlier leadership counts."""
    bench.lead()
    fields = {"next_node_idx": 3, "reset": False, "success": True, "exchange": 1}
    bench.receive("b", "next_node_idx", from_term=bench.core.term - 1, **fields)
    bench.flush()
    bench.tick()
    assert bench.core.commit_index == 1


def test_an_old_response_does_not_move_the_next_index_back(bench):
    bench.lead()
    exchange = filter_by_target(bench.take("append_entries"), "b")[0]["exchange"]
    bench.receive("b", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=exchange)
    bench.receive("b", "next_node_idx", next_node_idx=2, reset=False, success=True, exchange=1)
    bench.receive("b", "next_node_idx", next_node_idx=1, reset=True, success=False, exchange=1)
    propose(bench, 1)
    appends = filter_by_target(bench.take("append_entries"), "b")
    assert [body["prevLogIdx"] for body in appends if body["entries"]] == [2]


def test_a_new_link_ends_the_wait_for_a_response(bench):
    """The old link may have lost the exchange in flight, and waiting for its timeout would take seconds."""
    bench.lead()
    bench.take("append_entries")
    bench.core.transport.link_down("b")
    bench.core.transport.link_up("b")
    bench.tick()
    assert [body["entries"] for body in filter_by_target(bench.take("append_entries"), "b")] == [[[b"\1", 2, 1]]]


def test_a_commit_during_an_exchange_is_sent_after_it(bench):
    """A heartbeat during the exchange only commits entries that it verifies, so the commit index is still to be
    sent."""
    bench.lead()
    bench.flush()
    exchange = filter_by_target(bench.take("append_entries"), "c")[0]["exchange"]
    bench.receive("c", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=exchange)
    assert bench.core.commit_index == 2
    bench.tick(bench.settings.heartbeat_s + 0.01)
    bench.take("append_entries")
    bench.receive("b", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=2)
    bench.receive("b", "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=1)
    messages = [body for body in filter_by_target(bench.take("append_entries"), "b") if body.get("prevLogIdx") == 2]
    assert messages
    assert messages[0]["commit_index"] == 2


def test_the_commit_index_is_not_repeated_to_a_follower_behind_the_log(bench):
    """No message can verify its entries, so every tick would send the same message again."""
    bench.lead()
    propose(bench, 5)
    last = bench.core.journal.last.index
    bench.flush()
    for voter in "bc":
        bench.receive(voter, "next_node_idx", next_node_idx=3, reset=False, success=True, exchange=2)
    bench.receive("b", "next_node_idx", next_node_idx=last + 1, reset=False, success=True, exchange=9)
    bench.tick()
    bench.core.journal.deleteEntriesTo(4)
    bench.take("append_entries")
    for _ in range(20):
        bench.tick()
    assert len(filter_by_target(bench.take("append_entries"), "c")) <= 1


def acknowledge(bench, node_id, append):
    after = append["prevLogIdx"] + len(append["entries"]) + 1
    fields = {"next_node_idx": after, "reset": False, "success": True, "exchange": append["exchange"]}
    bench.receive(node_id, "next_node_idx", **fields)


def acknowledge_all(bench):
    sent = bench.take("append_entries")
    for node_id in ("b", "c"):
        for append in filter_by_target(sent, node_id):
            if append.get("prevLogIdx") and not append.get("quiet"):
                acknowledge(bench, node_id, append)


def lead_with_commit_known_to_all(bench):
    bench.lead()
    bench.flush()
    acknowledge_all(bench)
    bench.tick(bench.settings.commit_news_s)
    bench.take("append_entries")


def commit_one(bench):
    propose(bench, 1)
    bench.flush()
    (append,) = filter_by_target(bench.take("append_entries"), "b")
    acknowledge(bench, "b", append)
    assert bench.core.commit_index == bench.core.journal.last.index


def test_the_next_append_carries_the_commit_index(bench):
    lead_with_commit_known_to_all(bench)
    commit_one(bench)
    assert not filter_by_target(bench.take("append_entries"), "b"), "it waits for a moment"
    committed = bench.core.commit_index
    propose(bench, 1)
    (append,) = filter_by_target(bench.take("append_entries"), "b")
    assert append["commit_index"] == committed
    assert append["entries"]


def test_the_commit_index_is_soon_sent_without_an_append(bench):
    lead_with_commit_known_to_all(bench)
    commit_one(bench)
    assert bench.core.next_tick_s() <= bench.now_s + bench.settings.commit_news_s
    bench.tick(bench.settings.commit_news_s)
    (news,) = filter_by_target(bench.take("append_entries"), "b")
    assert news["quiet"]
    assert news["commit_index"] == bench.core.commit_index
    bench.tick(bench.settings.commit_news_s)
    assert not filter_by_target(bench.take("append_entries"), "b"), "once"


def test_the_commit_of_a_batch_is_sent_at_once(bench):
    lead_with_commit_known_to_all(bench)
    propose(bench, 20)
    bench.flush()
    acknowledge_all(bench)
    (news,) = filter_by_target(bench.take("append_entries"), "b")
    assert news["commit_index"] == bench.core.commit_index == bench.core.journal.last.index


def test_a_voter_begins_to_sync_new_entries_before_it_applies_older_ones(bench, monkeypatch):
    bench.append("b", 1, (1, 0), [[b"\0old", 2, 1]])
    bench.flush()
    applied_then = []
    monkeypatch.setattr(bench.durability, "start_flush", lambda: applied_then.append(list(bench.fsm.entries)))
    bench.append("b", 1, (2, 1), [[b"\0new", 3, 1]], commit=2)
    assert (applied_then, bench.fsm.entries) == ([[]], [b"old"])


def test_a_follower_that_responds_late_gets_the_commit_index_at_once(bench):
    lead_with_commit_known_to_all(bench)
    propose(bench, 1)
    bench.flush()
    sent = bench.take("append_entries")
    acknowledge(bench, "b", filter_by_target(sent, "b")[0])
    bench.tick(10 * bench.settings.commit_news_s)
    bench.take("append_entries")
    acknowledge(bench, "c", filter_by_target(sent, "c")[0])
    messages = filter_by_target(bench.take("append_entries"), "c")
    assert [message["commit_index"] for message in messages] == [bench.core.commit_index]


def test_a_waiting_voter_gets_the_commit_index_at_once(bench):
    lead_with_commit_known_to_all(bench)
    commit_one(bench)
    bench.core.send_commit("b")
    (news,) = filter_by_target(bench.take("append_entries"), "b")
    assert news["commit_index"] == bench.core.commit_index
    bench.core.send_commit("b")
    bench.core.send_commit("stranger")
    assert not bench.take("append_entries"), "once, and voters only"


def test_a_single_command_is_sent_at_once_and_several_together(bench):
    lead_with_commit_known_to_all(bench)
    assert bench.core.is_quiet()
    propose(bench, 1)
    assert not bench.core.is_quiet(), "its answers are awaited"
    bench.flush()
    acknowledge_all(bench)
    assert bench.core.is_quiet()
    propose(bench, 5)
    bench.flush()
    acknowledge_all(bench)
    assert not bench.core.is_quiet(), "who came with others is likely to come with others again"


def test_a_sole_voter_syncs_many_commands_together(tmp_path):
    alone = Bench(tmp_path / "alone", voters=("a",))
    alone.tick()
    alone.flush()
    alone.tick()
    assert alone.core.is_leader()
    assert not alone.core.is_quiet()


def test_draining_the_queue_does_not_block_the_event_loop(bench):
    lead_with_commit_known_to_all(bench)

    def clock():
        bench.now_s += 0.003
        return bench.now_s

    bench.core.clock = clock
    for _ in range(10):
        bench.core.queue_command(b"\0x", None)
    before = bench.core.journal.last.index
    bench.core.tick()
    assert before < bench.core.journal.last.index < before + 5
    assert bench.core.wants_pump
    while bench.core.wants_pump:
        bench.core.tick()
    assert bench.core.journal.last.index == before + 10


def test_an_append_dropped_by_a_starting_follower_is_repeated_at_its_first_response(bench):
    """Its daemon accepts the link before its log runs. The exchange's timeout delayed its API by 3 s."""

    def answer_heartbeat():
        bench.tick(bench.settings.heartbeat_s + 0.01)
        exchange = filter_by_target(bench.take("append_entries"), "b")[-1]["exchange"]
        bench.receive("b", "next_node_idx", next_node_idx=2, reset=False, success=True, exchange=exchange)
        return [body for body in filter_by_target(bench.take("append_entries"), "b") if body.get("entries")]

    bench.lead()
    assert answer_heartbeat()
    assert not answer_heartbeat(), "now the exchange only waits for the follower's disk"
