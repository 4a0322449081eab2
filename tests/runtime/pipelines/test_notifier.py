"""Tests pipeline run notifications, against fake servers that follow their API documentation."""

import json
from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.commit_status import CommitStatus
from consensus.model.node import NodeStatus
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import Commit, PipelineRun, PipelineRunStatus
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.outcomes import RunStarted
from runtime.pipelines.logs import RunLogs
from runtime.pipelines.notification_requests import NotificationRequest, build_commit_status_request
from runtime.pipelines.notification_sender import NoticePoster, NotTaken
from runtime.pipelines.notifier import Notifier
from runtime.ssrf_protection import UserUrlGuard
from tests.consensus.making import Feed
from tests.support.notice_receiver import COMMIT, REPOSITORY, Receiver
from tests.support.waiting import wait_until_async

LOCAL = UserUrlGuard([ip_network("127.0.0.0/8")])


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as made:
        yield made


def _read_secret(namespace: str, name: str) -> bytes:
    values = {"login": b"ann:t0ken\n", "key": b"key\n"}
    if name not in values:
        raise LookupError(f"there is no secret {name!r}")
    return values[name]


def _make_notifier(feed: Feed, node_id: str, logs: RunLogs, *pauses_s: float) -> Notifier:
    async def report(command: c.AnyCommand) -> None:
        feed.accepted(command)

    return Notifier(
        feed.fsm,
        NoticePoster(LOCAL),
        node_id=node_id,
        secret=_read_secret,
        logs=logs,
        report=report,
        pauses_s=(0.0, *pauses_s),
    )


async def _wait_for_notices(receiver: Receiver, number: int) -> None:
    async def arrived() -> bool:
        return len(receiver.taken) >= number

    await wait_until_async(arrived, 20.0, "the notices", poll_s=0.01)


def _make_pipeline_state(receiver: Receiver, kind: Any) -> Feed:
    """A pipeline at nodes n1 and n2, with a webhook and a status."""
    feed = Feed()
    feed.add_nodes(2, engine="docker")
    for name in ("login", "key"):
        value = SealedValue(sealed=b"", data_key=DataKey(id="1", key_sealed=b"", created_at_s=0.0))
        feed.accepted(
            c.CreateSecret(
                row=Secret(name=name, created_by="ann", updated_by="ann", created_at_s=1.0, updated_at_s=1.0),
                value=value,
            )
        )
    spec = PipelineSpec(
        repository_url=REPOSITORY,
        repository_secret="login",
        webhook_url=f"{receiver.url}/hook",
        webhook_secret="key",
        status_config=CommitStatus(type=kind, api_url=f"{receiver.url}/{kind}"),
    )
    feed.accepted(c.CreatePipeline(Pipeline(name="web", spec=spec)))
    return feed


def _start_run(feed: Feed) -> str:
    outcome = feed.accepted(c.TriggerPipeline("web"))
    assert isinstance(outcome, RunStarted)
    feed.accepted(
        c.AssignPipelineRun(run_id=outcome.run_id, node_id="n1"),
        c.AdvancePipelineRun(run_id=outcome.run_id, attempt=1, step="clone", commit=Commit(COMMIT, "Fix", "Ann")),
    )
    return outcome.run_id


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["github", "gitea", "gitlab"])
async def test_the_start_and_end_of_a_run_are_sent_once(receiver: Receiver, kind: Any, tmp_path: Path) -> None:
    feed, logs = _make_pipeline_state(receiver, kind), RunLogs(tmp_path)
    receiver.refusals = [500]
    async with trio.open_nursery() as nursery:
        for node_id in ("n1", "n2"):
            nursery.start_soon(_make_notifier(feed, node_id, logs, 0.01).run)
        await trio.testing.wait_all_tasks_blocked()
        run_id = _start_run(feed)
        await _wait_for_notices(receiver, 2)
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
        feed.accepted(c.EndPipelineRun(run_id=run_id, attempt=1, reason="test: exit code 1\nlines"))
        await _wait_for_notices(receiver, 4)
        nursery.cancel_scope.cancel()
    (line,) = (await logs.read(run_id, 0)).lines
    assert line.endswith("status 500; more attempts follow")
    hooks = [body for path, body in receiver.taken if path == "/hook"]
    assert [(body["status"], body["commit_hash"]) for body in hooks] == [("running", COMMIT), ("failed", COMMIT)]
    statuses = [(body["state"], body["description"]) for path, body in receiver.taken if path != "/hook"]
    states = ("running", "failed") if kind == "gitlab" else ("pending", "failure")
    assert statuses == list(zip(states, ("run 1", "test: exit code 1"), strict=True))


def test_a_canceled_run_sends_its_status() -> None:
    pipeline = Pipeline(name="web", spec=PipelineSpec(repository_url=REPOSITORY))
    run = PipelineRun(id="r", pipeline="web", namespace="default", number=7, reason="push", created_at_s=1.0)
    canceled = replace(run, status=PipelineRunStatus.CANCELED, ended_at_s=9.0)
    notice = build_commit_status_request(pipeline, canceled, COMMIT, CommitStatus(type="gitea"), "token")
    assert json.loads(notice.body)["description"] == "run 7 was canceled"


@pytest.mark.slow
async def test_a_rejected_notification_is_in_the_run_log(receiver: Receiver, tmp_path: Path) -> None:
    feed, logs = _make_pipeline_state(receiver, "github"), RunLogs(tmp_path)
    receiver.refusals = [404, 404]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_make_notifier(feed, "n1", logs, 9.0).run)
        await trio.testing.wait_all_tasks_blocked()
        run_id = _start_run(feed)

        async def lines() -> list[str]:
            found = (await logs.read(run_id, 0)).lines
            return sorted(found) if len(found) == 2 else []

        found = await wait_until_async(lines, 20.0, "both lines", poll_s=0.01)
        nursery.cancel_scope.cancel()
    assert found == ["notice: status_config: status 404", "notice: webhook_url: status 404"]


@pytest.mark.slow
async def test_retry_after_is_respected(receiver: Receiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    feed, times_s = _make_pipeline_state(receiver, "github"), []

    async def post(self: NoticePoster, notice: NotificationRequest) -> None:
        if notice.target == "status_config":
            times_s.append(trio.current_time())
            if len(times_s) == 1:
                raise NotTaken("status 403", temporary=True, retry_after_s=0.2)

    monkeypatch.setattr(NoticePoster, "post", post)
    _start_run(feed)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_make_notifier(feed, "n1", RunLogs(tmp_path), 0.0).run)
        while feed.state.pipeline_notices:
            await feed.fsm.watch.wait_past_index(feed.fsm.watch.index)
        nursery.cancel_scope.cancel()
    assert times_s[1] - times_s[0] >= 0.2


@pytest.mark.slow
async def test_pending_notifications_survive_a_daemon_restart(receiver: Receiver, tmp_path: Path) -> None:
    feed, logs = _make_pipeline_state(receiver, "github"), RunLogs(tmp_path)
    receiver.refusals = [503, 503]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_make_notifier(feed, "n1", logs, 900.0).run)
        _start_run(feed)

        async def refused() -> bool:
            return not receiver.refusals

        await wait_until_async(refused, 20.0, "both attempts", poll_s=0.01)
        nursery.cancel_scope.cancel()
    assert not receiver.taken
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_make_notifier(feed, "n1", logs).run)
        await _wait_for_notices(receiver, 2)
        while feed.state.pipeline_notices:
            await feed.fsm.watch.wait_past_index(feed.fsm.watch.index)
        nursery.cancel_scope.cancel()
    assert len(receiver.taken) == 2


@pytest.mark.slow
@pytest.mark.parametrize("host", ["localhost", "[::ffff:127.0.0.1]"])
async def test_nothing_is_sent_to_this_machine(receiver: Receiver, host: str) -> None:
    notice = NotificationRequest("webhook_url", receiver.url.replace("127.0.0.1", host), {}, b"{}")
    with pytest.raises(NotTaken, match="URLs may not lead to the node itself"):
        await NoticePoster(UserUrlGuard()).post(notice)
    assert not receiver.taken


@pytest.mark.parametrize(
    ("kind", "repository", "api_url", "expected"),
    [
        ("github", "https://github.com/ann/web", "", "https://api.github.com/repos/ann/web"),
        ("github", "https://ghe.example.com/ann/web.git", "", "https://ghe.example.com/api/v3/repos/ann/web"),
        ("forgejo", "https://example.com/git/ann/web", "", "https://example.com/git/api/v1/repos/ann/web"),
        ("gitlab", "https://gitlab.com/a/b/web", "", "https://gitlab.com/api/v4/projects/a%2Fb%2Fweb"),
        (
            "gitlab",
            "https://example.com/lab/a/web",
            "https://example.com/lab/api/v4/",
            "https://example.com/lab/api/v4/projects/a%2Fweb",
        ),
    ],
)
def test_the_commit_status_url_is_derived(kind: Any, repository: str, api_url: str, expected: str) -> None:
    assert CommitStatus(type=kind, api_url=api_url).url(repository, COMMIT) == f"{expected}/statuses/{COMMIT}"


@pytest.mark.parametrize(
    ("url", "token", "expected"),
    [
        ("https://git..invalid/hook", "a", "this is not a valid host name"),
        ("http://127.0.0.1:1/hook", "t\N{LATIN SMALL LETTER O WITH DIAERESIS}ken", "can't encode character"),
    ],
)
async def test_an_unsendable_notification_causes_no_crash(url: str, token: str, expected: str) -> None:
    with pytest.raises(NotTaken, match=expected):
        await NoticePoster(LOCAL).post(
            NotificationRequest("webhook_url", url, {"Authorization": f"Bearer {token}"}, b"{}")
        )
