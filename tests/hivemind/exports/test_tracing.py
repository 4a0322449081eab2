"""Tests that a request and the containers that it starts form one trace."""

import random

import pytest
import trio

from consensus import commands as c
from consensus.model.observability_settings import TracingSettings
from consensus.model.request_origin import Origin
from consensus.model.task import Health, TaskState, TaskStatus
from hivemind.exports.container_spans import ContainerStartupTracer
from hivemind.exports.spans import Span
from hivemind.exports.trace_export import TraceExport
from hivemind.exports.tracer import RequestTracer
from tests.consensus.making import Feed, spec
from tests.hivemind.exports.target import elasticsearch
from tests.support.addresses import refusing_server
from tests.support.waiting import wait_until_async


class Node:
    """The tracing parts of the node n1, with a clock that moves a second with each reading."""

    def __init__(self, **settings: object) -> None:
        self.feed = Feed()
        self.feed.add_nodes(2)
        self.spans: list[Span] = []
        self.settings = TracingSettings(endpoint="http://jaeger", **settings)  # type: ignore[arg-type]
        self._time = iter(range(1000, 10**6))
        rng = random.Random(1)
        self.tracer = RequestTracer(lambda: self.settings, self.spans.append, rng=rng, now_s=self.now_s)
        self.containers = ContainerStartupTracer(
            "n1", self.feed.fsm, lambda: True, self.spans.append, rng=rng, now_s=self.now_s
        )

    def now_s(self) -> float:
        return float(next(self._time))

    def deploy(self, replicas: int = 2) -> list[str]:
        """A traced deploy, whose replicas are placed on n1 and n2 in turn."""
        with self.tracer.open_request_span("POST /deploy", None) as span:
            self.feed.origin = Origin(user_id="u", address="", action="POST /deploy", trace=span)
            with self.tracer.open_child_span("commit", span):
                self.feed.accepted(c.DeployApp(spec(replicas=replicas)))
            self.feed.origin = None
        ids = [task.id for task in self.feed.tasks()]
        for number, task_id in enumerate(ids):
            self.feed.accepted(c.PlaceTasks([c.Placement(task_id, f"n{number % 2 + 1}")]))
        return ids


@pytest.fixture
def node() -> Node:
    return Node()


def _map_span_parents(spans: list[Span]) -> dict[str, str]:
    """Name → name of the parent."""
    names = {span.id.span: span.name for span in spans}
    return {span.name: names.get(span.parent, "") for span in spans}


def test_a_deploy_is_one_trace_until_its_replica_serves(node: Node) -> None:
    own, other = node.deploy()
    for status in (
        TaskStatus(state=TaskState.PREPARING),
        TaskStatus(state=TaskState.STARTING),
        TaskStatus(state=TaskState.RUNNING, health=Health.STARTING),
        TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY),
    ):
        node.containers.on_status_change(own, status)
        node.containers.on_status_change(other, status)  # not of this node
    assert _map_span_parents(node.spans) == {
        "commit": "POST /deploy",
        "POST /deploy": "",
        "container web-1": "POST /deploy",
        "place": "container web-1",
        "pull": "container web-1",
        "start": "container web-1",
        "become healthy": "container web-1",
    }
    assert len({span.id.trace for span in node.spans}) == 1
    assert not any(span.error for span in node.spans)
    assert all(span.begin_s <= span.end_s for span in node.spans)


def test_a_failed_start_has_its_reason(node: Node) -> None:
    own, _ = node.deploy()
    node.containers.on_status_change(own, TaskStatus(state=TaskState.PREPARING))
    node.containers.on_status_change(own, TaskStatus(state=TaskState.FAILED, message="no such image"))
    (container,) = [span for span in node.spans if span.name.startswith("container")]
    assert container.error == "no such image"


def test_containers_of_other_requests_are_not_traced(node: Node) -> None:
    node.feed.accepted(c.DeployApp(spec()))
    (task,) = node.feed.tasks()
    node.feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
    node.containers.on_status_change(task.id, TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY))
    assert node.spans == []


def test_requests_are_sampled_at_the_configured_rate() -> None:
    for rate, expected in ((0.0, 0), (1.0, 50)):
        node = Node(sample_rate=rate)
        for _ in range(50):
            with (
                node.tracer.open_request_span("POST /deploy", None) as span,
                node.tracer.open_child_span("commit", span),
            ):
                pass
        assert len(node.spans) == 2 * expected


def test_a_failed_request_reports_why(node: Node) -> None:
    with pytest.raises(ValueError, match="no"), node.tracer.open_request_span("POST /deploy", None):
        raise ValueError("no")
    assert [(span.error, span.is_request) for span in node.spans] == [("no", True)]


@pytest.mark.slow
async def test_pending_spans_go_to_the_new_target_after_a_settings_change(node: Node) -> None:
    node.deploy()
    export = TraceExport(
        "n1", node.feed.fsm, login=lambda name: b"", rng=random.Random(1), now_s=lambda: trio.current_time()
    )

    async def state(expected: str) -> None:
        async def reached() -> bool:
            return export.status().state == expected and (expected == "failing" or export.status().sent > 0)

        await wait_until_async(reached, 20, expected)

    with refusing_server() as nothing:
        async with elasticsearch() as target, trio.open_nursery() as nursery:
            target.answer = (200, b"")
            node.feed.accepted(c.ChangeSettings({"tracing.endpoint": f"http://{nothing}"}))
            nursery.start_soon(export.run)
            for span in node.spans:
                export.enqueue_span(span)
            await state("failing")
            node.feed.accepted(c.ChangeSettings({"tracing.endpoint": target.url}))
            await state("working")
            nursery.cancel_scope.cancel()
    assert (export.status().sent, export.status().dropped) == (len(node.spans), 0)
