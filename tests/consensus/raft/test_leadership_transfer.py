"""Proposals wait during a transfer of the leadership, and then get a definite answer (dissertation, 3.10)."""

from typing import Any

from consensus.raft.log_record import REGULAR
from consensus.raft.pysyncobj_types import FAIL_REASON


def propose(bench: Any) -> list[int]:
    reasons: list[int] = []
    bench.core.queue_command(REGULAR + b"x", lambda result, reason: reasons.append(reason))
    bench.tick()
    return reasons


def test_proposals_are_appended_when_the_transfer_fails(bench: Any) -> None:
    bench.lead()
    last = bench.core.journal.last.index
    bench.core.begin_transfer()
    reasons = propose(bench)
    assert bench.core.journal.last.index == last
    bench.core.end_transfer()
    bench.tick()
    assert (bench.core.journal.last.index, reasons) == (last + 1, [])


def test_proposals_are_refused_when_another_node_leads(bench: Any) -> None:
    bench.lead()
    last, term = bench.core.journal.last.index, bench.core.term
    bench.core.begin_transfer()
    reasons = propose(bench)
    bench.receive("b", "request_vote", term=term + 1, last_log_index=last, last_log_term=term, transfer=True)
    assert reasons == [FAIL_REASON.NOT_LEADER]
    assert bench.core.journal.last.index == last
