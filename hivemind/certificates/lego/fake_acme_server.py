"""A fake ACME server on loopback that makes lego set the DNS record for a real server's challenge.

It serves one challenge for one run of lego, and never issues a certificate.
"""

import base64
import secrets
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any

import h11
import msgspec
import trio
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from hivemind.certificates.cluster_signed import issue_server_certificate
from hivemind.peer.ca import ClusterCA, encode_private_key_pem
from runtime.system_calls import create_memory_file

HOST = "127.0.0.1"
POLL_S = 12
"""lego's initial interval for polling the challenge.

lego increases the interval up to 15 times this value, and gives up after 100 times this value.
"""
_HOLD_S = 10.0
"""How long a poll is held open while waiting for the challenge to end. lego's request timeout is at least 15 s."""
_CONNECTION_S = 30.0
_MAX_REQUEST_BYTES = 64 * 1024


class _JwsEnvelope(Struct):
    protected: str


class _JwsHeader(Struct):
    jwk: dict[str, Any] | None = None
    kid: str = ""


@contextmanager
def open_memory_file(data: bytes) -> Iterator[int]:
    """Yield the descriptor of an in-memory file that contains `data`."""
    with open(create_memory_file("lego"), "wb") as file:
        file.write(data)
        file.flush()
        yield file.fileno()


class FakeAcmeServer:
    """A fake ACME server that offers lego one challenge, and keeps it pending until `is_over` is set.

    Args:
        listener: a listening socket at `HOST`.
        domain, token: the domain and token of the real server's challenge.
        jwk: the account's public key. With another key, lego would set a wrong record.

    Attributes:
        ca: the CA certificate that lego must trust, in PEM.
        is_set: set when lego reports that the record exists.
    """

    def __init__(self, listener: socket.socket, domain: str, token: str, jwk: Mapping[str, str]) -> None:
        self._listener = listener
        self._domain = domain
        self._token = token
        self._jwk = jwk
        self.port: int = listener.getsockname()[1]
        self.url = f"https://{HOST}:{self.port}"
        self._account = f"{self.url}/account/{secrets.token_hex(16)}"
        self.is_set = trio.Event()
        self.is_over = trio.Event()
        # Newer versions of lego refuse plain HTTP.
        ca, key = ClusterCA.generate("lego", now_s=time.time()), ec.generate_private_key(ec.SECP256R1())
        certificate = issue_server_certificate(ca, key.public_key(), [HOST], datetime.now(UTC))
        self.ca = ca.certificate_pem
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with open_memory_file(
            certificate.public_bytes(serialization.Encoding.PEM) + encode_private_key_pem(key).encode()
        ) as file:
            self._tls.load_cert_chain(f"/proc/self/fd/{file}")

    async def serve(self) -> None:
        """Serve requests until cancelled."""
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(self._listener.dup()))
        await trio.serve_listeners(
            self._serve_connection, [trio.SSLListener(listener, self._tls, https_compatible=True)]
        )

    async def _serve_connection(self, stream: trio.abc.Stream) -> None:
        """Serve one request.

        Broken connections are ignored: lego reports its own connection errors, and other programs' connections do not
        matter.
        """
        with trio.move_on_after(_CONNECTION_S), suppress(trio.BrokenResourceError, h11.ProtocolError):
            http, request, body = h11.Connection(h11.SERVER), None, b""
            while not isinstance(event := http.next_event(), h11.EndOfMessage):
                if isinstance(event, h11.Request):
                    request = event
                elif isinstance(event, h11.Data):
                    body += event.data
                elif event is h11.NEED_DATA and len(body) <= _MAX_REQUEST_BYTES:
                    http.receive_data(bytes(await stream.receive_some()))
                else:
                    return
            assert request is not None
            status, answer, location = await self._respond(request.target.decode(errors="replace"), body)
            data = b"" if request.method == b"HEAD" else msgspec.json.encode(answer)
            headers = {
                "Content-Type": "application/json",
                "Content-Length": str(len(data)),
                "Connection": "close",
                "Replay-Nonce": secrets.token_hex(8),
                "Retry-After": str(POLL_S),
                "Link": f'<{self.url}/authorization>;rel="up"',
                **({"Location": location} if location else {}),
            }
            for part in h11.Response(status_code=status, headers=list(headers.items())), h11.Data(data=data):
                await stream.send_all(http.send(part) or b"")

    async def _respond(self, path: str, body: bytes) -> tuple[int, Any, str]:
        """Return the status, JSON body and Location header of the response to a request."""
        if path in ("/directory", "/newNonce"):
            return 200, {name: f"{self.url}/{name}" for name in ("newNonce", "newAccount", "newOrder")}, ""
        signer = _parse_jws_header(body)
        if not (signer.kid == self._account or (path == "/newAccount" and signer.jwk == self._jwk)):
            detail = "this version of lego has not used the key of the cluster's account"
            return 403, {"type": "urn:ietf:params:acme:error:unauthorized", "detail": detail}, ""
        identifier = {"type": "dns", "value": self._domain}
        if path == "/newOrder":
            order = {"status": "pending", "identifiers": [identifier], "authorizations": [f"{self.url}/authorization"]}
            return 201, order, f"{self.url}/order"
        challenge = {"type": "dns-01", "url": f"{self.url}/challenge", "token": self._token, "status": "pending"}
        if path == "/challenge":
            self.is_set.set()
            return 200, challenge, ""
        if path == "/authorization":
            if self.is_set.is_set():
                with trio.move_on_after(_HOLD_S):
                    await self.is_over.wait()
            # Report the challenge as failed, which makes lego remove the record and exit.
            status = "invalid" if self.is_over.is_set() else "pending"
            return 200, {"status": status, "identifier": identifier, "challenges": [challenge]}, ""
        return 200, {"status": "valid"}, self._account


def _parse_jws_header(body: bytes) -> _JwsHeader:
    """Return the signer that a request's JWS header names, or an empty signer if the body is not a JWS."""
    try:
        header = base64.urlsafe_b64decode(msgspec.json.decode(body, type=_JwsEnvelope).protected + "==")
        return msgspec.json.decode(header, type=_JwsHeader)
    except ValueError, msgspec.MsgspecError:
        return _JwsHeader()
