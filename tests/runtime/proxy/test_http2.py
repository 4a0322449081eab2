"""Tests HTTP/2 uploads and streams that the replica ends first, with each HAProxy version."""

import os
import socket
import socketserver
import ssl
import subprocess
import threading
import time
from collections import defaultdict
from contextlib import closing, contextmanager, suppress
from unittest import mock

import pytest
import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import (
    DataReceived,
    PingAckReceived,
    RequestReceived,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.exceptions import StreamClosedError

from runtime.proxy.haproxy import find_haproxy_binary
from runtime.proxy.prober import Prober, ProbeRequest
from tests.lab.engines import why_no_releases
from tests.runtime.proxy.test_answers import HOST, HTTP, HTTPS
from tests.runtime.proxy.test_config import target
from tests.runtime.proxy.test_guards import proxy
from tests.support import traefik
from tests.support.certificates import self_signed
from tests.support.debian_programs import link_program

pytestmark = pytest.mark.haproxy
MIB = 1 << 20
GRPC = [("content-type", "application/grpc")]
SLOW_BYTES_PER_S = 16 * MIB


class Replica(traefik.QuietHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")

    def do_POST(self):
        if self.path == "/early":
            self.wfile.write(b"HTTP/1.1 413 Too Large\r\ntransfer-encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n")
            self.wfile.flush()
        with suppress(ConnectionResetError):
            while piece := self.rfile.read(1 << 18):
                time.sleep(len(piece) / SLOW_BYTES_PER_S)
        self.close_connection = True


class GrpcReplica(socketserver.BaseRequestHandler):
    """Sends the frames of grpcio: it resets a GET, and a stream that it ends while the client's side is open."""

    def handle(self):
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        peer = H2Connection(H2Configuration(client_side=False, header_encoding="ascii"))
        peer.initiate_connection()
        with suppress(ConnectionError):
            while data := self.request.recv(1 << 16):
                for event in peer.receive_data(data):
                    if isinstance(event, RequestReceived):
                        self._respond(peer, event.stream_id, dict(event.headers))
                self.request.sendall(peer.data_to_send())

    def _respond(self, peer, stream, headers):
        path = headers[":path"]
        if headers[":method"] == "GET":
            peer.reset_stream(stream, 2)
            return
        if path == "/grpc/deny":
            peer.send_headers(stream, [(":status", "200"), *GRPC, ("grpc-status", "7")], end_stream=True)
        else:
            peer.send_headers(stream, [(":status", "200"), *GRPC])
            peer.send_data(stream, b"hello")
            if path == "/grpc/feed":
                peer.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            elif path == "/grpc/hang":
                return
        with suppress(StreamClosedError):
            peer.reset_stream(stream, 0)


@contextmanager
def serving_grpc():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), GrpcReplica) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.fixture(scope="module", params=["installed", pytest.param("trixie", marks=pytest.mark.soak), "forky"])
def proxy_address(request, tmp_path_factory):
    """Where the proxy listens. While it does, `find_haproxy_binary` returns its program."""
    folder, bundle = tmp_path_factory.mktemp("proxy"), self_signed(HOST)
    if request.param != "installed":
        if reason := why_no_releases():
            pytest.skip(reason)
        link_program(request.param, "haproxy", folder)
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    path = mock.patch.dict(os.environ, PATH=f"{folder}:{os.environ['PATH']}")
    with path, traefik.serving(Replica) as port, serving_grpc() as grpc_port:
        common = {"tls": "auto", "keep_http": True}
        targets = [
            target(ports=(port,), **common),
            target(path="/grpc", ports=(grpc_port,), scheme="h2c", timeout="1s", **common),
        ]
        with proxy(folder, targets, served={each.name: "own.pem" for each in targets}) as listening:
            yield listening


def has_version(least):
    return subprocess.run([find_haproxy_binary(), "-cc", f"version_atleast({least})"]).returncode == 0


class Client:
    """One connection. `events` has what each stream has received."""

    def __init__(self, address, port=HTTPS):
        self._socket, self._scheme = socket.create_connection((address, port), 60), "http"
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if port == HTTPS:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
            tls.set_alpn_protocols(["h2"])
            self._socket, self._scheme = tls.wrap_socket(self._socket, server_hostname=HOST), "https"
        self.peer, self.events = H2Connection(H2Configuration(header_encoding="ascii")), defaultdict(list)
        self.peer.initiate_connection()

    def close(self):
        self._socket.close()

    def begin(self, method, path, *headers):
        stream = self.peer.get_next_available_stream_id()
        head = [(":method", method), (":scheme", self._scheme), (":authority", HOST), (":path", path), *headers]
        self.peer.send_headers(stream, head, end_stream=method == "GET")
        return stream

    def begin_upload(self, path):
        return self.begin("POST", path, ("content-length", str(1000 * MIB)))

    def fill_window(self, stream):
        """Queue all that flow control allows, and return its size."""
        size = self.peer.local_flow_control_window(stream)
        for sent in range(0, size, 1 << 14):
            self.peer.send_data(stream, bytes(min(1 << 14, size - sent)))
        return size

    def wait_for(self, stream, *kinds):
        self._socket.sendall(self.peer.data_to_send())
        while not self.find(stream, *kinds):
            data = self._socket.recv(1 << 16)
            assert data, "the proxy has closed the connection"
            for event in self.peer.receive_data(data):
                self.events[getattr(event, "stream_id", 0)].append(event)
            self._socket.sendall(self.peer.data_to_send())

    def find(self, stream, *kinds):
        return [event for event in self.events[stream] if isinstance(event, kinds)]

    def read_headers(self, stream):
        """Wait for the end of the stream, and return its headers and trailers."""
        self.wait_for(stream, StreamEnded, StreamReset)
        events = self.find(stream, ResponseReceived, TrailersReceived)
        return {name: value for event in events for name, value in event.headers}

    def get(self):
        return self.read_headers(self.begin("GET", "/"))[":status"]

    def take_round_trip(self):
        self.events[0].clear()
        self.peer.ping(bytes(8))
        self.wait_for(0, PingAckReceived)


def test_a_slow_upload_delays_other_requests_by_at_most_its_flow_control_window(proxy_address):
    """HAProxy's default of 64 KiB limits an upload to 1.3 MB/s at a round trip of 50 ms.

    A request waits for what was sent before it on its connection, so the window also bounds that delay.
    """
    most = 7 * MIB if has_version("3.1") else MIB
    with closing(Client(proxy_address)) as client:
        upload, windows = client.begin_upload("/slow"), []
        # More than the buffers of HAProxy and of the kernel take.
        while sum(windows) < 24 * MIB:
            windows.append(client.fill_window(upload))
            assert client.get() == "200"
        assert MIB <= max(windows) <= most
        assert not client.find(upload, StreamEnded, StreamReset)


@pytest.mark.parametrize("port", [HTTP, HTTPS])
def test_a_response_sent_before_the_upload_ends_arrives_complete(proxy_address, port):
    with closing(Client(proxy_address, port)) as client:
        upload = client.begin_upload("/early")
        client.fill_window(upload)
        assert client.read_headers(upload)[":status"] == "413"
        assert b"".join(event.data for event in client.find(upload, DataReceived)) == b"no"
        assert client.find(upload, StreamEnded)
        assert client.get() == "200"


@pytest.mark.parametrize("port", [HTTP, HTTPS])
@pytest.mark.parametrize(("method", "status"), [("feed", "0"), ("deny", "7")])
def test_a_grpc_stream_that_the_server_ends_first_has_its_status(proxy_address, port, method, status):
    if not has_version("3.0"):
        pytest.skip("older versions cancel such a stream, as the manual says")
    with closing(Client(proxy_address, port)) as client:
        for _ in range(20):
            call = client.begin("POST", f"/grpc/{method}", *GRPC)
            assert client.read_headers(call)["grpc-status"] == status
            client.take_round_trip()
            assert {event.error_code for event in client.find(call, StreamReset)} <= {0}


@pytest.mark.parametrize("method", ["break", "hang"])
def test_a_truncated_grpc_stream_has_no_status_and_keeps_its_connection(proxy_address, method):
    with closing(Client(proxy_address)) as client:
        call = client.begin("POST", f"/grpc/{method}", *GRPC)
        client.peer.end_stream(call)
        assert "grpc-status" not in client.read_headers(call)
        assert client.get() == "200"


@pytest.mark.parametrize("port", [HTTP, HTTPS])
def test_a_replica_that_resets_probes_gets_a_result_at_any_position_in_a_probe_round(proxy_address, port):
    """The probes of a round share a connection. Without a result, a domain would stay `unknown`."""
    paths, statuses = ["/grpc", "/grpc", "/", "/grpc", "/"], []
    requests = [
        ProbeRequest(target=path, host=HOST, path=path, port=port, is_secure=port == HTTPS, is_quiet=True)
        for path in paths
    ]
    trio.run(Prober(proxy_address).probe, requests, lambda request, probe: statuses.append(probe and probe.status))
    assert sorted(statuses, key=str) == [200, 200, 502, 502, 502]
