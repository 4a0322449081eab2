"""Servers on loopback with certificates of a cluster's CA, which record the requests that reach them."""

import json
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from hivemind.api_server import certificate
from hivemind.api_server.certificate import CertificateFiles
from hivemind.client.pinning import API_NAME
from hivemind.peer.ca import ClusterCA

DATA = {
    "token": "the-token",
    "username": "admin",
    "expires_at": "2030-01-01T00:00:00Z",
    "components": {"nodes": {"healthy": 1}},
}
"""The answer to every request: enough for a login and for `hivemind wait`."""


def make_ca(name: str = "c1") -> ClusterCA:
    return ClusterCA.generate(name, now_s=time.time())


def server_context(
    folder: Path, ca: ClusterCA, names: tuple[str, ...] = (API_NAME,), chain_pem: str = ""
) -> ssl.SSLContext:
    files = CertificateFiles(folder / "server.pem", folder / "server-key.pem")
    certificate.write(files, ca, names, now=certificate.get_certificate_time(), chain_pem=chain_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    return context


class _Handler(BaseHTTPRequestHandler):
    server: Server

    def setup(self) -> None:
        self.is_tls = self.request.recv(1, socket.MSG_PEEK) == b"\x16"
        if self.is_tls and self.server.tls is not None:
            self.request = self.server.tls.wrap_socket(self.request, server_side=True)
        super().setup()

    def handle(self) -> None:
        if self.is_tls and self.server.tls is None:
            # As a released node answers.
            self.request.recv(65536)
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def finish(self) -> None:
        super().finish()
        self.request.close()

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append("https" if self.is_tls else "http")
        if "Authorization" in self.headers and not self.is_tls:
            self.server.tokens_in_clear += 1
        body = json.dumps({"success": True, "data": DATA}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("X-Hivemind-Leader", "node-1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        return


class Server(ThreadingHTTPServer):
    """Answers plain HTTP, and TLS while `tls` is set. `requests` has the scheme of each request."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.tls = tls
        self.requests: list[str] = []
        self.tokens_in_clear = 0
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.secure_url = f"https://127.0.0.1:{self.server_port}"

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients that refuse the certificate break the connection; tests see that in `requests`."""


@contextmanager
def serving(tls: ssl.SSLContext | None) -> Iterator[Server]:
    with Server(tls) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
