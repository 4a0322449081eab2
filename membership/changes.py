"""Delivers membership changes to subscribers without letting a slow subscriber block the protocol.

Queues are bounded by coalescing: only the newest change of each kind is kept per member. User events are not coalesced;
instead only the latest 1,000 are kept.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import structlog
import trio

from membership.effects import Change, MemberChanged, MemberConflict, MemberReaped, UserEventHeard, VitalsChanged


def _coalescing_key(change: Change) -> tuple[str, str]:
    match change:
        case MemberChanged(member=member):
            return ("member", member.name)
        case MemberReaped(name=name):
            return ("member", name)
        case MemberConflict(name=name):
            return ("conflict", name)
        case VitalsChanged(vitals=vitals):
            return ("vitals", vitals.name)
        case UserEventHeard(event=event):
            return ("event", f"{event.author}/{event.epoch}/{event.number}")


MAX_EVENTS_WAITING = 1000

log = structlog.get_logger()


class Subscription:
    """One subscriber's queue of pending changes. Use `async for change in subscription`."""

    def __init__(self) -> None:
        self._pending: dict[tuple[str, str], Change] = {}
        self._arrived = trio.Event()
        self._events_waiting = 0

    async def receive(self) -> Change:
        """Return the oldest pending change, waiting if there is none."""
        await trio.lowlevel.checkpoint()
        while not self._pending:
            self._arrived = trio.Event()
            await self._arrived.wait()
        change = self._pending.pop(next(iter(self._pending)))
        self._events_waiting -= isinstance(change, UserEventHeard)
        return change

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> Change:
        return await self.receive()

    def put(self, change: Change) -> None:
        """Queue a change, replacing any pending change of the same kind about the same member."""
        subject = _coalescing_key(change)
        waiting = self._pending.pop(subject, None)
        if isinstance(waiting, MemberChanged) and isinstance(change, MemberChanged):
            # The subscriber has not seen the state between the two changes.
            change = msgspec.structs.replace(change, previous=waiting.previous)
        if isinstance(change, UserEventHeard):
            self._evict_oldest_event_if_full()
        self._pending[subject] = change
        self._arrived.set()

    def _evict_oldest_event_if_full(self) -> None:
        self._events_waiting += 1
        if self._events_waiting > MAX_EVENTS_WAITING:
            oldest = next(subject for subject in self._pending if subject[0] == "event")
            del self._pending[oldest]
            self._events_waiting -= 1
            log.warning("event_dropped_for_slow_subscriber", user_event=oldest[1])


class Subscribers:
    """The active subscriptions to this member's changes."""

    def __init__(self) -> None:
        self._subscriptions: set[Subscription] = set()
        self._with_vitals: set[Subscription] = set()

    @asynccontextmanager
    async def subscribe(self, *, vitals: bool = True) -> AsyncIterator[Subscription]:
        """Open a subscription for the duration of the context.

        If `vitals` is false, `VitalsChanged` (updates of members' metrics) is not delivered.
        """
        subscription = Subscription()
        self._subscriptions.add(subscription)
        if vitals:
            self._with_vitals.add(subscription)
        try:
            yield subscription
        finally:
            self._subscriptions.discard(subscription)
            self._with_vitals.discard(subscription)

    def publish(self, change: Change) -> None:
        """Queue a change for all subscribers that want it."""
        for subscription in self._with_vitals if isinstance(change, VitalsChanged) else self._subscriptions:
            subscription.put(change)
