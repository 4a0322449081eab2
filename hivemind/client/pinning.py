"""CA pinning: make the client trust one cluster's nodes, under any name or address, and no other server.

The cluster's CA also signs certificates for app domains, which any tenant can choose, so a signature by the CA is not
enough. Instead of the host name, the client verifies the name `API_NAME`, which only the nodes' API certificates
contain.
"""

import base64
import re
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import urlsplit
lazy import hashlib
lazy from http.client import HTTPConnection
lazy from urllib.parse import unquote
lazy from urllib.request import getproxies, proxy_bypass

from hivemind.client.errors import ClientError, ServerUnreachable, UntrustedServer
from hivemind.client.http_connection import connect_to, has_proxy

API_NAME = "api._hivemind"
"""The name in every node's API certificate.

No app domain can equal it or match it with a wildcard, because domains contain no underscores.
"""
FINGERPRINT = re.compile(r"[a-z2-7]{52}")
_TIMEOUT_S = 5.0


_successors: dict[bytes, str] = {}
"""Maps a pinned CA (DER) to the CA that replaced it in a rotation (PEM).

This process no longer trusts the old CA.
"""
_rotation_callbacks: list[Callable[[str, str], None]] = []


def on_rotation(follow: Callable[[str, str], None]) -> None:
    """Register a callback for CA rotations. It is called with the pinned CA and its successor, both in PEM."""
    if follow not in _rotation_callbacks:
        _rotation_callbacks.append(follow)


def find_newest(ca: str) -> str:
    """Return the latest successor of `ca` (PEM) that this process has seen, or `ca` itself if there is none."""
    successor = _successors.get(ssl.PEM_cert_to_DER_cert(ca.strip())) if _successors else None
    return ca if successor is None else find_newest(successor)


def _detect_rotation(tls: ssl.SSLSocket | ssl.SSLObject) -> None:
    """Detect a CA rotation from a verified node's certificate chain, record it and notify the callbacks.

    After a rotation, the chain still contains the pinned CA but ends with the new CA.
    """
    context = tls.context
    if not isinstance(context, _PinnedContext) or context.ca is None or len(chain := tls.get_unverified_chain()) <= 2:
        return
    for pinned in context.get_ca_certs(binary_form=True):
        if pinned in chain[1:-1] and pinned != chain[-1] and pinned not in _successors:
            _successors[pinned] = successor = ssl.DER_cert_to_PEM_cert(chain[-1])
            for follow in _rotation_callbacks:
                follow(context.ca, successor)


class _PinnedSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _detect_rotation(self)


class _PinnedObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        super().do_handshake()
        _detect_rotation(self)


class _PinnedContext(ssl.SSLContext):
    """An SSL context that requests and verifies `API_NAME`, whichever host name the HTTP library passes.

    `ca` is the pinned CA, in PEM.
    """

    sslsocket_class = _PinnedSocket
    sslobject_class = _PinnedObject
    ca: str | None = None

    def _find_successor(self) -> ssl.SSLContext | None:
        """Return a context for the successor CA if there was a rotation, else None.

        A new context is needed because an SSL context cannot drop a trusted CA.
        """
        if not _successors or self.ca is None:
            return None
        newer = (_successors.get(pinned) for pinned in self.get_ca_certs(binary_form=True))
        return next((pinned_context(ca) for ca in newer if ca is not None), None)

    def wrap_socket(self, sock: socket.socket, *args: Any, **options: Any) -> ssl.SSLSocket:
        if (successor := self._find_successor()) is not None:
            return successor.wrap_socket(sock, *args, **options)
        # Pass bytes: with a str, Python would import its IDNA tables, which is slow.
        return super().wrap_socket(sock, *args, **{**options, "server_hostname": API_NAME.encode()})

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        if (successor := self._find_successor()) is not None:
            return successor.wrap_bio(incoming, outgoing, server_side)
        return super().wrap_bio(incoming, outgoing, server_side, API_NAME.encode(), session)


def pinned_context(ca: str) -> ssl.SSLContext:
    """Return a TLS context that accepts only the nodes of the cluster whose CA certificate (PEM) is `ca`.

    The context follows CA rotations. Raises ClientError if `ca` is not a certificate.
    """
    context = _PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name, context.ca = False, ca
    try:
        context.load_verify_locations(cadata=ca)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise ClientError(f"ca: expected a certificate in PEM, as `hivemind admin ca` prints it; {error}") from error
    return context


def fingerprint(ca: str) -> str:
    """Return the fingerprint of a CA certificate (PEM), as in join tokens: SHA-256 in 52 base32 characters."""
    digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(ca.strip())).digest()
    return base64.b32encode(digest).decode().rstrip("=").lower()


def secured(server: str) -> str:
    """Return the https:// form of the URL `server`. A node serves both HTTP and HTTPS on the same port."""
    url = urlsplit(server)
    if url.scheme != "http":
        return server
    has_port = re.search(r":\d+\Z", url.netloc) is not None
    return url._replace(scheme="https", netloc=url.netloc if has_port else f"{url.netloc}:80").geturl()


def fetch_ca(*servers: str, fingerprint: str) -> str:
    """Fetch the CA certificate (PEM) with this fingerprint from the first of `servers` that presents it.

    Pass the result as a client's `ca` argument. `hivemind admin ca --fingerprint` on a node prints the fingerprint.
    This call blocks, and sends no credentials.

    Raises:
        UntrustedServer: a server responded, but none has a CA with this fingerprint.
        ServerUnreachable: no server responded.
        ValueError: no server was given, or the fingerprint is malformed.
    """
    if not servers or FINGERPRINT.fullmatch(fingerprint) is None:
        raise ValueError(f"expected servers and a fingerprint of 52 characters of a-z and 2-7, got {fingerprint!r}")
    return _fetch_ca(servers, fingerprint)


def _fetch_ca(servers: Sequence[str], expected: str) -> str:
    problems: list[ServerUnreachable] = []
    for server in servers:
        try:
            offered = _list_offered_cas(server)
        except ServerUnreachable as error:
            problems.append(error)
            continue
        # Search the whole chain: after a rotation, it also has the earlier CAs, which authenticate the new one.
        if (ca := next((each for each in offered if fingerprint(each) == expected), None)) is not None:
            return ca
        found = f"the CA {fingerprint(offered[-1])}" if offered else "no TLS with a cluster's CA"
        problems.insert(0, UntrustedServer(f"{server}: expected the CA {expected}, but it has {found}"))
    raise problems[0]


def offered_ca(server: str) -> str | None:
    """Return the certificate (PEM) that `server` presents as its cluster's CA, without verifying it.

    Returns None if the server does not use TLS, or has a different kind of certificate, as a reverse proxy does. Raises
    ServerUnreachable.
    """
    return next(reversed(_list_offered_cas(server)), None)


def _list_offered_cas(server: str) -> list[str]:
    """Return the CA certificates (PEM) in a node's chain, unverified. The list is empty for other servers."""
    context = _PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with _connect(secured(server)) as connection:
            try:
                with context.wrap_socket(connection) as tls:
                    chain = tls.get_unverified_chain()
            except ssl.SSLError, ConnectionError:
                return []
    except (OSError, ValueError) as error:
        raise ServerUnreachable(f"{server}: {error}", refused=True) from error
    return [ssl.DER_cert_to_PEM_cert(each) for each in chain[1:]] if chain and API_NAME.encode() in chain[0] else []


def accepts(context: ssl.SSLContext, server: str) -> bool:
    """Return whether `context` accepts the certificate of the https URL `server`. Raises ServerUnreachable."""
    try:
        with _connect(server) as connection, context.wrap_socket(connection, server_hostname=urlsplit(server).hostname):
            return True
    except ssl.SSLCertVerificationError:
        return False
    except (OSError, ValueError) as error:
        raise ServerUnreachable(f"{server}: {error}", refused=True) from error


def _connect(server: str) -> socket.socket:
    """Open a TCP connection for an https URL, through the environment's proxy if any.

    Raises OSError or ValueError.
    """
    url = urlsplit(server)
    host, port = url.hostname or "", url.port or 443
    if not host.isascii():
        host = host.encode("idna").decode()
    if has_proxy():
        named = getproxies().get("https") or getproxies().get("all")
        if named and not proxy_bypass(url.netloc):
            proxy = urlsplit(named if "://" in named else f"http://{named}")
            login = base64.b64encode(unquote(f"{proxy.username}:{proxy.password or ''}").encode()).decode()
            tunnel = HTTPConnection(proxy.hostname or "", proxy.port or 80, timeout=_TIMEOUT_S)
            tunnel.set_tunnel(host, port, {"Proxy-Authorization": f"Basic {login}"} if proxy.username else {})
            tunnel.connect()
            connection: socket.socket = tunnel.sock
            return connection
    connection = connect_to(host, port, _TIMEOUT_S)
    connection.settimeout(_TIMEOUT_S)
    return connection
