"""Tests that `image push` uses the registry of the first server that responds."""

import socket
import threading
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from hivemind.cli.commands.images.push import _open_registry
from hivemind.cli.connection.session import Session
from hivemind.client import Basic
from runtime.registry.messages import LOOPBACK_HEADER

LOGIN = Basic("ann", "secret")
RESPONSE_BODY = b'{"success": true, "data": {}}'


class Node(BaseHTTPRequestHandler):
    """Answers everything, and says where its registry is on loopback."""

    place = ""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header(LOOPBACK_HEADER, self.place)
        self.send_header("Content-Length", str(len(RESPONSE_BODY)))
        self.end_headers()
        self.wfile.write(RESPONSE_BODY)

    def log_message(self, *_: object) -> None:
        return


@pytest.fixture
def servers() -> Iterator[str]:
    """A server that is gone, and one that answers."""
    with socket.socket() as gone, ThreadingHTTPServer(("127.0.0.1", 0), Node) as node:
        gone.bind(("127.0.0.1", 0))
        threading.Thread(target=node.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{gone.getsockname()[1]},http://127.0.0.1:{node.server_port}"
        node.shutdown()


def test_the_engine_pushes_to_the_registry_of_a_node_on_this_machine(
    servers: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    address = servers.rpartition("/")[2]
    monkeypatch.setattr(Node, "place", f"{address} word")
    with _open_registry(Session(servers, None, "table"), LOGIN) as login:
        assert (login.place, login.username) == (address, "ann")


def test_requests_are_proxied_to_a_remote_node(servers: str) -> None:
    with _open_registry(Session(servers, None, "table"), LOGIN) as login:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{login.place}/v2/", timeout=60) as answer:
            assert answer.read() == RESPONSE_BODY
