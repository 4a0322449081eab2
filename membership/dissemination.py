"""Piggyback dissemination (SWIM §4.1): membership updates travel on packets that are sent anyway.

Each member sends each update O(log n) times, which reaches all members with high probability. The update that was sent
least often goes first; ties go to the newest. An update about a member replaces older updates about the same member.
"""

import math

SMALLEST_MESSAGE_BYTES = 5
"""Size of the shortest message. A packet with less free space than this is full."""


def transmit_limit(retransmit_mult: int, live_members: int) -> int:
    """Return how many times each update is sent: mult · ceil(log10(n + 1)), and at least mult."""
    return retransmit_mult * max(1, math.ceil(math.log10(live_members + 1)))


class BroadcastQueue:
    """Queue of encoded messages waiting to be piggybacked, at most one per subject (such as a member)."""

    def __init__(self) -> None:
        self._by_transmits: list[dict[str, bytes]] = [{}]
        self._transmits: dict[str, int] = {}
        self.puts = 0
        """Total number of messages ever queued. `Gossip` uses it to detect new messages."""

    def __len__(self) -> int:
        return len(self._transmits)

    def __contains__(self, subject: str) -> bool:
        return subject in self._transmits

    def put(self, subject: str, message: bytes) -> None:
        """Queue a message, replacing any older message about the same subject."""
        self.drop(subject)
        self._by_transmits[0][subject] = message
        self._transmits[subject] = 0
        self.puts += 1

    def drop(self, subject: str) -> None:
        """Remove the queued message about the subject."""
        transmits = self._transmits.pop(subject, None)
        if transmits is not None:
            del self._by_transmits[transmits][subject]

    def take(self, *, room_bytes: int, limit: int, most: int, counted: bool = True) -> list[bytes]:
        """Return up to `most` messages that fit in `room_bytes`, least transmitted first.

        If `counted` is true, each message uses up one of its `limit` transmissions. Pass false when the recipient is
        probably unreachable: a small cluster sends each update only a few times, so wasted transmissions could make a
        member miss it.
        """
        if not self._transmits:
            return []
        taken: list[bytes] = []
        sent: list[tuple[str, int, bytes]] = []
        for transmits, bucket in enumerate(self._by_transmits):
            for subject, message in reversed(bucket.items()):
                if room_bytes < SMALLEST_MESSAGE_BYTES or len(taken) >= most:
                    break
                if len(message) <= room_bytes:
                    room_bytes -= len(message)
                    taken.append(message)
                    sent.append((subject, transmits, message))
        for subject, transmits, message in sent if counted else ():
            self._count_transmission(subject, transmits, message, limit)
        return taken

    def _count_transmission(self, subject: str, transmits: int, message: bytes, limit: int) -> None:
        del self._by_transmits[transmits][subject]
        if transmits + 1 >= limit:
            del self._transmits[subject]
            return
        if transmits + 1 == len(self._by_transmits):
            self._by_transmits.append({})
        self._by_transmits[transmits + 1][subject] = message
        self._transmits[subject] = transmits + 1
