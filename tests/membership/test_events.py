"""User events reach all members once, also those that gossip has missed, and travel after news."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from membership import MAX_EVENT_BYTES, CodecError, MetaTooLarge, lan
from membership.effects import Exchange, StartTimer, UserEventHeard
from membership.events import WINDOW, _DedupWindow
from membership.inputs import ExchangeAnswered, Join, Peer, SendEvent, TimerFired
from membership.messages import Alive, MemberRecord, PushPull, UserEvent
from membership.timers import GossipTick, PushPullTick


@pytest.fixture
def me(kit: Any) -> Any:
    lone = kit.Lone(lan())
    lone.meet("a", "b", "c")
    return lone


def list_received_events(kit: Any, effects: list[Any]) -> list[tuple[str, bytes]]:
    return [(change.event.name, change.event.payload) for change in kit.only(UserEventHeard, effects)]


def test_an_event_reaches_this_members_subscribers_and_is_sent_at_once(kit: Any, me: Any) -> None:
    while me.swim.news:
        me.swim.handle(TimerFired(GossipTick()), 0.0)
    me.swim.handle(TimerFired(GossipTick()), 0.0)
    effects = me.swim.handle(SendEvent("deploy", b"1"), 0.0)
    assert list_received_events(kit, effects) == [("deploy", b"1")]
    assert [start.delay_s for start in kit.only(StartTimer, effects)] == [0.0]
    sent = kit.said(me.swim.handle(TimerFired(GossipTick()), 0.0), UserEvent)
    assert {message.payload for _, message in sent} == {b"1"}


def test_an_event_is_published_once_and_forwarded(kit: Any, me: Any) -> None:
    event = UserEvent("a", 1, 1, "deploy", b"x")
    assert list_received_events(kit, me.hear(event, event)) == [("deploy", b"x")]
    assert list_received_events(kit, me.hear(event)) == []
    assert kit.said(me.swim.handle(TimerFired(GossipTick()), 0.0), UserEvent)


def test_event_numbers_restart_with_a_new_epoch_and_old_epochs_are_ignored(kit: Any, me: Any) -> None:
    assert list_received_events(kit, me.hear(UserEvent("a", 1, 7, "e", b"old")))
    assert list_received_events(kit, me.hear(UserEvent("a", 5, 1, "e", b"new"))) == [("e", b"new")]
    assert not list_received_events(kit, me.hear(UserEvent("a", 1, 8, "e", b"late")))


def test_events_of_unknown_authors_and_in_this_members_name_are_ignored(kit: Any, me: Any) -> None:
    assert not list_received_events(
        kit, me.hear(UserEvent("stranger", 1, 1, "e", b""), UserEvent("me", 9, 9, "e", b""))
    )


@given(numbers=st.lists(st.integers(1, 2 * WINDOW), max_size=60))
def test_each_number_is_new_once_in_any_order(numbers: list[int]) -> None:
    """Compared with a set. Numbers that are more than a window behind count as received."""
    window, known = _DedupWindow(1), set[int]()
    for number in numbers:
        behind = max(known, default=0) - number >= WINDOW
        assert window.add(number) == (number not in known and not behind)
        known.add(number)


def test_too_large_and_badly_named_events_are_refused(me: Any) -> None:
    with pytest.raises(MetaTooLarge, match="at most 512"):
        me.swim.handle(SendEvent("e", b"x" * (MAX_EVENT_BYTES + 1)), 0.0)
    with pytest.raises(CodecError, match="cannot be called"):
        me.swim.handle(SendEvent("Not A Name", b""), 0.0)
    assert not me.swim.event_news


def test_membership_updates_are_sent_before_events(kit: Any, me: Any) -> None:
    while me.swim.news:
        me.swim.handle(TimerFired(GossipTick()), 0.0)
    me.swim.handle(SendEvent("e", b"x" * MAX_EVENT_BYTES), 0.0)
    me.hear(*(kit.alive(f"n{number}", meta=b"m" * 400) for number in range(30)))
    first = me.swim.handle(TimerFired(GossipTick()), 0.0)
    assert len(kit.said(first, Alive)) == 9
    assert not kit.said(first, UserEvent)


def test_push_pull_carries_the_events_of_the_last_two_minutes(kit: Any, me: Any) -> None:
    me.hear(UserEvent("a", 1, 1, "e", b"x"))
    for now_s, carried in ((10.0, 1), (200.0, 0)):
        [question] = kit.only(Exchange, me.swim.handle(TimerFired(PushPullTick()), now_s))
        assert len(question.body.events) == carried


@pytest.mark.parametrize(("joining", "told"), [(True, []), (False, [("e", b"x")])])
def test_a_joining_member_does_not_publish_earlier_events(kit: Any, me: Any, joining: bool, told: list[Any]) -> None:
    happening = Join((Peer("a", ("10.0.1.97", 7946)),)) if joining else TimerFired(PushPullTick())
    [question] = kit.only(Exchange, me.swim.handle(happening, 0.0))
    peer = question.name
    records = tuple(MemberRecord.of(me.swim.table.members[name]) for name in ("me", peer))
    answer = PushPull(1, 1, peer, records, (), (UserEvent("b", 1, 1, "e", b"x"),))
    assert list_received_events(kit, me.swim.handle(ExchangeAnswered(question.token, answer), 0.0)) == told
    assert not list_received_events(kit, me.hear(UserEvent("b", 1, 1, "e", b"x"))), "but either way it is known now"
