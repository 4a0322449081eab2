"""Push-pull: two members exchange their whole state, which repairs what gossip has missed.

A member does this when it joins, and at intervals with a random live member. It also tries dead members at intervals,
which heals a partition that lasted longer than gossip to them, and at once if the application has had contact with one.
If the other side reports a member as dead that is alive here, that member only becomes suspect, so that it can refute.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from membership.codec import HIGHEST_VERSION, LOWEST_VERSION, check_overlap
from membership.config import SwimConfig
from membership.effects import (
    AnswerExchange,
    Effect,
    Exchange,
    JoinExchange,
    JoinOutcome,
    StartTimer,
    SyncExchange,
)
from membership.errors import VersionMismatch
from membership.events import EventBoard
from membership.member import Member, MemberState, MemberTable
from membership.messages import Alive, Dead, ExchangeBody, Left, MemberRecord, PushPull, Refusal, Suspect
from membership.randomness import Randomness
from membership.timers import ContactRetry, PushPullTick, ReconnectTick, SettleTick
from membership.view import View
from membership.vitals import VitalsBoard

PUSH_PULL_EXCHANGE = "push-pull"
SCALE_FROM_MEMBERS = 32
"""In clusters up to this size, the interval is the configured one (memberlist's `pushPullScaleThreshold`)."""

SETTLE_GOSSIP_INTERVALS = 2
"""A joined member exchanges state once more, after this many to twice as many gossip intervals. By then it can learn of
the members that joined at the same time."""

CONTACT_RETRIES = 3
"""How often an exchange with a contacted dead member is repeated. Just after a partition, both sides may still wait for
connections that they dialled during it, and these take seconds to fail."""


def scaled_interval_s(interval_s: float, live_members: int) -> float:
    """The interval between push-pulls. It grows by `interval_s` with each doubling of the cluster, because each
    push-pull costs O(n)."""
    if live_members <= SCALE_FROM_MEMBERS:
        return interval_s
    return interval_s * (1 + math.ceil(math.log2(live_members / SCALE_FROM_MEMBERS)))


class AntiEntropy:
    """Both sides of push-pull, which is also how a member joins."""

    def __init__(
        self,
        config: SwimConfig,
        own_name: str,
        table: MemberTable,
        view: View,
        vitals: VitalsBoard,
        events: EventBoard,
        effects: list[Effect],
        rng: Randomness,
    ) -> None:
        self._config = config
        self._own_name = own_name
        self._table = table
        self._view = view
        self._vitals = vitals
        self._events = events
        self._effects = effects
        self._rng = rng
        self._met_s: dict[str, float] = {}
        self._retries: dict[str, int] = {}

    def join(self, peers: Sequence[str], now_s: float) -> None:
        """Exchange state with each peer. A JoinOutcome follows for each."""
        for peer in peers:
            if peer == self._own_name:
                self._effects.append(JoinOutcome(peer, "this is the member's own name"))
            else:
                self._ask(JoinExchange(peer), now_s)

    def tick(self, now_s: float) -> None:
        """Exchange state with one random live member, and start the next interval."""
        interval_s = scaled_interval_s(self._config.push_pull_interval_s, self._table.live_count())
        self._effects.append(StartTimer(PushPullTick(), interval_s))
        self.sync(now_s)

    def sync(self, now_s: float) -> None:
        """Exchange state with one random live member now."""
        others = [m.name for m in self._table.live() if m.name != self._own_name]
        if others:
            self._ask(SyncExchange(others[self._rng.randrange(len(others))]), now_s)

    def reconnect_tick(self, now_s: float) -> None:
        """Perhaps exchange state with a dead member. In each interval, about one live member tries each dead one."""
        self._effects.append(StartTimer(ReconnectTick(), self._config.reconnect_interval_s))
        dead = [m.name for m in self._table.members.values() if m.state is MemberState.DEAD]
        if dead and self._rng.random() * self._table.live_count() < len(dead):
            self._ask(SyncExchange(dead[self._rng.randrange(len(dead))]), now_s)

    def contact(self, name: str, now_s: float) -> None:
        """Exchange state with a member that seems dead but has contacted the application, at most once in a protocol
        period."""
        member = self._table.get(name)
        if member is None or member.state is not MemberState.DEAD or name == self._own_name:
            return
        if now_s >= self._met_s.get(name, -math.inf) + self._config.probe_interval_s:
            self._met_s[name], self._retries[name] = now_s, CONTACT_RETRIES
            self._ask(SyncExchange(name), now_s)

    def contact_again(self, name: str, now_s: float) -> None:
        """Repeat a failed exchange with a contacted member that still seems dead."""
        member = self._table.get(name)
        if member is not None and member.state is MemberState.DEAD:
            self._ask(SyncExchange(name), now_s)

    def forget(self, name: str) -> None:
        """Drop a reaped member."""
        self._met_s.pop(name, None)
        self._retries.pop(name, None)

    def received(self, number: int, peer: str, body: PushPull, now_s: float) -> None:
        """Merge the state that another member sent, and answer with this member's."""
        reason = self._objection(peer, body)
        if reason is not None:
            self._effects.append(AnswerExchange(number, Refusal(reason)))
            return
        self._merge(peer, body, now_s)
        self._effects.append(AnswerExchange(number, self._state(now_s, *self._tombstones(body))))

    asked = received
    """The name in version 0.2.0."""

    def answered(self, token: JoinExchange | SyncExchange, body: ExchangeBody, now_s: float) -> None:
        """Merge the state in the answer to this member's request."""
        error: str | None
        if isinstance(body, Refusal):
            error = body.reason
        elif not isinstance(body, PushPull):
            error = "the response is not a push-pull"
        else:
            error = self._objection(token.peer, body)
            if error is None and not any(record.name == self._own_name for record in body.members):
                error = f"{token.peer} did not accept this member"
            if error is None:
                self._merge(token.peer, body, now_s, joining=isinstance(token, JoinExchange))
        if isinstance(token, JoinExchange):
            if error is None:
                # If many members join at once, gossip sometimes misses one while the cluster is small.
                delay_s = SETTLE_GOSSIP_INTERVALS * self._config.gossip_interval_s * (1 + self._rng.random())
                self._effects.append(StartTimer(SettleTick(), delay_s))
            self._effects.append(JoinOutcome(token.peer, error))

    def failed(self, token: JoinExchange | SyncExchange, reason: str) -> None:
        """Report a failed join to its caller, or schedule another exchange with a contacted member."""
        if isinstance(token, JoinExchange):
            self._effects.append(JoinOutcome(token.peer, reason))
        elif self._retries.get(token.peer):
            self._retries[token.peer] -= 1
            self._effects.append(StartTimer(ContactRetry(token.peer), self._config.probe_interval_s))

    def _ask(self, token: JoinExchange | SyncExchange, now_s: float) -> None:
        self._effects.append(
            Exchange(token, token.peer, PUSH_PULL_EXCHANGE, self._state(now_s), self._config.exchange_timeout_s)
        )

    def _state(self, now_s: float, *extra: MemberRecord) -> PushPull:
        return PushPull(
            LOWEST_VERSION,
            HIGHEST_VERSION,
            self._own_name,
            (*(MemberRecord.of(member) for member in self._table.members.values()), *extra),
            tuple(self._vitals.newest.values()),
            tuple(self._events.recent(now_s)),
        )

    def _tombstones(self, body: PushPull) -> list[MemberRecord]:
        """A death of the requesting member itself, if its incarnation is not above its floor here.

        It has lost its stored incarnation. The reported death makes it refute with a high enough one.
        """
        return [
            msgspec.structs.replace(record, incarnation=floor, state=MemberState.DEAD)
            for record in body.members
            if record.name == body.sender
            and self._table.get(record.name) is None
            and (floor := self._table.floor(record.name)) is not None
        ]

    def _objection(self, peer: str, body: PushPull) -> str | None:
        """The reason to reject this state, or None."""
        try:
            check_overlap(body.lowest_version, body.highest_version)
        except VersionMismatch as error:
            return str(error)
        if body.sender != peer:
            return f"the stream belongs to {peer}, but the state to {body.sender}"
        if not any(record.name == peer for record in body.members):
            return f"{peer} does not list itself"
        for record in body.members:
            if record.name in (peer, self._own_name) and record.state <= MemberState.SUSPECT:
                known = self._table.get(record.name)
                if known is not None and known.is_live and record.endpoint != known.endpoint:
                    return self._conflict(record, known)
        return None

    def _conflict(self, record: MemberRecord, known: Member) -> str:
        """Report that two live members use one name. Returns the text of the refusal."""
        self._view.report_conflict(record.name, record.endpoint)
        host, port = record.endpoint if record.name == self._own_name else known.endpoint
        return f"the name {record.name} belongs to the live member at {host}:{port}"

    def _merge(self, peer: str, body: PushPull, now_s: float, *, joining: bool = False) -> None:
        for record in body.members:
            self._merge_record(peer, record, now_s)
        for vitals in body.vitals:
            self._vitals.hear(vitals)
        for event in body.events:
            self._events.hear(event, now_s, publish=not joining)

    def _merge_record(self, peer: str, record: MemberRecord, now_s: float) -> None:
        name, incarnation = record.name, record.incarnation
        known = self._table.get(name)
        if record.state is MemberState.LEFT:
            self._view.hear(Left(name, incarnation), now_s)
        elif record.state is MemberState.DEAD and (known is None or not known.is_live or name == self._own_name):
            self._view.hear(Dead(name, incarnation, peer), now_s)
        else:
            self._view.hear(Alive(name, record.host, record.port, record.meta_incarnation, record.meta), now_s)
            if record.state is not MemberState.ALIVE:
                self._view.hear(Suspect(name, incarnation, peer), now_s)
