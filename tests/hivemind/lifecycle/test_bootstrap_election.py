"""Tests that machines with the same settings bootstrap exactly one cluster, in any order of starts and crashes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hivemind.lifecycle.bootstrap_election import (
    BootstrapDecision,
    GiveUpDecision,
    JoinDecision,
    NoResponse,
    SeedHasNoCluster,
    SeedIsClusterMember,
    SettingsMismatch,
    WaitDecision,
    decide_bootstrap_or_join,
)
from hivemind.peer.join_token import JoinToken

A, B, C = (("a", 1), ("b", 1), ("c", 1))
SEEDS = (C, A, B)
HERE, AWAY = SeedHasNoCluster(), NoResponse("connection refused")
TOKEN = JoinToken("f" * 52, "0" * 64)


@pytest.mark.parametrize(
    ("own", "answers", "expected"),
    [
        (A, {B: HERE, C: HERE}, BootstrapDecision()),
        (A, {B: HERE, C: AWAY}, BootstrapDecision()),
        (A, {B: HERE, C: SettingsMismatch("cluster_secret")}, BootstrapDecision()),
        (B, {A: AWAY, C: SeedIsClusterMember(TOKEN)}, JoinDecision(TOKEN, (C,))),
        (A, {B: HERE, C: SeedIsClusterMember(TOKEN)}, JoinDecision(TOKEN, (C,))),
        (None, {A: HERE, B: SeedIsClusterMember(TOKEN), C: SeedIsClusterMember(TOKEN)}, JoinDecision(TOKEN, (B, C))),
    ],
)
def test_the_first_machine_bootstraps_with_a_majority_and_the_others_join(own, answers, expected) -> None:
    assert decide_bootstrap_or_join(SEEDS, own, answers) == expected


@pytest.mark.parametrize(
    ("own", "answers", "words"),
    [
        (A, {B: AWAY, C: AWAY}, ["1 of 3", "needs 2", "b:1", "c:1", "connection refused"]),
        (B, {A: AWAY, C: HERE}, ["a:1 bootstraps", "connection refused"]),
        (B, {A: SettingsMismatch("cluster_secret"), C: HERE}, ["a:1 bootstraps", "a:1 has another cluster_secret"]),
        (None, {A: HERE, B: HERE, C: HERE}, ["this machine is not listed in join"]),
    ],
)
def test_the_reason_for_waiting_names_the_machines(own, answers, words) -> None:
    decision = decide_bootstrap_or_join(SEEDS, own, answers)
    assert isinstance(decision, WaitDecision)
    assert all(word in decision.reason for word in words), decision.reason


@pytest.mark.parametrize("setting", ["cluster_secret", "join"])
def test_a_machine_gives_up_when_most_others_have_other_settings(setting) -> None:
    decision = decide_bootstrap_or_join(SEEDS, B, {A: SettingsMismatch(setting), C: SettingsMismatch(setting)})
    assert isinstance(decision, GiveUpDecision)
    assert f"a:1 has another {setting}; c:1 has another {setting}" in decision.reason


def test_a_single_machine_bootstraps_alone() -> None:
    assert decide_bootstrap_or_join([A], A, {}) == BootstrapDecision()


_EVENTS = st.lists(st.tuples(st.sampled_from(["start", "stop", "ask", "found, and crash first"]), st.integers(0, 4)))


@pytest.mark.slow
@given(machines=st.integers(1, 5), events=_EVENTS, lost=st.randoms(use_true_random=False))
def test_exactly_one_cluster_is_eventually_created(machines, events, lost) -> None:
    seeds = [(f"m{number}", 1) for number in range(machines)]
    up: set[int] = set()
    cluster: dict[int, JoinToken] = {}
    founded: list[JoinToken] = []

    def ask(own: int, *, losses: bool, crash: bool = False) -> None:
        answers = {}
        for number, seed in enumerate(seeds):
            if number != own:
                here = number in up and not (losses and lost.random() < 0.3)
                answers[seed] = (SeedIsClusterMember(cluster[number]) if number in cluster else HERE) if here else AWAY
        decision = decide_bootstrap_or_join(seeds, seeds[own], answers)
        if crash:
            # Before its identity is on disk, a founder has changed nothing.
            up.discard(own)
        elif isinstance(decision, BootstrapDecision):
            cluster[own] = JoinToken(f"{len(founded)}", "")
            founded.append(cluster[own])
        elif isinstance(decision, JoinDecision):
            cluster[own] = decision.token
        else:
            assert isinstance(decision, WaitDecision)

    for event, number in events:
        own = number % machines
        if event == "start":
            up.add(own)
        elif event == "stop":
            up.discard(own)
        elif own in up and own not in cluster:
            ask(own, losses=True, crash=event != "ask")
    assert len(founded) <= 1
    up.update(range(machines))
    for _ in range(2):
        for own in range(machines):
            if own not in cluster:
                ask(own, losses=False)
    assert len(founded) == 1
    assert set(cluster.values()) == set(founded)
    assert len(cluster) == machines
