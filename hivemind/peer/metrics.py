"""Metrics of the peer channel, the node-to-node transport."""

import msgspec


class PeerMetrics(msgspec.Struct, frozen=True):
    """A snapshot of the peer channel's metrics.

    `open_inbound` and `open_outbound` are gauges. All other fields are counters since startup.
    """

    open_inbound: int
    open_outbound: int
    accepted: int
    dialled: int
    handshakes_failed: int
    refused: int
    """The number of connections and handshakes that this node rejected."""
    calls: int
    calls_served: int
    frames_in: int
    frames_out: int
    bytes_in: int
    bytes_out: int
    link_messages_dropped: int
    """Messages that were not sent because a link's queue was full."""


class Counters:
    """The live counters behind :class:`PeerMetrics`."""

    def __init__(self) -> None:
        self.open_inbound = 0
        self.open_outbound = 0
        self.accepted = 0
        self.dialled = 0
        self.handshakes_failed = 0
        self.refused = 0
        self.calls = 0
        self.calls_served = 0
        self.frames_in = 0
        self.frames_out = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.link_messages_dropped = 0

    def snapshot(self) -> PeerMetrics:
        return PeerMetrics(**vars(self))
