"""The peer channel: all TCP traffic between nodes, over mutual TLS, and the certificates for it.

`PeerChannel` offers three kinds of connections. A call is an RPC: a request with a response. A link is a one-way
message queue that reconnects automatically. A stream carries bytes in both directions.

**The channel**

- `channel`: `PeerChannel`, the interface that other code uses.
- `rpc_client`, `outgoing_links`, `stream`: the client side of the three kinds. `inbound_handlers`: their server side.
- `resumable_calls`: lets calls survive a connection reset.
- `client`: connects to a peer. `server`: accepts connections, with limits and deadlines.
- `handler_registry`: the handlers that this node has registered.
- `dead_peers`: closes streams to machines that have lost power.
- `outbox`: a bounded send queue for one connection.
- `config`, `metrics`: settings and counters. The errors are in runtime/peers/errors.py.

**The protocol**

- `connection`: sends and receives messages over TLS. `tls_stream`, `tls_handshake`: TLS over a trio socket, and
  readable TLS error messages. `handshake_turns`: keeps many simultaneous handshakes from stalling the event loop.
- `messages`: the messages and their encoding. `frames`: how messages are delimited.
- `hello_handshake`: validates the handshake that opens each connection. `connection_limits`: per-address connection
  limits.
- `removal_notices`: tracks whether the members reject this node because it was removed.

**Trust**

- `identity`: the file with a node's key, certificate and shared keys. `current_identity`: the identity in use.
- `ca`: the cluster's certificate authority. `certificate_names`: the names in certificates.
- `join_client`: how a new node gets its certificate. `join_token`: the join token that it needs. `shared_secret_auth`:
  how machines with a shared secret authenticate each other without a token.
"""

from hivemind.peer.channel import PeerChannel
from hivemind.peer.config import PeerConfig
from hivemind.peer.handler_registry import LinkReceiver
from hivemind.peer.identity import Identity
from hivemind.peer.join_client import request_join
from hivemind.peer.metrics import PeerMetrics
from hivemind.peer.stream import PeerStream
from runtime.peers.errors import (
    FrameTooLarge,
    PeerError,
    PeerIncompatible,
    PeerRefusal,
    PeerTimeout,
    PeerUnreachable,
    PeerUntrusted,
)

__all__ = [
    "FrameTooLarge",
    "Identity",
    "LinkReceiver",
    "PeerChannel",
    "PeerConfig",
    "PeerError",
    "PeerIncompatible",
    "PeerMetrics",
    "PeerRefusal",
    "PeerStream",
    "PeerTimeout",
    "PeerUnreachable",
    "PeerUntrusted",
    "request_join",
]
