"""Tests that a node considers itself removed only while all members refuse it."""

from hivemind.peer.removal_notices import RemovalRejectionTracker


def test_only_uninterrupted_refusals_count() -> None:
    notices = RemovalRejectionTracker()
    assert notices.rejected_duration_s(100.0) == 0
    notices.refused("removed", 100.0)
    notices.refused("removed, says another", 103.0)
    assert (notices.rejected_duration_s(104.0), notices.reason) == (4.0, "removed, says another")
    # A member whose state lags may refuse this node while the others accept it.
    notices.record_accepted()
    assert notices.rejected_duration_s(105.0) == 0
    notices.refused("removed", 106.0)
    assert notices.rejected_duration_s(107.0) == 1.0
