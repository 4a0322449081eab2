"""Tests forwarding proposals to the leader, and classifying failures as definite or ambiguous."""

from typing import Any

import pytest
import trio

from consensus.log.entry import MAX_ENTRY_BYTES
from consensus.raft import LeadershipStatus, NotLeader, OutcomeUnknown, QueueFull
from consensus.replica.proposer import NotAccepted
from hivemind.cluster.proposal_forwarding import (
    BATCH_BYTES,
    BATCH_ENTRIES,
    BATCH_SERVICE,
    MAX_CHUNKS,
    SERVICE,
    ProposalForwarder,
)
from hivemind.peer.messages import copy_via_msgpack
from runtime.peers.errors import PeerRefusal, PeerTimeout, PeerUnreachable


class FakeRaft:
    def __init__(self, *, leader_id: str | None, leads: bool = False) -> None:
        self.node_id = "n1"
        self.leadership = LeadershipStatus(leader_id, leads, 1, "voter", ("n1", "n2", "n3"))
        self.news = trio.Event()
        self.proposed: list[bytes] = []
        self.failures: list[Exception | None] = []
        self.informed: list[str] = []

    @property
    def leader_id(self) -> str | None:
        return self.leadership.leader_id

    async def wait_leadership_change(self, seen: LeadershipStatus) -> LeadershipStatus:
        while self.leadership == seen:
            await self.news.wait()
        return self.leadership

    def follow(self, leader_id: str | None) -> None:
        self.leadership = LeadershipStatus(leader_id, False, 2, "voter", ("n1", "n2", "n3"))
        self.news.set()
        self.news = trio.Event()

    def send_commit(self, node_id: str) -> None:
        self.informed.append(node_id)

    async def propose(self, entry: bytes, *, timeout_s: float) -> None:
        failure = self.failures.pop(0) if self.failures else None
        if failure is not None:
            raise failure
        self.proposed.append(entry)

    async def propose_batch(self, entries: list[bytes], *, timeout_s: float) -> list[Exception | None]:
        if not self.leadership.is_leader:
            raise NotLeader(self.leader_id)
        failures = [self.failures.pop(0) if self.failures else None for _ in entries]
        self.proposed += [entry for entry, failure in zip(entries, failures, strict=True) if failure is None]
        return failures


class FakeCalls:
    def __init__(self, answer: object = None) -> None:
        self.answer = answer
        self.answers: dict[str, object] = {}
        self.calls: list[tuple[str, str, Any]] = []

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any:
        self.calls.append((node_id, service, body))
        if node_id in self.answers:
            return self.answers[node_id]
        if isinstance(self.answer, Exception):
            raise self.answer
        return {}


def make_forwarder(raft: FakeRaft, calls: FakeCalls | None = None) -> ProposalForwarder:
    return ProposalForwarder(raft, calls or FakeCalls())  # type: ignore[arg-type]


async def test_the_leader_proposes_each_chunk_itself_in_order() -> None:
    raft = FakeRaft(leader_id="n1", leads=True)
    await make_forwarder(raft).submit([b"1", b"2"], 1.0)
    assert raft.proposed == [b"1", b"2"]


async def test_other_nodes_send_to_the_leader() -> None:
    calls = FakeCalls()
    await make_forwarder(FakeRaft(leader_id="n2"), calls).submit([b"1"], 1.5)
    assert calls.calls == [("n2", SERVICE, {"pieces": [b"1"], "timeout_s": pytest.approx(1.5, abs=0.5)})]


async def test_a_proposal_rejected_by_an_old_leader_is_retried_at_the_new_one(autojump_clock: Any) -> None:
    calls, raft = FakeCalls(PeerRefusal("not_leader", "n2 hands over")), FakeRaft(leader_id="n2")
    calls.answers["n3"] = {}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(make_forwarder(raft, calls).submit, [b"1"], 5.0)
        await trio.sleep(0.05)
        raft.follow("n3")
        since_s = trio.current_time()
    assert trio.current_time() == since_s
    assert [node_id for node_id, *_ in calls.calls] == ["n2", "n3"]


async def test_a_rejection_is_raised_quickly_if_the_leader_is_unchanged(autojump_clock: Any) -> None:
    with pytest.raises(NotAccepted):
        await make_forwarder(FakeRaft(leader_id="n2"), FakeCalls(PeerRefusal("not_leader", "no"))).submit([b"1"], 5.0)
    assert trio.current_time() < 1


@pytest.mark.parametrize(
    ("failure", "ambiguous"),
    [
        (PeerRefusal("not_leader", "no"), False),
        (PeerRefusal("unknown", "perhaps"), True),
        (PeerRefusal("internal", "it fell over"), True),
        (PeerUnreachable("n2", "refused"), False),
        (PeerUnreachable("n2", "lost", ambiguous=True), True),
        (PeerTimeout("n2", SERVICE, 1.0, ambiguous=True), True),
    ],
)
async def test_channel_failures_are_classified_as_ambiguous_or_definite(failure: Exception, ambiguous: bool) -> None:
    with pytest.raises(NotAccepted) as caught:
        await make_forwarder(FakeRaft(leader_id="n2"), FakeCalls(failure)).submit([b"1"], 1.0)
    assert caught.value.ambiguous is ambiguous


async def test_without_a_leader_nothing_is_sent() -> None:
    calls, raft = FakeCalls(), FakeRaft(leader_id=None)
    raft.failures = [NotLeader(None)]
    with pytest.raises(NotAccepted, match="the leader is unknown") as caught:
        await make_forwarder(raft, calls).submit([b"1"], 1.0)
    assert not caught.value.ambiguous
    assert calls.calls == []


@pytest.mark.parametrize(
    ("failures", "ambiguous"),
    [
        ([NotLeader("n2")], False),
        ([None, NotLeader("n2")], True),
        ([OutcomeUnknown("deposed")], True),
        ([QueueFull("full")], False),
    ],
)
async def test_the_leader_says_whether_a_failed_proposal_may_be_applied(
    failures: list[Exception | None], ambiguous: bool
) -> None:
    raft = FakeRaft(leader_id="n1", leads=True)
    raft.failures = list(failures)
    with pytest.raises(PeerRefusal) as caught:
        await make_forwarder(raft).serve_forwarded_proposal("n2", {"pieces": [b"1", b"2"], "timeout_s": 1.0})
    assert caught.value.code == ("unknown" if ambiguous else "not_leader")


async def test_the_node_that_forwarded_learns_of_the_commit_at_once() -> None:
    raft = FakeRaft(leader_id="n1", leads=True)
    assert await make_forwarder(raft).serve_forwarded_proposal("n2", {"pieces": [b"1"], "timeout_s": 1.0}) == {}
    assert raft.informed == ["n2"]


@pytest.mark.parametrize(
    "body",
    [
        None,
        {},
        {"pieces": "x", "timeout_s": 1.0},
        {"pieces": [b"x"] * (MAX_CHUNKS + 1), "timeout_s": 1.0},
        {"pieces": [bytes(MAX_ENTRY_BYTES + 1)], "timeout_s": 1.0},
    ],
)
@pytest.mark.parametrize(
    "handler", [ProposalForwarder.serve_forwarded_proposal, ProposalForwarder.serve_forwarded_batch]
)
async def test_a_malformed_proposal_is_certainly_not_applied(handler: Any, body: Any) -> None:
    raft = FakeRaft(leader_id="n1", leads=True)
    with pytest.raises(PeerRefusal) as caught:
        await handler(make_forwarder(raft), "n2", body)
    assert caught.value.code == "not_leader"
    assert raft.proposed == []


class Leader:
    """The calls of a follower to the real handlers of a leader. Each takes a second."""

    def __init__(self, *, leads: bool = True, has_batches: bool = True) -> None:
        self.raft = FakeRaft(leader_id="n2", leads=leads)
        serving = make_forwarder(self.raft)
        self.handlers: dict[str, Any] = {SERVICE: serving.serve_forwarded_proposal}
        if has_batches:
            self.handlers[BATCH_SERVICE] = serving.serve_forwarded_batch
        self.sent: list[list[bytes]] = []
        self.follower = ProposalForwarder(FakeRaft(leader_id="n2"), self)  # type: ignore[arg-type]
        self.fates: dict[bytes, str] = {}

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any:
        self.sent.append(body["pieces"])
        with trio.move_on_after(timeout_s):
            await trio.sleep(1)
            if service not in self.handlers:
                raise PeerRefusal("unknown_service", "no")
            return copy_via_msgpack(await self.handlers[service]("n1", copy_via_msgpack(body)))
        raise PeerTimeout(node_id, service, timeout_s, ambiguous=True)

    async def submit(self, entry: bytes, timeout_s: float = 5.0) -> None:
        try:
            await self.follower.submit([entry], timeout_s)
        except NotAccepted as error:
            self.fates[entry] = "unknown" if error.ambiguous else "refused"
        else:
            self.fates[entry] = "committed"

    async def submit_at_once(self, entries: list[bytes]) -> None:
        async with trio.open_nursery() as nursery:
            for entry in entries:
                nursery.start_soon(self.submit, entry)


ENTRIES = [b"1", b"2", b"3", b"4"]


async def test_proposals_of_one_loop_iteration_share_a_call_and_have_separate_results(autojump_clock: Any) -> None:
    leader = Leader()
    leader.raft.failures = [None, QueueFull("full"), OutcomeUnknown("deposed"), None]
    await leader.submit_at_once(ENTRIES)
    (sent,) = leader.sent
    assert [leader.fates[entry] for entry in sent] == ["committed", "refused", "unknown", "committed"]
    assert leader.raft.proposed == [sent[0], sent[3]]
    assert leader.raft.informed == ["n1"]


async def test_a_leader_of_an_older_version_gets_each_proposal_alone(autojump_clock: Any) -> None:
    leader = Leader(has_batches=False)
    await leader.submit_at_once(ENTRIES)
    assert leader.fates == dict.fromkeys(ENTRIES, "committed")
    assert sorted(leader.raft.proposed) == ENTRIES


async def test_a_non_leader_definitely_rejects_a_whole_batch(autojump_clock: Any) -> None:
    leader = Leader(leads=False)
    await leader.submit_at_once(ENTRIES)
    assert leader.fates == dict.fromkeys(ENTRIES, "refused")


@pytest.mark.parametrize("answer", [{}, [None], [None] * 5, [1] * 4, PeerUnreachable("n2", "lost", ambiguous=True)])
async def test_without_a_valid_response_every_proposal_of_a_batch_may_be_applied(
    answer: Any, autojump_clock: Any
) -> None:
    async def serve(peer: str, body: Any) -> Any:
        if isinstance(answer, Exception):
            raise answer
        return answer

    leader = Leader()
    leader.handlers[BATCH_SERVICE] = serve
    await leader.submit_at_once(ENTRIES)
    assert leader.fates == dict.fromkeys(ENTRIES, "unknown")


@pytest.mark.parametrize(("count", "size"), [(BATCH_ENTRIES + 2, 3), (9, MAX_ENTRY_BYTES)])
async def test_batch_size_is_limited(count: int, size: int, autojump_clock: Any) -> None:
    leader, entries = Leader(), [number.to_bytes(size) for number in range(count)]
    await leader.submit_at_once(entries)
    assert sorted(leader.raft.proposed) == entries
    assert max(map(len, leader.sent)) == min(BATCH_ENTRIES, BATCH_BYTES // size)


async def test_a_proposal_does_not_wait_for_a_batch_beyond_its_own_timeout(autojump_clock: Any) -> None:
    leader = Leader()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leader.submit, b"patient")
        nursery.start_soon(leader.submit, b"hasty", 0.5)
        await trio.sleep(0.6)
        assert leader.fates[b"hasty"] == "unknown"


@pytest.mark.parametrize(("is_sent", "fate"), [(False, "committed"), (True, "unknown")])
async def test_the_cancellation_of_a_batchs_sender_leaves_no_other_proposal_waiting(
    is_sent: bool, fate: str, autojump_clock: Any
) -> None:
    leader, roles = Leader(), [(b"sender", 0.5 if is_sent else 0), (b"other", 10)]

    async def submit() -> None:
        entry, cancel_after_s = roles.pop(0)
        with trio.move_on_after(cancel_after_s):
            await leader.submit(entry)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(submit)
        nursery.start_soon(submit)
    assert leader.fates == {b"other": fate}
