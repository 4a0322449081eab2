"""The client side of the join protocol: a node without a certificate contacts a member and requests one."""

import secrets
import ssl
import time
from typing import Any

import msgspec
import trio
from cryptography import x509
from msgspec import Struct

from hivemind.peer.ca import check_issued_by, fingerprint, load_certificate
from hivemind.peer.certificate_names import certificate_name
from hivemind.peer.client import connect_tcp
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.hello_handshake import MAX_VERSION, MIN_VERSION, make_refusal_error
from hivemind.peer.join_token import JoinToken
from hivemind.peer.messages import IDENTIFY_ONLY, Failure, Hello, Refused, Request, Response, Welcome
from hivemind.peer.metrics import Counters
from hivemind.peer.shared_secret_auth import (
    NO_CLUSTER_ID,
    NONCE_BYTES,
    ChallengeResponse,
    MembershipStatement,
    is_valid_proof,
)
from hivemind.peer.tls_handshake import TlsFailed, TlsRefused, handshake
from hivemind.peer.tls_stream import HTTP, TlsStream
from runtime.peers.errors import (
    CertificateInvalid,
    PeerIncompatible,
    PeerRefusal,
    PeerTimeout,
    PeerUnreachable,
    PeerUntrusted,
)


class UnverifiedPeer(Struct, frozen=True):
    """The ids and certificate that a node presented to an unauthenticated client. None of it is verified."""

    node_id: str
    cluster_id: str
    certificate: x509.Certificate
    address: tuple[str, int]


async def identify_peer(address: tuple[str, int], *, node_id: str, config: PeerConfig | None = None) -> UnverifiedPeer:
    """Ask the node at `address` for its node id, cluster id and certificate. The response is not verified.

    Raises:
        PeerUnreachable: no node responds there within `connect_timeout_s`.
    """
    config = config or PeerConfig()
    where = f"{address[0]}:{address[1]}"
    with trio.move_on_after(config.connect_timeout_s):
        connection = await _connect_unverified(where, address, config)
        try:
            welcome = await _send_join_hello(connection, where, node_id)
            certificate = x509.load_der_x509_certificate(connection.peer_certificate_der() or b"")
            await connection.send(Refused(IDENTIFY_ONLY, "this node only checked the peer's identity"))
        except (ConnectionLost, ValueError) as error:
            raise PeerUnreachable(where, str(error)) from error
        finally:
            await connection.aclose()
        return UnverifiedPeer(welcome.node_id, welcome.cluster_id, certificate, address)
    raise _make_timeout_error(where, config)


async def request_secret_proof(
    address: tuple[str, int], join_secret: str, *, node_id: str, config: PeerConfig | None = None
) -> tuple[MembershipStatement, JoinToken | None]:
    """Challenge the node at `address` to prove that it knows the join secret, without sending the secret.

    Return its response and a join token for its CA. The token is None if the node has a different secret.

    Raises:
        PeerUnreachable: there was no valid response within `connect_timeout_s`.
        PeerRefusal: the node cannot respond yet.
    """
    config = config or PeerConfig()
    where = f"{address[0]}:{address[1]}"
    with trio.move_on_after(config.connect_timeout_s):
        connection = await _connect_unverified(where, address, config)
        try:
            welcome = await _send_join_hello(connection, where, node_id)
            nonce = secrets.token_bytes(NONCE_BYTES)
            await connection.send(Request(1, "vouch", {"nonce": nonce}))
            answer = msgspec.convert(_unwrap_response(where, await connection.receive()), ChallengeResponse)
            for pem in welcome.ca_pems[:8]:
                token = JoinToken(fingerprint(load_certificate(pem)), join_secret)
                if is_valid_proof(
                    answer.proof, join_secret, nonce=nonce, fingerprint=token.fingerprint, vouch=answer.vouch
                ):
                    check_seed_certificate(connection.peer_certificate_der() or b"", welcome, token, now_s=time.time())
                    return answer.vouch, token
            return answer.vouch, None
        except CertificateInvalid as error:
            raise PeerUntrusted(where, str(error)) from error
        except (ConnectionLost, msgspec.ValidationError) as error:
            raise PeerUnreachable(where, str(error)) from error
        finally:
            await connection.aclose()
    raise _make_timeout_error(where, config)


async def request_join(
    seed: tuple[str, int],
    token: JoinToken,
    *,
    node_id: str,
    csr_pem: str,
    body: dict[str, Any],
    timeout_s: float,
    config: PeerConfig | None = None,
) -> dict[str, Any]:
    """Ask a seed node to admit this node to its cluster, and return the seed's response.

    The secret is sent only after verifying that the seed belongs to the cluster that the token names. The seed's join
    handler receives `{"node_id", "secret", "csr_pem", "body"}`.

    Raises:
        PeerUnreachable: the connection failed or was lost.
        PeerUntrusted: the seed is not in the token's cluster, or its certificate is invalid.
        PeerIncompatible: there is no common protocol version.
        PeerRefusal: the cluster rejected the request, with a code and a message.
        PeerTimeout: there was no response in time. It is `ambiguous` unless nothing was sent.
    """
    config = config or PeerConfig()
    joining = _JoinAttempt(f"{seed[0]}:{seed[1]}", token, config)
    with trio.move_on_after(timeout_s):
        request = {"node_id": node_id, "secret": token.secret, "csr_pem": csr_pem, "body": body}
        return await joining.run(seed, node_id, request)
    raise PeerTimeout(joining.where, "join", timeout_s, ambiguous=joining.sent)


class _JoinAttempt:
    def __init__(self, where: str, token: JoinToken, config: PeerConfig) -> None:
        self.where = where
        self.sent = False
        self._token = token
        self._config = config

    async def run(self, seed: tuple[str, int], node_id: str, request: dict[str, Any]) -> dict[str, Any]:
        connection: Connection | None = None
        with trio.move_on_after(self._config.connect_timeout_s):
            connection = await _connect_unverified(self.where, seed, self._config)
        if connection is None:
            raise _make_timeout_error(self.where, self._config)
        try:
            await self._verify_seed_matches_token(connection, node_id)
            connection.set_max_frame_bytes(self._config.max_frame_bytes)
            self.sent = True
            await connection.send(Request(1, "join", request))
            return _unwrap_response(self.where, await connection.receive())
        except ConnectionLost as error:
            raise PeerUnreachable(self.where, str(error), ambiguous=self.sent) from error
        finally:
            await connection.aclose()

    async def _verify_seed_matches_token(self, connection: Connection, node_id: str) -> None:
        welcome = await _send_join_hello(connection, self.where, node_id)
        if welcome.cluster_id == NO_CLUSTER_ID:
            raise PeerUnreachable(self.where, "it belongs to no cluster yet")
        try:
            check_seed_certificate(connection.peer_certificate_der() or b"", welcome, self._token, now_s=time.time())
        except CertificateInvalid as error:
            await connection.send(Refused("untrusted", str(error)))
            raise PeerUntrusted(self.where, str(error)) from error


def _unwrap_response(where: str, message: object) -> dict[str, Any]:
    match message:
        case Response(_, dict() as answer):
            return answer
        case Failure(_, code, text):
            raise PeerRefusal(code, text)
        case _:
            raise PeerUnreachable(where, "it did not respond to our request", ambiguous=True)


async def _connect_unverified(where: str, address: tuple[str, int], config: PeerConfig) -> Connection:
    """Open a TLS connection without verifying the peer.

    Raises `PeerUnreachable`, or `PeerIncompatible` if the port belongs to an HTTP server.
    """
    stream = TlsStream(await connect_tcp(where, address), _make_unverified_tls_context())
    try:
        await handshake(stream)
        if stream.is_peer_http_server:
            raise TlsFailed("it chose HTTP")
    except (TlsRefused, TlsFailed) as error:
        await trio.aclose_forcefully(stream)
        if stream.is_peer_http_server:
            raise PeerIncompatible(
                where, "this is an HTTP port, such as the API's: expected a member's peer port (--peer-port, 7946)"
            ) from error
        raise PeerUnreachable(where, str(error)) from error
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    return Connection(stream, max_frame_bytes=config.max_stranger_frame_bytes, counters=Counters())


async def _send_join_hello(connection: Connection, where: str, node_id: str) -> Welcome:
    """Send a join hello and return the welcome. Raises `PeerUnreachable`, `PeerRefusal` or `ConnectionLost`."""
    await connection.send(Hello(MIN_VERSION, MAX_VERSION, node_id, "", "join"))
    match await connection.receive():
        case Welcome() as welcome:
            return welcome
        case Refused() as refused:
            raise make_refusal_error(where, refused)
        case _:
            raise PeerUnreachable(where, "it did not respond to our hello")


def _make_timeout_error(where: str, config: PeerConfig) -> PeerUnreachable:
    return PeerUnreachable(where, f"no response to TCP and TLS within {config.connect_timeout_s:g} s")


def check_seed_certificate(leaf_der: bytes, welcome: Welcome, token: JoinToken, *, now_s: float) -> None:
    """Check that the CA with the token's fingerprint signed the seed's certificate. Raises CertificateInvalid.

    The TLS handshake has already proven that the seed has the certificate's key.
    """
    authorities = [load_certificate(pem) for pem in welcome.ca_pems[:8]]
    trusted = [ca for ca in authorities if fingerprint(ca) == token.fingerprint]
    if not trusted:
        raise CertificateInvalid("its CA does not have the token's fingerprint: it is another cluster's")
    try:
        leaf = x509.load_der_x509_certificate(leaf_der)
    except ValueError as error:
        raise CertificateInvalid("its certificate cannot be read") from error
    check_issued_by(leaf, trusted[0], now_s=now_s)
    name = certificate_name(leaf)
    if (name.node_id, name.cluster_id) != (welcome.node_id, welcome.cluster_id):
        raise CertificateInvalid(
            f"its certificate is for {name.node_id} in {name.cluster_id}, "
            f"but its hello says {welcome.node_id} in {welcome.cluster_id}"
        )


def _make_unverified_tls_context() -> ssl.SSLContext:
    """Return the TLS context of a joining node, which knows no CA yet and so verifies nothing.

    :func:`check_seed_certificate` verifies the certificate after the handshake.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    # A peer port selects no ALPN protocol. An HTTP server, such as a node's API, selects HTTP and so reveals itself.
    context.set_alpn_protocols([HTTP])
    return context
