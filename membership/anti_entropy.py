"""Anti-entropy by push-pull: two members exchange their full state to repair what gossip missed.

A member runs a push-pull when it joins, and periodically with a random live member. It also periodically tries dead
members, which heals partitions that outlast the time for which dead members still receive gossip. A dead member is
tried immediately if the application has had contact with it.

If the peer reports a member as dead that is alive in the local table, the member only becomes suspect, so that it can
still refute the claim.
"""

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
"""The largest cluster that uses the configured interval unscaled (memberlist's `pushPullScaleThreshold`)."""

SETTLE_GOSSIP_INTERVALS = 2
"""Delay before a new member's second push-pull, in gossip intervals, plus jitter of up to the same length.

The second push-pull discovers members that joined at the same time.
"""

CONTACT_RETRIES = 3
"""Number of retries of a failed push-pull with a dead member that the application has had contact with.

Just after a partition, both sides may still be waiting for connections that they dialled during the partition, and
those take seconds to fail.
"""


def scaled_interval_s(interval_s: float, live_members: int) -> float:
    """Return the push-pull interval for a cluster of the given size.

    Above `SCALE_FROM_MEMBERS`, the interval grows by `interval_s` each time the cluster doubles, because a push-pull
    costs O(n).
    """
    if live_members <= SCALE_FROM_MEMBERS:
        return interval_s
    return interval_s * (1 + math.ceil(math.log2(live_members / SCALE_FROM_MEMBERS)))


class AntiEntropy:
    """Starts and serves push-pull exchanges, including the exchange by which a member joins."""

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
        """Start a push-pull with each peer. Each produces a `JoinOutcome` effect."""
        for peer in peers:
            if peer == self._own_name:
                self._effects.append(JoinOutcome(peer, "this is the member's own name"))
            else:
                self._start_exchange(JoinExchange(peer), now_s)

    def tick(self, now_s: float) -> None:
        """Exchange state with one random live member, and start the next interval."""
        interval_s = scaled_interval_s(self._config.push_pull_interval_s, self._table.live_count())
        self._effects.append(StartTimer(PushPullTick(), interval_s))
        self.sync(now_s)

    def sync(self, now_s: float) -> None:
        """Exchange state with one random live member now."""
        others = [m.name for m in self._table.live() if m.name != self._own_name]
        if others:
            self._start_exchange(SyncExchange(others[self._rng.randrange(len(others))]), now_s)

    def reconnect_tick(self, now_s: float) -> None:
        """Occasionally start a push-pull with a random dead member, and schedule the next tick.

        The probability is chosen so that about one live member tries each dead member per interval.
        """
        self._effects.append(StartTimer(ReconnectTick(), self._config.reconnect_interval_s))
        dead = [m.name for m in self._table.members.values() if m.state is MemberState.DEAD]
        if dead and self._rng.random() * self._table.live_count() < len(dead):
            self._start_exchange(SyncExchange(dead[self._rng.randrange(len(dead))]), now_s)

    def contact(self, name: str, now_s: float) -> None:
        """Start a push-pull with a dead member that the application has had contact with.

        This happens at most once per member and protocol period.
        """
        member = self._table.get(name)
        if member is None or member.state is not MemberState.DEAD or name == self._own_name:
            return
        if now_s >= self._met_s.get(name, -math.inf) + self._config.probe_interval_s:
            self._met_s[name], self._retries[name] = now_s, CONTACT_RETRIES
            self._start_exchange(SyncExchange(name), now_s)

    def contact_again(self, name: str, now_s: float) -> None:
        """Retry the push-pull started by `contact`, if the member is still considered dead."""
        member = self._table.get(name)
        if member is not None and member.state is MemberState.DEAD:
            self._start_exchange(SyncExchange(name), now_s)

    def forget(self, name: str) -> None:
        """Drop the retry state of a reaped member."""
        self._met_s.pop(name, None)
        self._retries.pop(name, None)

    def received(self, number: int, peer: str, body: PushPull, now_s: float) -> None:
        """Handle a push-pull request: merge the peer's state and respond with the local state."""
        reason = self._rejection_reason(peer, body)
        if reason is not None:
            self._effects.append(AnswerExchange(number, Refusal(reason)))
            return
        self._merge_peer_state(peer, body, now_s)
        self._effects.append(AnswerExchange(number, self._build_push_pull(now_s, *self._make_sender_tombstones(body))))

    asked = received
    """Backward-compatible alias from version 0.2.0."""

    def answered(self, token: JoinExchange | SyncExchange, body: ExchangeBody, now_s: float) -> None:
        """Handle a push-pull response: validate the peer's state and merge it."""
        error: str | None
        if isinstance(body, Refusal):
            error = body.reason
        elif not isinstance(body, PushPull):
            error = "the response is not a push-pull"
        else:
            error = self._rejection_reason(token.peer, body)
            if error is None and not any(record.name == self._own_name for record in body.members):
                error = f"{token.peer} did not accept this member"
            if error is None:
                self._merge_peer_state(token.peer, body, now_s, joining=isinstance(token, JoinExchange))
        if isinstance(token, JoinExchange):
            if error is None:
                # If many members join at once, gossip sometimes misses one while the cluster is small.
                delay_s = SETTLE_GOSSIP_INTERVALS * self._config.gossip_interval_s * (1 + self._rng.random())
                self._effects.append(StartTimer(SettleTick(), delay_s))
            self._effects.append(JoinOutcome(token.peer, error))

    def failed(self, token: JoinExchange | SyncExchange, reason: str) -> None:
        """Handle a failed push-pull: report a failed join, or schedule a retry for a contacted dead member."""
        if isinstance(token, JoinExchange):
            self._effects.append(JoinOutcome(token.peer, reason))
        elif self._retries.get(token.peer):
            self._retries[token.peer] -= 1
            self._effects.append(StartTimer(ContactRetry(token.peer), self._config.probe_interval_s))

    def _start_exchange(self, token: JoinExchange | SyncExchange, now_s: float) -> None:
        self._effects.append(
            Exchange(
                token, token.peer, PUSH_PULL_EXCHANGE, self._build_push_pull(now_s), self._config.exchange_timeout_s
            )
        )

    def _build_push_pull(self, now_s: float, *extra: MemberRecord) -> PushPull:
        return PushPull(
            LOWEST_VERSION,
            HIGHEST_VERSION,
            self._own_name,
            (*(MemberRecord.of(member) for member in self._table.members.values()), *extra),
            tuple(self._vitals.newest.values()),
            tuple(self._events.recent(now_s)),
        )

    def _make_sender_tombstones(self, body: PushPull) -> list[MemberRecord]:
        """Return a dead record for the sender if this member has reaped it and it reuses an old incarnation.

        An incarnation is old if it is not above the last one seen before reaping. Such a sender has lost its stored
        incarnation. Reporting it as dead makes it refute with an incarnation that is high enough.
        """
        return [
            msgspec.structs.replace(record, incarnation=floor, state=MemberState.DEAD)
            for record in body.members
            if record.name == body.sender
            and self._table.get(record.name) is None
            and (floor := self._table.floor(record.name)) is not None
        ]

    def _rejection_reason(self, peer: str, body: PushPull) -> str | None:
        """Return the reason to reject the peer's state, or None if it is acceptable."""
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
                    return self._report_name_conflict(record, known)
        return None

    def _report_name_conflict(self, record: MemberRecord, known: Member) -> str:
        """Report that two live members use the same name, and return the rejection message."""
        self._view.report_conflict(record.name, record.endpoint)
        host, port = record.endpoint if record.name == self._own_name else known.endpoint
        return f"the name {record.name} belongs to the live member at {host}:{port}"

    def _merge_peer_state(self, peer: str, body: PushPull, now_s: float, *, joining: bool = False) -> None:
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
