"""Push-pull: joining, repair of what gossip has missed, and exchanges with dead members."""

from typing import Any

import pytest

from membership import lan
from membership.anti_entropy import CONTACT_RETRIES, scaled_interval_s
from membership.effects import (
    AnswerExchange,
    Exchange,
    JoinExchange,
    JoinOutcome,
    MemberConflict,
    StartTimer,
    SyncExchange,
)
from membership.inputs import (
    Contact,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeReceived,
    Join,
    Leave,
    Peer,
    TimerFired,
)
from membership.member import MemberState
from membership.messages import Dead, Left, MemberRecord, PushPull, Refusal, StreamAck, StreamPing, Suspect, Vitals
from membership.timers import PushPullTick, ReapTick, ReconnectTick, SettleTick

SEED = Peer("seed", ("10.0.5.5", 7946))


@pytest.fixture
def me(kit: Any) -> Any:
    return kit.Lone(lan())


def record(name: str, incarnation: int = 1, state: MemberState = MemberState.ALIVE, host: str = "10.0.5.5") -> Any:
    return MemberRecord(name, host, 7946, incarnation, state, b"", incarnation)


def ask(kit: Any, me: Any, peer: str, body: Any) -> Any:
    [answer] = kit.only(AnswerExchange, me.swim.handle(ExchangeReceived(1, peer, body), me.now_s))
    return answer.body


def push(sender: str, *records: Any, vitals: tuple[Vitals, ...] = ()) -> PushPull:
    return PushPull(1, 1, sender, records, vitals)


def answer_join(kit: Any, me: Any, body: Any) -> str | None:
    [exchange] = kit.only(Exchange, me.swim.handle(Join((SEED,)), me.now_s))
    [outcome] = kit.only(JoinOutcome, me.swim.handle(ExchangeAnswered(exchange.token, body), me.now_s))
    assert outcome.peer == "seed"
    return outcome.error  # type: ignore[no-any-return]


@pytest.mark.parametrize(("live", "factor"), [(1, 1), (32, 1), (33, 2), (64, 2), (65, 3), (1000, 6)])
def test_the_sync_interval_scales_with_the_cluster_size(live: int, factor: int) -> None:
    assert scaled_interval_s(30.0, live) == 30.0 * factor


def test_both_sides_know_all_members_after_an_exchange(kit: Any, me: Any) -> None:
    me.hear(kit.alive("mine"))
    answer = ask(kit, me, "you", push("you", record("you"), record("yours"), vitals=(Vitals("yours", 1, 1, b"v"),)))
    assert {row.name for row in answer.members} == {"me", "mine", "you", "yours"}
    assert set(me.swim.table.members) == {"me", "mine", "you", "yours"}
    assert me.swim.vitals.data == {"yours": b"v"}


def test_joining_reports_success(kit: Any, me: Any) -> None:
    mine = MemberRecord("me", "10.0.0.1", 7946, 1, MemberState.ALIVE, b"", 1)
    assert answer_join(kit, me, push("seed", record("seed"), record("other"), mine)) is None
    assert set(me.swim.table.members) == {"me", "seed", "other"}


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (Refusal("full"), "full"),
        (push("seed", record("seed"), record("me", host="10.0.6.6")), "belongs to the live member at 10.0.6.6"),
        (push("seed", record("seed")), "did not accept"),
        (push("other", record("other")), "belongs to seed"),
        (push("seed"), "does not list itself"),
        (StreamAck("seed"), "not a push-pull"),
        (PushPull(7, 9, "seed", (), ()), "protocol versions 7 to 9"),
    ],
)
def test_a_rejected_join_is_an_error_and_changes_nothing(kit: Any, me: Any, body: Any, reason: str) -> None:
    assert reason in (answer_join(kit, me, body) or "")
    assert set(me.swim.table.members) == {"me"}


def test_joining_through_an_unreachable_peer_or_oneself_is_reported(kit: Any, me: Any) -> None:
    effects = me.swim.handle(ExchangeFailed(JoinExchange("seed"), "refused"), 0.0)
    assert effects == [JoinOutcome("seed", "refused")]
    effects = me.swim.handle(Join((Peer("me", ("10.0.0.1", 7946)),)), 0.0)
    assert effects == [JoinOutcome("me", "this is the member's own name")]


def test_a_second_owner_of_a_live_members_name_cannot_join(kit: Any, me: Any) -> None:
    """The incarnation of the second owner does not matter."""
    me.hear(kit.alive("you", 5, host="10.0.1.1"))
    for incarnation in (1, 9):
        effects = me.swim.handle(
            ExchangeReceived(1, "you", push("you", record("you", incarnation), record("friend"))), 0.0
        )
        [answer] = kit.only(AnswerExchange, effects)
        assert "belongs to the live member at 10.0.1.1:7946" in answer.body.reason
        assert kit.only(MemberConflict, effects)
    assert "friend" not in me.swim.table.members


def test_a_member_that_returns_below_its_incarnation_floor_learns_the_floor(kit: Any, me: Any) -> None:
    """Otherwise a member that has lost its stored incarnation would be ignored for ever."""
    me.hear(kit.alive("you", 7), Left("you", 7))
    me.now_s = lan().reap_after_s + 1
    me.swim.handle(TimerFired(ReapTick()), me.now_s)
    answer = ask(kit, me, "you", push("you", record("you", 1)))
    [floor] = [row for row in answer.members if row.name == "you"]
    assert (floor.incarnation, floor.state) == (7, MemberState.DEAD)


def test_a_joining_member_refutes_its_own_death(kit: Any, me: Any) -> None:
    mine = MemberRecord("me", "10.0.0.1", 7946, 7, MemberState.DEAD, b"", 7)
    assert answer_join(kit, me, push("seed", record("seed"), mine)) is None
    assert me.swim.own.incarnation == 8


def test_a_peers_dead_member_that_is_alive_here_becomes_suspect(kit: Any, me: Any) -> None:
    me.hear(kit.alive("a", host="10.0.5.5"), kit.alive("b", host="10.0.5.5"), kit.alive("c", host="10.0.5.5"))
    ask(
        kit,
        me,
        "you",
        push(
            "you",
            record("you"),
            record("a", state=MemberState.DEAD),
            record("b", state=MemberState.SUSPECT),
            record("c", state=MemberState.LEFT),
            record("d", state=MemberState.DEAD),
        ),
    )
    words = {name: member.state.word for name, member in me.swim.table.members.items()}
    assert words == {"me": "alive", "you": "alive", "a": "suspect", "b": "suspect", "c": "left"}
    me.hear(kit.alive("d", 1))
    assert "d" not in me.swim.table.members, "but its floor is known"


def test_dead_members_are_retried_but_departed_ones_are_not(kit: Any, me: Any) -> None:
    """Heals partitions that outlast the gossip to the dead (Serf's reconnect)."""
    me.hear(kit.alive("a"), Dead("a", 1, "b"), kit.alive("l"), Left("l", 1))
    asked = [
        exchange.name
        for _ in range(20)
        for exchange in kit.only(Exchange, me.swim.handle(TimerFired(ReconnectTick()), 0.0))
    ]
    assert asked == ["a"] * 20


def test_a_dead_member_is_retried_immediately_after_contact(kit: Any, me: Any) -> None:
    """Otherwise the members would notice the end of a long partition only after up to `reconnect_interval_s`."""
    me.hear(kit.alive("a"), Dead("a", 1, "b"), kit.alive("l"), Left("l", 1), kit.alive("b"))

    def asked(name: str, now_s: float) -> list[str]:
        return [exchange.name for exchange in kit.only(Exchange, me.swim.handle(Contact(name), now_s))]

    assert asked("a", 10.0) == ["a"]
    assert asked("a", 10.9) == [], "many connections are one contact"
    assert asked("a", 11.0) == ["a"]
    assert [asked(name, 20.0) for name in ("b", "l", "me", "stranger")] == [[]] * 4


def test_an_exchange_after_a_contact_is_repeated_a_few_times(kit: Any, me: Any) -> None:
    """The exchange may use a connection that was dialled during the partition, and fail."""
    me.hear(kit.alive("a"), Dead("a", 1, "b"))
    [question] = kit.only(Exchange, me.swim.handle(Contact("a"), 0.0))
    tries = 0
    while starts := kit.only(StartTimer, me.swim.handle(ExchangeFailed(question.token, "no answer"), 0.0)):
        [retry] = starts
        assert retry.delay_s == lan().probe_interval_s
        [question] = kit.only(Exchange, me.swim.handle(TimerFired(retry.timer), 0.0))
        tries += 1
    assert tries == CONTACT_RETRIES
    [question] = kit.only(Exchange, me.swim.handle(TimerFired(ReconnectTick()), 9.0))
    assert not kit.only(StartTimer, me.swim.handle(ExchangeFailed(question.token, "no answer"), 9.0)), "no contact"


def test_exchanges_after_a_contact_end_once_the_member_is_alive(kit: Any, me: Any) -> None:
    me.hear(kit.alive("a"), Dead("a", 1, "b"))
    [question] = kit.only(Exchange, me.swim.handle(Contact("a"), 0.0))
    [retry] = kit.only(StartTimer, me.swim.handle(ExchangeFailed(question.token, "no answer"), 0.0))
    me.hear(kit.alive("a", 2))
    assert not kit.only(Exchange, me.swim.handle(TimerFired(retry.timer), 1.0))


def test_a_member_that_has_left_can_still_handle_timers(kit: Any, me: Any) -> None:
    """Then no member is live, not even this one."""
    me.hear(kit.alive("a"), Dead("a", 1, "b"))
    me.swim.handle(Leave(), 0.0)
    assert kit.only(Exchange, me.swim.handle(TimerFired(ReconnectTick()), 0.0))


def test_the_timer_exchanges_state_with_one_live_member(kit: Any, me: Any) -> None:
    assert not kit.only(Exchange, me.swim.handle(TimerFired(PushPullTick()), 0.0))
    me.hear(kit.alive("a"), Suspect("a", 1, "b"))
    [exchange] = kit.only(Exchange, me.swim.handle(TimerFired(PushPullTick()), 0.0))
    assert exchange.name == "a"


def test_a_stream_ping_is_acknowledged_only_for_this_name_and_address(kit: Any, me: Any) -> None:
    """Streams are addressed by name: a new owner of a dead member's name must not answer for it."""
    assert ask(kit, me, "you", StreamPing("me", "10.0.0.1", 7946)) == StreamAck("me")
    assert isinstance(ask(kit, me, "you", StreamPing("other", "10.0.0.1", 7946)), Refusal)
    assert isinstance(ask(kit, me, "you", StreamPing("me", "10.0.0.2", 7946)), Refusal)
    assert isinstance(ask(kit, me, "you", StreamAck("me")), Refusal)


def test_a_joined_member_exchanges_state_once_more(kit: Any, me: Any) -> None:
    """If many members join at once, gossip sometimes misses one while the cluster is small."""
    me.meet("a")
    [question] = kit.only(Exchange, me.swim.handle(Join((Peer("a", ("10.0.1.97", 7946)),)), 0.0))
    records = tuple(MemberRecord.of(me.swim.table.members[name]) for name in ("me", "a"))
    effects = me.swim.handle(ExchangeAnswered(question.token, PushPull(1, 1, "a", records, ())), 0.0)
    [settle] = [start for start in kit.only(StartTimer, effects) if isinstance(start.timer, SettleTick)]
    assert 0.4 <= settle.delay_s <= 0.8
    [again] = kit.only(Exchange, me.swim.handle(TimerFired(settle.timer), 0.5))
    assert again.token == SyncExchange("a")
