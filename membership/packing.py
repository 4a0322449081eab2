"""Builds outgoing packets, filling their spare space with piggybacked gossip (SWIM §4.1).

Every packet is built here. It holds the explicit messages first, then as many membership updates, user events and
vitals (members' metrics) as fit, in that order of priority. A packet to a suspect also notifies it of the suspicion
(the buddy system, Lifeguard §IV-C).
"""

from membership.codec import DATAGRAM_OVERHEAD_BYTES, encode_message, encode_packet, packet_overhead_bytes
from membership.config import SwimConfig
from membership.counters import Counters
from membership.dissemination import BroadcastQueue, transmit_limit
from membership.effects import Effect, Send
from membership.member import Address, MemberState, MemberTable
from membership.messages import MAX_MESSAGES_PER_PACKET, Dead, Message, Suspect


class PacketWriter:
    """Builds packets and emits a `Send` effect for each. `queues` are in descending order of priority."""

    def __init__(
        self,
        config: SwimConfig,
        own_name: str,
        table: MemberTable,
        queues: tuple[BroadcastQueue, ...],
        counters: Counters,
        effects: list[Effect],
    ) -> None:
        self._config = config
        self._own_name = own_name
        self._table = table
        self._queues = queues
        self._counters = counters
        self._effects = effects
        self._room_bytes = config.packet_bytes - DATAGRAM_OVERHEAD_BYTES - packet_overhead_bytes(own_name)

    def send(self, target: Address, name: str, *messages: Message) -> None:
        """Send the messages to the member `name`, with as much gossip as fits."""
        parts = [encode_message(message) for message in messages]
        accusation = self._accusation_against_recipient(name)
        if accusation is not None:
            parts.append(encode_message(accusation))
        room = self._room_bytes - sum(len(part) for part in parts)
        limit = transmit_limit(self._config.retransmit_mult, self._table.live_count())
        member = self._table.get(name)
        likely_heard = member is None or member.state is MemberState.ALIVE
        for queue in self._queues:
            most = MAX_MESSAGES_PER_PACKET - len(parts)
            taken = queue.take(room_bytes=room, limit=limit, most=most, counted=likely_heard)
            room -= sum(len(part) for part in taken)
            parts += taken
        if not parts:
            return
        packet = encode_packet(self._own_name, parts)
        self._counters.packets_sent += 1
        self._counters.bytes_sent += len(packet) + DATAGRAM_OVERHEAD_BYTES
        self._effects.append(Send(target, packet))

    def _accusation_against_recipient(self, name: str) -> Suspect | Dead | None:
        """Return a `Suspect` or `Dead` claim about the packet's recipient, so that the recipient can refute it.

        None if it is considered neither suspect nor dead.
        """
        member = self._table.get(name)
        if not self._config.buddy or member is None:
            return None
        if member.state is MemberState.SUSPECT:
            return Suspect(name, member.incarnation, self._own_name)
        if member.state is MemberState.DEAD:
            return Dead(name, member.incarnation, self._own_name)
        return None
