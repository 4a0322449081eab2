"""The exceptions of the peer channel, which carries calls and streams between nodes.

::

    PeerError
    ├── PeerUnreachable        no connection, or it was lost            (temporary)
    │   ├── ConnectionReset    an open connection was closed or reset
    │   ├── PortClosed         nothing listens at the address
    │   ├── PeerUntrusted      a certificate or a fingerprint is wrong
    │   ├── NameInUse          another daemon may have this node's identity
    │   │   └── NodeDuplicated  that other daemon has responded
    │   └── PeerIncompatible   no protocol version in common
    ├── PeerTimeout            no response within the timeout           (temporary)
    ├── PeerRefusal            the peer refused the request, with a code and a message
    ├── FrameTooLarge          the message to send is over the frame limit
    └── TrustError             this node's own keys, certificates or token are unusable
        ├── TokenInvalid
        ├── CertificateInvalid
        ├── IdentityMissing
        └── IdentityBroken
"""


class PeerError(Exception):
    """The base of all errors of the peer channel."""


class PeerUnreachable(PeerError):
    """There is no connection to the node, or it was lost.

    `ambiguous` is true if the request may have been handled anyway.
    """

    def __init__(self, node_id: str, reason: str, *, ambiguous: bool = False) -> None:
        super().__init__(f"{node_id or 'peer'}: {reason}")
        self.node_id = node_id
        self.reason = reason
        self.ambiguous = ambiguous


class ConnectionReset(PeerUnreachable):
    """An open connection was closed or reset. The peer's daemon may still be running."""


class PortClosed(PeerUnreachable):
    """The machine refused the TCP connection. Unlike a lost connection, this suggests that the daemon has ended."""


class PeerUntrusted(PeerUnreachable):
    """One of the two sides does not accept the other's certificate. Nothing was exchanged."""


class NameInUse(PeerUnreachable):
    """The peer refuses this daemon for now, because another one may be running with its identity."""


class NodeDuplicated(NameInUse):
    """The peer has reached another daemon that has the same identity as this daemon."""


class PeerIncompatible(PeerUnreachable):
    """The two sides have no protocol version in common."""


class PeerTimeout(PeerError):
    """No response arrived within the caller's timeout. `ambiguous` is false only if the request was not sent."""

    def __init__(self, node_id: str, service: str, timeout_s: float, *, ambiguous: bool) -> None:
        super().__init__(f"{node_id}: no response from {service} within {timeout_s:g} s")
        self.node_id = node_id
        self.service = service
        self.ambiguous = ambiguous


class PeerRefusal(PeerError):
    """A handler refused the request. The caller gets the same code and message.

    Codes of the channel itself are `unknown_service`, `busy`, `too_large` and `internal`.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{message} ({code})")
        self.code = code
        self.message = message


class FrameTooLarge(PeerError):
    """The encoded message is over the frame limit. Nothing was sent."""


class TrustError(PeerError):
    """This node's own keys, certificates or join token cannot be used."""


class TokenInvalid(TrustError):
    """The join token is malformed. The message says how."""


class CertificateInvalid(TrustError):
    """A certificate, a certificate request or a key is invalid."""


class IdentityMissing(TrustError):
    """The data directory has no identity: the node has neither bootstrapped a cluster nor joined one."""


class IdentityBroken(TrustError):
    """The identity on disk is damaged or inconsistent."""
