"""Tests that a deploy sent to a follower forms one trace, from the request to healthy replicas on all nodes."""

from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import NamedTuple

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from tests.support.apps import Sleeper, delete, deploy
from tests.support.cluster import Cluster
from tests.support.leaders import followers
from tests.support.waiting import wait_until


class ReceivedSpan(NamedTuple):
    """A span, and the node that sent it."""

    name: str
    node: str
    trace: bytes
    span: bytes
    parent: bytes


class Receiver(ThreadingHTTPServer):
    """Takes spans by OTLP."""

    def __init__(self) -> None:
        self.spans: list[ReceivedSpan] = []
        super().__init__(("127.0.0.1", 0), _Handler)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert self.path == "/v1/traces"
        assert isinstance(self.server, Receiver)
        body = self.rfile.read(int(self.headers["Content-Length"]))
        for sent in ExportTraceServiceRequest.FromString(body).resource_spans:
            node = next(each.value.string_value for each in sent.resource.attributes if each.key == "host.name")
            for span in sent.scope_spans[0].spans:
                self.server.spans.append(
                    ReceivedSpan(span.name, node, span.trace_id, span.span_id, span.parent_span_id)
                )
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *args: object) -> None:
        pass


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def test_a_deploy_at_a_follower_is_one_trace(three: Cluster, receiver: Receiver) -> None:
    follower = followers(three)[0].number
    app = Sleeper("traced")
    with three.client(follower, timeout_s=30) as client:
        answer = client.post("/api/observability/tracing/configure", json={"endpoint": receiver.url})
        assert answer.status_code == 200, answer.text
        try:
            deploy(three, follower, app.body(3))

            def whole() -> list[ReceivedSpan]:
                trace = next((span.trace for span in receiver.spans if span.name == "POST /deploy"), b"")
                found = [span for span in receiver.spans if span.trace == trace]
                return found if sum(span.name == "become healthy" for span in found) == 3 else []

            spans = wait_until(whole, 30, "all spans")
            delete(three, follower, app.name)
        finally:
            assert client.delete("/api/observability/tracing").status_code == 200
    by_id = {span.span: span for span in spans}
    root = next(span for span in spans if not span.parent)
    assert (root.name, root.node) == ("POST /deploy", three.node(follower).name)
    replicas = [span for span in spans if span.name.startswith("container ")]
    assert {span.node for span in replicas} == {node.name for node in three.nodes}
    assert all(by_id[span.parent] == root for span in replicas)
    phases = {(span.name, by_id[span.parent].name) for span in spans if by_id.get(span.parent) in replicas}
    assert phases == {
        (phase, f"container traced-{number}")
        for phase in ("place", "pull", "start", "become healthy")
        for number in (1, 2, 3)
    }
