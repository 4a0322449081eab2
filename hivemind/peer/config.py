"""Settings of the peer channel, the node-to-node transport."""

import msgspec


class PeerConfig(msgspec.Struct, frozen=True):
    """Limits and timeouts of the peer channel. The defaults suit a LAN."""

    max_frame_bytes: int = 8 * 1024 * 1024
    max_stranger_frame_bytes: int = 64 * 1024
    """The frame limit before the handshake completes, and for joining nodes.

    It is large enough for a certificate request and node metrics.
    """
    handshake_timeout_s: float = 5.0
    """Timeout for the TLS handshake, and separately for the hello exchange."""
    max_handshakes: int = 256
    """Maximum number of connections with an unfinished handshake. Each uses about 60 KiB."""
    max_handshakes_per_address: int = 64
    max_streams_per_address: int = 4096
    join_timeout_s: float = 30.0
    accept_backoff_s: float = 0.1
    connect_timeout_s: float = 3.0
    """Timeout for TCP, TLS and the hello exchange together."""
    max_dials_per_peer: int = 16
    """How many streams may be connecting to one peer at once. Well below max_handshakes_per_address."""
    rpc_idle_s: float = 60.0
    """The client closes an RPC connection after this time without a call."""
    rpc_server_idle_s: float = 150.0
    """The server's idle timeout. It exceeds `rpc_idle_s`, so that no call is sent on a connection that is closing."""
    max_calls_per_peer: int = 1024
    max_handlers_per_connection: int = 128
    ping_interval_s: float = 0.8
    link_silence_s: float = 2.4
    """A link is down after this time without a message. It is three ping intervals, so two responses may be lost."""
    rpc_silence_s: float = 5.0
    """An RPC connection counts as lost after this time without a message. It is longer than `link_silence_s`, because
    callers have their own timeouts.
    """
    resume_s: float = 4.0
    """How long a resumable call waits for its caller to reconnect. Longer than `connect_timeout_s`."""
    redial_min_s: float = 0.1
    redial_max_s: float = 2.0
    link_queue_frames: int = 16_384
    link_queue_bytes: int = 32 * 1024 * 1024
    rpc_queue_bytes: int = 1024 * 1024
    """Size limit of an RPC connection's send queue. Callers and handlers wait while it is exceeded."""
    batch_bytes: int = 256 * 1024
    """How many bytes of queued frames are encrypted at once."""
    stream_chunk_bytes: int = 1024 * 1024
    stream_linger_s: float = 2.0
    """How long a served stream waits for the other side to close, after its handler has returned."""

    def validate(self) -> None:
        """Raise ValueError, naming the settings, if any of them contradict each other."""
        if self.max_stranger_frame_bytes > self.max_frame_bytes:
            raise ValueError("max_stranger_frame_bytes is over max_frame_bytes")
        if self.link_queue_bytes < self.max_frame_bytes:
            raise ValueError("link_queue_bytes is under max_frame_bytes: such a frame could never be sent")
        if self.link_silence_s < 2 * self.ping_interval_s:
            raise ValueError("link_silence_s must be at least twice ping_interval_s")
        if self.rpc_server_idle_s <= self.rpc_idle_s:
            raise ValueError("rpc_server_idle_s must be over rpc_idle_s")
        if not 0 < self.redial_min_s <= self.redial_max_s:
            raise ValueError("redial_min_s must be over 0 and at most redial_max_s")

    @property
    def unused_ping_interval_s(self) -> float:
        """The ping interval of an idle link.

        It is longer than the normal interval, because every node has idle links to the voters that are not the leader,
        and each voter must respond to all of their pings. The server closes a silent link only after four times
        `link_silence_s`, in every Hivemind version.
        """
        return 2 * self.link_silence_s
