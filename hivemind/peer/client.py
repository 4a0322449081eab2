"""Connects to a peer node: TCP, TLS and the hello handshake, all within one deadline."""

import os
from collections.abc import Callable
from typing import Any

import trio

from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.current_identity import CurrentTlsIdentity
from hivemind.peer.hello_handshake import check_welcome, make_refusal_error
from hivemind.peer.identity import Identity
from hivemind.peer.messages import DUPLICATE, REMOVED, Claim, Failure, Hello, Kind, Refused, Request, Response, Welcome
from hivemind.peer.metrics import Counters
from hivemind.peer.removal_notices import RemovalRejectionTracker
from hivemind.peer.tls_handshake import TlsFailed, TlsRefused, enable_tcp_keepalive, handshake
from hivemind.peer.tls_stream import TlsStream
from runtime.peers.errors import (
    CertificateInvalid,
    PeerRefusal,
    PeerTimeout,
    PeerUnreachable,
    PeerUntrusted,
    PortClosed,
)

Resolver = Callable[[str], tuple[str, int] | None]


class Dialler:
    """Opens connections to peers. `resolve` returns a node's current address, or None if it is unknown.

    Attributes:
        duplicated: set once a peer has rejected this daemon as a clone of its node. `duplicate_fact` then has the
            peer's message.
    """

    def __init__(
        self,
        trust: CurrentTlsIdentity,
        resolve: Resolver,
        config: PeerConfig,
        counters: Counters,
        claim: Claim | None = None,
    ) -> None:
        self.removal_notices = RemovalRejectionTracker()
        self.duplicated = trio.Event()
        self.duplicate_fact = ""
        self._claim = claim
        self._trust = trust
        self._resolve = resolve
        self._config = config
        self._counters = counters

    async def dial(self, node_id: str, kind: Kind, service: str = "") -> Connection:
        """Open a connection of the given `kind` to a node, and complete the handshake.

        Raises:
            PeerUnreachable: including its subclasses `PeerUntrusted` and `PeerIncompatible`. It is never `ambiguous`,
                since no request was sent.
            PeerRefusal: the peer does not have the service.
        """
        address = self._resolve(node_id)
        if address is None:
            raise PeerUnreachable(node_id, "its address is not known")
        where = f"{address[0]}:{address[1]}"
        self._counters.dialled += 1
        with trio.move_on_after(self._config.connect_timeout_s):
            return await self._connect_and_handshake(node_id, address, kind, service)
        raise PeerUnreachable(node_id, f"no response from {where} within {self._config.connect_timeout_s:g} s")

    async def _connect_and_handshake(
        self, node_id: str, address: tuple[str, int], kind: Kind, service: str
    ) -> Connection:
        socket_stream = await connect_tcp(node_id, address)
        stream = TlsStream(socket_stream, self._trust.client_context)
        connection = Connection(stream, max_frame_bytes=self._config.max_stranger_frame_bytes, counters=self._counters)
        try:
            await handshake(stream)
            await self._exchange_hello(connection, node_id, kind, service)
        except TlsRefused as error:
            await connection.aclose()
            self._counters.handshakes_failed += 1
            raise PeerUntrusted(node_id, str(error)) from error
        except TlsFailed as error:
            await connection.aclose()
            self._counters.handshakes_failed += 1
            raise PeerUnreachable(node_id, str(error)) from error
        except ConnectionLost as error:
            await connection.aclose()
            kind_of_error = PeerUntrusted if error.untrusted else PeerUnreachable
            raise kind_of_error(node_id, str(error)) from error
        except BaseException:
            await connection.aclose()
            raise
        connection.set_max_frame_bytes(self._config.max_frame_bytes)
        return connection

    async def _exchange_hello(self, connection: Connection, node_id: str, kind: Kind, service: str) -> None:
        us = self._trust.us
        hello = Hello(us.min_version, us.max_version, us.node_id, us.cluster_id, kind, service, self._claim)
        await connection.send(hello)
        match await connection.receive():
            case Welcome() as welcome:
                try:
                    name = self._trust.check_peer_certificate(connection.peer_certificate_der() or b"")
                    check_welcome(welcome, name, node_id, us)
                except (CertificateInvalid, PeerUntrusted) as error:
                    problem = error.reason if isinstance(error, PeerUntrusted) else str(error)
                    await connection.send(Refused("untrusted", problem))
                    raise PeerUntrusted(node_id, problem) from error
                self.removal_notices.record_accepted()
            case Refused(code, message) as refused:
                if code == REMOVED:
                    self.removal_notices.refused(message, trio.current_time())
                elif code == DUPLICATE:
                    await connection.send(refused)
                    self.duplicate_fact = message
                    self.duplicated.set()
                raise make_refusal_error(node_id, refused)
            case None:
                raise PeerUnreachable(node_id, "it closed the connection instead of responding to our hello")
            case other:
                raise PeerUnreachable(node_id, f"it responded to our hello with {type(other).__name__}")


async def check_peer_accepts_daemon(
    trust: CurrentTlsIdentity, node_id: str, address: tuple[str, int], claim: Claim
) -> None:
    """Perform a handshake with the node at `address` to check that it accepts the daemon identified by `claim`.

    Raises `PeerUnreachable`, or a subclass such as `NameInUse`, if it does not.
    """
    connection = await Dialler(trust, lambda _: address, PeerConfig(), Counters(), claim).dial(node_id, "rpc")
    await connection.aclose()


async def call_once(
    identity: Identity, node_id: str, address: tuple[str, int], service: str, body: Any, *, timeout_s: float
) -> Any:
    """Make one call as `identity` over a dedicated connection. This is for programs that run no peer channel.

    Raises:
        PeerUnreachable, PeerTimeout, PeerRefusal
    """
    return await call_at_address(CurrentTlsIdentity(identity), node_id, address, service, body, timeout_s=timeout_s)


async def call_at_address(
    trust: CurrentTlsIdentity, node_id: str, address: tuple[str, int], service: str, body: Any, *, timeout_s: float
) -> Any:
    """Make one call to `address` over a dedicated connection, using the identity and TLS contexts of `trust`."""
    dialler = Dialler(trust, lambda _: address, PeerConfig(), Counters())
    with trio.move_on_after(timeout_s):
        connection = await dialler.dial(node_id, "rpc")
        try:
            await connection.send(Request(1, service, body))
            while True:
                match await connection.receive():
                    case Response(1, answer):
                        return answer
                    case Failure(1, code, message):
                        raise PeerRefusal(code, message)
                    case None:
                        raise PeerUnreachable(node_id, "it closed the connection without a response", ambiguous=True)
        except ConnectionLost as error:
            raise PeerUnreachable(node_id, str(error), ambiguous=True) from error
        finally:
            await connection.aclose()
    raise PeerTimeout(node_id, service, timeout_s, ambiguous=True)


async def connect_tcp(node_id: str, address: tuple[str, int]) -> trio.SocketStream:
    """Open a TCP connection. Raises PeerUnreachable."""
    host, port = address
    try:
        stream = await trio.open_tcp_stream(host, port)
    except OSError as error:
        # A host name may resolve to several addresses, and each attempt has its own error.
        cause = error.__cause__.exceptions[0] if isinstance(error.__cause__, ExceptionGroup) else error.__cause__
        cause = cause if isinstance(cause, OSError) else error
        # Trio puts the address into `strerror` of a refused connection.
        reason = os.strerror(cause.errno) if cause.errno and cause.errno > 0 else cause.strerror or cause
        kind = PortClosed if isinstance(cause, ConnectionRefusedError) else PeerUnreachable
        raise kind(node_id, f"cannot connect to {host}:{port}: {reason}") from error
    enable_tcp_keepalive(stream)
    return stream
