"""User events: short application messages broadcast to all members, as in Serf.

Events are gossiped with lower priority than membership updates. The author numbers its events, so that each member
delivers each event to its subscribers only once. Push-pull (the periodic full state exchange) carries recent events, so
a member that gossip missed receives them late. A member does not receive events from before it joined.

Events may arrive in any order. An event from an unknown author is dropped, and arrives again with a push-pull.
"""

from collections.abc import Sequence

from membership.codec import encode_message
from membership.dissemination import BroadcastQueue
from membership.effects import Effect, UserEventHeard
from membership.former_names import accept_former
from membership.member import MemberTable
from membership.messages import UserEvent

WINDOW = 256
"""Deduplication window: an event this far below its author's latest number counts as already received."""
RECENT_EVENTS = 128
RECENT_S = 120.0
"""Maximum age of the events in a push-pull: a few push-pull intervals. `RECENT_EVENTS` limits the count."""
MAX_QUEUED = 1024
"""Capacity of the event gossip queue. Excess events spread only by push-pull."""


class _DedupWindow:
    """Sliding window of the event numbers received from one author: the latest number and a bitmap."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.newest = 0
        self.bits = 0

    def add(self, number: int) -> bool:
        """Record an event number, and return whether it is new."""
        if number > self.newest:
            self.bits = (
                ((self.bits << (number - self.newest)) | 1) & ((1 << WINDOW) - 1) if self._is_in_window(number) else 1
            )
            self.newest = number
            return True
        behind = self.newest - number
        if behind >= WINDOW or self.bits >> behind & 1:
            return False
        self.bits |= 1 << behind
        return True

    def _is_in_window(self, number: int) -> bool:
        return number - self.newest < WINDOW


class EventBoard:
    """The user events that this member has sent or received."""

    def __init__(self, own_name: str, table: MemberTable, queue: BroadcastQueue, effects: list[Effect]) -> None:
        self._own_name = own_name
        self._number = 0
        self._table = table
        self._queue = queue
        self._effects = effects
        self._received: dict[str, _DedupWindow] = {}
        self._recent: dict[tuple[str, int, int], tuple[float, UserEvent]] = {}

    def send(self, name: str, payload: bytes, now_s: float) -> None:
        """Send an event to all members, including this one."""
        self._number += 1
        epoch = self._table.members[self._own_name].incarnation
        received = self._received.setdefault(self._own_name, _DedupWindow(epoch))
        event = UserEvent(self._own_name, received.epoch, self._number, name, payload)
        received.add(self._number)
        self._queue_for_gossip(event, now_s)
        self._effects.append(UserEventHeard(event))

    say = send
    """Backward-compatible alias from version 0.2.0."""

    @accept_former(tell="publish")
    def hear(self, event: UserEvent, now_s: float, *, publish: bool = True) -> None:
        """Publish and forward a received event, unless it is a duplicate.

        If `publish` is false, only mark the event as received.
        """
        if event.author == self._own_name or self._table.get(event.author) is None:
            return
        received = self._received.get(event.author)
        if received is None or event.epoch > received.epoch:
            received = self._received[event.author] = _DedupWindow(event.epoch)
        if event.epoch == received.epoch and received.add(event.number) and publish:
            self._queue_for_gossip(event, now_s)
            self._effects.append(UserEventHeard(event))

    def recent(self, now_s: float) -> Sequence[UserEvent]:
        """Return the recent events to include in a push-pull."""
        for key in [key for key, (heard_s, _) in self._recent.items() if heard_s < now_s - RECENT_S]:
            del self._recent[key]
        return tuple(event for _, event in self._recent.values())

    def forget(self, name: str) -> None:
        """Drop the deduplication window of a departed member."""
        self._received.pop(name, None)

    def _queue_for_gossip(self, event: UserEvent, now_s: float) -> None:
        self._recent[(event.author, event.epoch, event.number)] = (now_s, event)
        if len(self._recent) > RECENT_EVENTS:
            del self._recent[next(iter(self._recent))]
        if len(self._queue) < MAX_QUEUED:
            self._queue.put(f"{event.author}/{event.epoch}/{event.number}", encode_message(event))
