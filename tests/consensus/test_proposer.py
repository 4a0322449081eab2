"""Tests proposing commands: the outcome comes from the local replica, and a retry never applies a command twice."""

import random
from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.testing

from consensus import commands as c
from consensus.apply.request_checks import OVERTAKEN
from consensus.commands import SetSetting
from consensus.log.errors import OutcomeUnknown, Unavailable
from consensus.outcomes import Deployed, Refusal
from consensus.replica.proposer import MAX_OUTSTANDING, ClusterProposer, NotAccepted, RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from tests.consensus.making import Feed, spec


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


def proposer(fsm: StateMachine, submit: Callable[[list[bytes], float], Awaitable[None]]) -> ClusterProposer:
    return ClusterProposer(fsm, submit, session="s", leader_wait_s=5.0)


def apply_entries(fsm: StateMachine, pieces: list[bytes]) -> None:
    for piece in pieces:
        fsm.apply(fsm.index + 1, piece)


async def test_a_proposal_is_retried_until_there_is_a_leader(autojump_clock: trio.testing.MockClock) -> None:
    fsm, tries = StateMachine(), 0

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        nonlocal tries
        tries += 1
        if tries < 4:
            raise NotAccepted("no leader", ambiguous=False)
        apply_entries(fsm, pieces)

    committed = await proposer(fsm, submit).propose(c.DeployApp(spec("web", 2)))
    assert isinstance(committed.outcome, Deployed)
    assert (committed.index, tries) == (1, 4)


async def test_a_refusal_is_returned_as_the_outcome(autojump_clock: trio.testing.MockClock) -> None:
    fsm = StateMachine()

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        apply_entries(fsm, pieces)

    assert isinstance((await proposer(fsm, submit).propose(c.ScaleApp("none", 1))).outcome, Refusal)


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (c.DeployApp(spec("web{", 1)), "spec.name: expected `str` matching"),
        (c.ScaleApp("web", 2**64), "a value: "),
        (c.DeleteApp("\ud800"), "a value: "),
    ],
)
async def test_a_command_that_no_node_could_decode_never_enters_the_log(command: c.AnyCommand, message: str) -> None:
    fsm = StateMachine()

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        apply_entries(fsm, pieces)

    proposing = proposer(fsm, submit)
    refusal = (await proposing.propose(command)).outcome
    assert isinstance(refusal, Refusal)
    assert refusal.message.startswith(message)
    assert fsm.index == 0
    assert isinstance((await proposing.propose(c.DeployApp(spec("web", 1)))).outcome, Deployed)


async def test_a_proposal_without_a_leader_is_unavailable_and_not_applied(
    autojump_clock: trio.testing.MockClock,
) -> None:
    fsm = StateMachine()

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        raise NotAccepted("no leader", ambiguous=False)

    start_s = trio.current_time()
    with pytest.raises(Unavailable, match="no leader"):
        await proposer(fsm, submit).propose(c.DeployApp(spec()), timeout_s=60)
    assert 5.0 <= trio.current_time() - start_s < 6.0
    assert fsm.index == 0


async def test_a_proposal_that_was_sent_has_an_unknown_outcome_at_the_deadline(
    autojump_clock: trio.testing.MockClock,
) -> None:
    fsm = StateMachine()

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        raise NotAccepted("the leader changed", ambiguous=True)

    start_s = trio.current_time()
    with pytest.raises(OutcomeUnknown, match="the leader changed"):
        await proposer(fsm, submit).propose(c.DeployApp(spec()), timeout_s=9)
    assert trio.current_time() - start_s == pytest.approx(9.0, abs=0.2)


async def test_an_ambiguous_attempt_that_was_applied_is_not_applied_again(
    autojump_clock: trio.testing.MockClock,
) -> None:
    fsm, tries = StateMachine(), 0

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        nonlocal tries
        tries += 1
        if tries == 1:
            apply_entries(fsm, pieces)
        raise NotAccepted("the connection broke", ambiguous=True)

    committed = await proposer(fsm, submit).propose(c.DeployApp(spec("web", 2)))
    assert isinstance(committed.outcome, Deployed)
    assert (committed.index, len(fsm.state.tasks)) == (1, 2)


async def test_a_proposal_waits_until_the_local_replica_has_applied_it(autojump_clock: trio.testing.MockClock) -> None:
    fsm = StateMachine()
    async with trio.open_nursery() as nursery:

        async def replicate(pieces: list[bytes]) -> None:
            await trio.sleep(0.7)
            apply_entries(fsm, pieces)

        async def submit(pieces: list[bytes], timeout_s: float) -> None:
            nursery.start_soon(replicate, pieces)

        start_s = trio.current_time()
        committed = await proposer(fsm, submit).propose(c.DeployApp(spec()))
        assert isinstance(committed.outcome, Deployed)
        assert trio.current_time() - start_s == pytest.approx(0.7, abs=0.01)


@pytest.mark.parametrize("seed", range(5))
async def test_each_command_applies_exactly_once_over_an_unreliable_connection(
    seed: int, autojump_clock: trio.testing.MockClock
) -> None:
    """Attempts are lost, repeated, delayed, or cut between the parts of a command."""
    rng, fsm = random.Random(seed), StateMachine()
    sent: list[list[bytes]] = []

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        await trio.sleep(rng.uniform(0, 0.3))
        sent.append(pieces)
        fate = rng.random()
        if fate < 0.2:
            raise NotAccepted("not sent", ambiguous=False)
        if fate < 0.4:
            apply_entries(fsm, pieces[: rng.randint(0, len(pieces) - 1)])
            raise NotAccepted("cut off", ambiguous=True)
        apply_entries(fsm, pieces)
        if fate < 0.6:
            apply_entries(fsm, rng.choice(sent))
        if fate < 0.8:
            raise NotAccepted("no answer", ambiguous=True)

    proposing = proposer(fsm, submit)
    outcomes: list[object] = []

    async def client(number: int) -> None:
        env = {f"K{i}": "x" * 1000 for i in range(300 if number % 10 == 0 else 0)}
        committed = await proposing.propose(c.DeployApp(spec(f"app{number}", 1, env=env)), timeout_s=60)
        outcomes.append(committed.outcome)

    async with trio.open_nursery() as nursery:
        for number in range(60):
            nursery.start_soon(client, number)
    assert all(isinstance(outcome, Deployed) for outcome in outcomes)
    assert len(fsm.state.apps) == len(fsm.state.tasks) == len(outcomes) == 60


async def test_a_cancelled_proposal_does_not_affect_the_next_one(autojump_clock: trio.testing.MockClock) -> None:
    fsm = StateMachine()

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        await trio.sleep(1)
        apply_entries(fsm, pieces)

    proposing = proposer(fsm, submit)
    with trio.move_on_after(0.5):
        await proposing.propose(c.DeployApp(spec("a")))
    assert isinstance((await proposing.propose(c.DeployApp(spec("b")))).outcome, Deployed)
    assert set(fsm.state.apps) == {"b"}


async def test_proposals_beyond_the_limit_wait_for_a_slot(autojump_clock: trio.testing.MockClock) -> None:
    fsm, began_s = StateMachine(), []

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        began_s.append(trio.current_time())
        await trio.sleep(1)
        apply_entries(fsm, pieces)

    proposing = proposer(fsm, submit)
    with trio.move_on_after(0):
        await proposing.propose(c.DeleteApp("cancelled"))
    async with trio.open_nursery() as nursery:
        for _ in range(MAX_OUTSTANDING + 2):
            nursery.start_soon(proposing.propose, c.DeleteApp("web"))
    assert began_s == [0] * MAX_OUTSTANDING + [1, 1]


async def test_the_local_proposer_has_the_same_interface() -> None:
    fsm = StateMachine()
    local = RaftlessTestProposer(fsm, now_s=lambda: 5.0)
    env = {f"K{i}": "x" * 1000 for i in range(300)}
    committed = await local.propose(c.DeployApp(spec("web", 1, env=env)))
    assert isinstance(committed.outcome, Deployed)
    assert committed.index == fsm.index > 1
    assert fsm.state.apps["web"].created_at_s == 5.0


async def test_watchers_wake_when_their_index_is_applied() -> None:
    fsm = StateMachine()
    local = RaftlessTestProposer(fsm, now_s=lambda: 5.0)
    reached: list[int] = []
    async with trio.open_nursery() as nursery:

        async def wait(index: int) -> None:
            await fsm.watch.wait_for(index)
            reached.append(index)

        for index in (2, 1, 3):
            nursery.start_soon(wait, index)
        await trio.testing.wait_all_tasks_blocked()
        assert not reached
        for name in ("a", "b", "c"):
            await local.propose(c.DeployApp(spec(name)))
            await trio.testing.wait_all_tasks_blocked()
    assert reached == [1, 2, 3]
    assert await fsm.watch.wait_past_index(2) == 3


@pytest.mark.parametrize("commits", ["first", "late"])
async def test_a_command_for_the_local_log_is_never_forwarded(commits: str) -> None:
    """The leader is deposed after it has appended the entry, which the log has before or after the void one."""
    fsm, appended = Feed().fsm, []

    async def submit_here(pieces: list[bytes], timeout_s: float) -> None:
        appended.extend(pieces)
        raise NotAccepted("the leader changed", ambiguous=True)

    async def forward(pieces: list[bytes], timeout_s: float) -> None:
        for piece in appended + pieces if commits == "first" else pieces + appended:
            fsm.apply(fsm.index + 1, piece)

    proposer, before = ClusterProposer(fsm, forward, session="own", submit_here=submit_here), fsm.state
    command = SetSetting("domains.api", "hive.test")
    assert (await proposer.propose(command, still_leads=lambda: False)).outcome == OVERTAKEN
    assert not appended
    outcome = (await proposer.propose(command, still_leads=lambda: True)).outcome
    assert (outcome == OVERTAKEN, fsm.state == before) == (commits == "late",) * 2
