"""Tests that the API is linearizable under crashes, pauses and partitions. Controls show that each check can fail."""

import random
import re

import pytest

from api.dispatch import dispatcher
from api.dispatch.call import Call
from api.events import sse
from api.resources import etags
from api.state_catch_up import StateCatchUp
from consensus.apply import request_checks
from tests.support.leaders import wait_voters_chosen
from tests.support.linearizability.run import FAULTS, run
from tests.support.simulated.faults import Faults

pytestmark = pytest.mark.slow


def start_cluster(simulate, seed=1, nodes=3):
    cluster = simulate(nodes=nodes, seed=seed)
    wait_voters_chosen(cluster, 180)
    return cluster


def test_the_api_is_linearizable_under_each_fault(simulate):
    cluster = start_cluster(simulate)
    run(cluster, Faults(cluster), list(FAULTS), seed=1).assert_passed()


@pytest.mark.soak
def test_the_api_is_linearizable_with_clients_at_a_learner(simulate):
    cluster = start_cluster(simulate, nodes=4)
    faults = ["leader in a minority", "kill the leader", "pause the leader", "cut one link"]
    run(cluster, Faults(cluster), faults, seed=1).assert_passed()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 42))
def test_the_api_is_linearizable_under_random_faults_and_latencies(simulate, seed):
    cluster, rng = start_cluster(simulate, seed, nodes=(5, 3, 4, 3, 7, 3)[seed % 6]), random.Random(seed)
    for node in cluster.nodes:
        node.lag_s = rng.choice((0.001, 0.005, 0.05))
    run(cluster, Faults(cluster), rng.choices(list(FAULTS), k=10), seed).assert_passed()


def wait_for_violation(cluster, pattern, fault="isolate a follower", **options):
    """Repeat a fault until a violation matches `pattern`, so that a control does not depend on one lucky schedule."""
    found = []
    for seed in range(20):
        found += run(cluster, Faults(cluster), [fault], seed, **options).violations
        if any(re.match(pattern, each) for each in found):
            return
    pytest.fail(f"no violation matches {pattern!r}: {found}")


def test_the_checker_detects_that_plain_reads_are_not_linearizable(simulate):
    wait_for_violation(start_cluster(simulate), r".* no order explains: read .*\(node", consistent=False)


@pytest.mark.parametrize("fault", ["isolate a follower", pytest.param("leader in a minority", marks=pytest.mark.soak)])
def test_a_write_that_is_decided_on_stale_state_is_detected(simulate, monkeypatch, fault):
    """A node that was cut off acknowledges a secret update without making it, because its replica has that value."""
    monkeypatch.setattr(StateCatchUp, "catch_up_before_write", lambda catch_up, *_: catch_up.catch_up_best_effort())
    monkeypatch.setattr(Call, "require_row_unchanged", lambda *_: None)
    wait_for_violation(start_cluster(simulate), r".* no order explains: write .*already has this value", fault)


@pytest.mark.soak
def test_an_ignored_condition_is_detected(simulate, monkeypatch):
    monkeypatch.setattr(etags, "parse_if_match_guard", lambda *_: None)
    wait_for_violation(start_cluster(simulate), r".* no order explains: write . if version")


@pytest.mark.soak
@pytest.mark.parametrize("pattern", ["idempotency: ", ".* no order explains"])
def test_an_ignored_idempotency_key_is_detected(simulate, monkeypatch, pattern):
    monkeypatch.setattr(dispatcher, "is_idempotent_write", lambda *_: False)
    monkeypatch.setattr(request_checks, "_find_idempotent_outcome", lambda *_: None)
    wait_for_violation(start_cluster(simulate), pattern)


@pytest.mark.soak
@pytest.mark.parametrize("copies", [0, 2])
def test_a_lost_or_repeated_event_is_detected(simulate, monkeypatch, copies):
    frame = sse._encode_sse_event
    monkeypatch.setattr(
        sse, "_encode_sse_event", lambda event: frame(event) * (copies if b'"version":2,' in frame(event) else 1)
    )
    wait_for_violation(start_cluster(simulate), "events: ")
