"""Gossip of vitals: per-member metrics, such as load, that change often and may be slightly stale.

Vitals have their own queue with one message per member, so only the latest values are sent. They use only the packet
space that membership updates leave free.
"""

from membership.codec import encode_message
from membership.dissemination import BroadcastQueue
from membership.effects import Effect, VitalsChanged
from membership.member import MemberTable
from membership.messages import Vitals


class VitalsBoard:
    """The latest vitals of each member."""

    def __init__(self, own_name: str, table: MemberTable, queue: BroadcastQueue, effects: list[Effect]) -> None:
        self._own_name = own_name
        self._number = 0
        self._table = table
        self._queue = queue
        self._effects = effects
        self.newest: dict[str, Vitals] = {}
        self.data: dict[str, bytes] = {}

    def set_own(self, data: bytes) -> None:
        """Announce this member's vitals."""
        self._number += 1
        epoch = self._table.members[self._own_name].incarnation
        self._store_and_gossip(Vitals(self._own_name, epoch, self._number, data))

    def hear(self, vitals: Vitals) -> None:
        """Store and forward another known member's vitals, if they are newer than the stored ones."""
        if vitals.name == self._own_name or self._table.get(vitals.name) is None:
            return
        known = self.newest.get(vitals.name)
        if known is None or vitals.version > known.version:
            self._store_and_gossip(vitals)

    def forget(self, name: str) -> None:
        """Drop the vitals of a reaped member."""
        self.newest.pop(name, None)
        self.data.pop(name, None)
        self._queue.drop(name)

    def _store_and_gossip(self, vitals: Vitals) -> None:
        self.newest[vitals.name] = vitals
        self.data[vitals.name] = vitals.data
        self._queue.put(vitals.name, encode_message(vitals))
        self._effects.append(VitalsChanged(vitals))
