"""Tests repeated rollouts on real daemons, for scripts/rollouts: under load, and with the leader killed."""

import os
from collections.abc import Callable

import pytest

from tests.support.apps import delete
from tests.support.cluster import Cluster
from tests.support.constant_requests import Requests
from tests.support.rollouts import (
    kill_leaders,
    publish_app,
    roll_out,
)

pytestmark = pytest.mark.soak
ROLLOUTS = int(os.environ.get("HIVEMIND_ROLLOUTS", "4"))
"""scripts/rollouts uses 20."""
KILLS = int(os.environ.get("HIVEMIND_ROLLOUT_KILLS", "2"))


@pytest.mark.timeout(900)
def test_no_request_fails_during_repeated_rollouts(three: Cluster, figure: Callable[[str], None]) -> None:
    with Requests(*publish_app(three, "steady")) as requests:
        roll_out(three, "steady", ROLLOUTS)
    figure(f"{ROLLOUTS} rollouts, {requests.answers.total()} requests answered, {len(requests.problems)} failed")
    delete(three, 1, "steady")
    assert requests.problems == []
    assert requests.answers.total() > 10 * ROLLOUTS


@pytest.mark.timeout(1800)
def test_a_rollout_ends_although_the_leader_is_killed_at_any_step(
    three: Cluster, figure: Callable[[str], None]
) -> None:
    ends = kill_leaders(three, KILLS)
    figure(f"leader killed in {KILLS} rollouts: {', '.join(sorted(ends))}")
    assert set(ends) <= {"completed", "rolled_back"}
