"""Tests which node polls for new commits, and when a new commit starts a run."""

from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from consensus import commands as c
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.restore import Restore, RestoreSource, RestoreStatus
from consensus.outcomes import Done, RunStarted
from runtime.pipelines import poller
from runtime.ssrf_protection import UserUrlGuard
from tests.consensus.making import Feed
from tests.support.contained import record_failures
from tests.support.git_server import GitServer

NEW, OLD = "2" * 40, "1" * 40


def _make_pipeline_state() -> Feed:
    feed = Feed()
    feed.add_nodes(3, engine="docker")
    for number in range(20):
        spec = PipelineSpec(repository_url="https://example.com/web", poll_interval="1m" if number else None)
        feed.accepted(c.CreatePipeline(Pipeline(name=f"web-{number}", spec=spec)))
    return feed


def test_each_pipeline_is_polled_by_one_node() -> None:
    state = _make_pipeline_state().state
    shares = [{one.name for one in poller.list_pipelines_polled_by(state, node_id)} for node_id in state.nodes]
    assert all(shares)
    assert sorted(name for share in shares for name in share) == sorted({*state.pipelines} - {"web-0"})


def test_a_run_begins_once_for_each_new_commit() -> None:
    feed = _make_pipeline_state()

    def command(commit: str) -> c.PushToPipeline | None:
        return poller.build_start_run_command(feed.state, feed.state.pipelines["web-1"], Commit(commit))

    first = command(OLD)
    assert first is not None
    assert isinstance(feed(first), RunStarted)
    assert isinstance(feed(first), Done), "another node found the same"
    assert command(OLD) is None
    second = command(NEW)
    assert second is not None
    assert isinstance(feed(second), RunStarted)
    assert command(OLD) is not None, "the branch has returned to the older commit"
    for run_id in feed.state.pipeline_runs:
        feed(c.CancelPipelineRun(run_id))
    feed.accepted(c.RerunPipeline(min(feed.state.pipeline_runs.values(), key=lambda run: run.number).id))
    assert command(NEW) is None, "a user has chosen the older commit"


@pytest.mark.parametrize("status", [RestoreStatus.LOADING, RestoreStatus.SUCCEEDED])
def test_a_stack_is_not_built_during_its_restore(status) -> None:
    draft = Draft(_make_pipeline_state().state, index=0, time_s=0.0, command_id=CommandId("test", 1))
    draft.put(Restore(stack="shop", number=1, status=status, source=RestoreSource(stack="shop")))
    spec = PipelineSpec(repository_url="https://example.com/shop", stack_config=PipelineStack())
    command = poller.build_start_run_command(
        draft.state, Pipeline(name="shop", namespace="shop", spec=spec), Commit(NEW)
    )
    assert (command is not None) is status.is_final


def test_a_run_without_a_known_commit_is_waited_for() -> None:
    feed = _make_pipeline_state()
    outcome = feed(c.TriggerPipeline("web-1"))
    assert isinstance(outcome, RunStarted)
    pipeline = feed.state.pipelines["web-1"]
    assert poller.build_start_run_command(feed.state, pipeline, Commit(NEW)) is None
    feed.accepted(c.AdvancePipelineRun(run_id=outcome.run_id, attempt=0, step="clone"))
    feed.accepted(c.EndPipelineRun(run_id=outcome.run_id, attempt=0, reason="clone: the server did not respond"))
    assert poller.build_start_run_command(feed.state, pipeline, Commit(NEW)) is not None


class _ApplyingProposer:
    """Applies what is proposed."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed

    async def propose(self, command: c.AnyCommand) -> SimpleNamespace:
        return SimpleNamespace(outcome=self._feed(command))


async def test_poll_error_does_not_stop_the_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def newest(*_: Any) -> Commit:
        raise UnicodeError("label empty or too long")

    monkeypatch.setattr("runtime.pipelines.checkout.Repository.newest", newest)
    feed = Feed()
    feed.add_nodes(1, engine="docker")
    spec = PipelineSpec(repository_url="https://git..invalid/ann/web", poll_interval="1m")
    feed.accepted(c.CreatePipeline(Pipeline(name="web", spec=spec)))
    tools: Any = SimpleNamespace(node_id="n1", folder=tmp_path / "runs", urls=UserUrlGuard())
    made = poller.PipelinePoller(feed.fsm, tools, cast("Any", _ApplyingProposer(feed)), trio.lowlevel.checkpoint)
    with record_failures() as errors:
        await made.poll_repository(feed.state.pipelines["web"])
    assert {unit: type(error) for unit, error in errors.items()} == {"pipeline web": UnicodeError}


@pytest.mark.slow
async def test_only_commits_that_change_the_paths_are_built(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        feed = Feed()
        feed.add_nodes(1, engine="docker")
        triggers = PipelineTriggers(paths=["src", "!**/*.txt"])
        spec = PipelineSpec(repository_url=git.url, poll_interval="1m", trigger_config=triggers)
        feed.accepted(c.CreatePipeline(Pipeline(name="web", spec=spec)))
        urls = UserUrlGuard([ip_network("127.0.0.0/8")])
        tools: Any = SimpleNamespace(node_id="n1", folder=tmp_path / "data" / "runs", urls=urls)
        tools.folder.parent.mkdir()
        made = poller.PipelinePoller(feed.fsm, tools, cast("Any", _ApplyingProposer(feed)), trio.lowlevel.checkpoint)
        built = []
        for files in ({"src/a": "1"}, {"src/a.txt": "1", "b": "1"}, {"b": "2"}, {"src/a": "2"}):
            commit = git.push("Change", files)
            for _ in range(2):
                await made.poll_repository(feed.state.pipelines["web"])
            newest = max(feed.state.pipeline_runs.values(), key=lambda run: run.number).commit
            built.append(newest is not None and newest.hash == commit)
        assert built == [True, False, False, True]
        assert len(feed.state.pipeline_runs) == 2
        assert not any(tools.folder.iterdir())
        # A pipeline that was triggered by tags knows no commit.
        feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit(OLD, tag="v1")))
        commit = git.push("Change", {"b": "3"})
        await made.poll_repository(feed.state.pipelines["web"])
        assert feed.state.pipelines["web"].newest == commit


@pytest.mark.slow
async def test_a_requested_poll_finds_files_that_a_force_push_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its first attempt fails, because the server's certificate is not trusted yet."""
    monkeypatch.setattr(poller, "TICK_S", 0.01)
    monkeypatch.setattr(poller, "RETRY_S", 0.0)
    with GitServer(tmp_path) as git:
        feed = Feed()
        feed.add_nodes(1, engine="docker")
        spec = PipelineSpec(repository_url=git.url, trigger_config=PipelineTriggers(paths=["src"]))
        feed.accepted(c.CreatePipeline(Pipeline(name="web", spec=spec)))
        git.push("Begin", {"src/x": "1"})
        feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit(git.push("Add", {"src/y": "1"}))))
        git.rewind()
        forced = git.push("Describe", {"README": "1"})
        urls = UserUrlGuard([ip_network("127.0.0.0/8")])
        tools: Any = SimpleNamespace(node_id="n1", folder=tmp_path / "runs", urls=urls)
        made = poller.PipelinePoller(feed.fsm, tools, cast("Any", _ApplyingProposer(feed)), trio.lowlevel.checkpoint)
        look, decided = made.poll_repository, []

        async def look_then_trust(pipeline: Pipeline) -> bool:
            decided.append(await look(pipeline))
            monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
            return decided[-1]

        monkeypatch.setattr(made, "poll_repository", look_then_trust)
        await made.request_poll("web")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.run)
            with trio.fail_after(60):
                while feed.state.pipelines["web"].newest != forced:
                    await feed.fsm.watch.wait_past_index(feed.fsm.watch.index)
            nursery.cancel_scope.cancel()
    assert decided == [False, True]


async def test_a_poll_does_not_replace_the_run_of_a_newer_push(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The webhook of a push arrives while the repository's answer, from before that push, is on its way."""
    feed = _make_pipeline_state()

    async def newest(*_: Any) -> Commit:
        feed.accepted(c.PushToPipeline(name="web-1", delivery="", commit=Commit(NEW)))
        return Commit(OLD)

    monkeypatch.setattr("runtime.pipelines.checkout.Repository.newest", newest)
    tools: Any = SimpleNamespace(node_id="n1", folder=tmp_path / "runs", urls=UserUrlGuard())
    made = poller.PipelinePoller(feed.fsm, tools, cast("Any", _ApplyingProposer(feed)), trio.lowlevel.checkpoint)
    assert not await made.poll_repository(feed.state.pipelines["web-1"])
    assert feed.state.pipelines["web-1"].newest == NEW


@pytest.mark.slow
async def test_a_stack_polls_as_a_webhook_fallback_and_reports_when_it_cannot(tmp_path: Path, monkeypatch: Any) -> None:
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        feed = Feed()
        feed.add_nodes(1, engine="docker")
        spec = PipelineSpec(repository_url=git.url, stack_config=PipelineStack(path="blog"))
        first = git.push("First", {"blog/compose.yaml": "1", "common.env": "1"})
        feed.accepted(c.CreatePipeline(Pipeline(name="blog/blog", namespace="blog", spec=spec, hook="h", newest=first)))
        feed.accepted(c.WatchStackFiles("blog/blog", ("common.env",), True))
        urls = UserUrlGuard([ip_network("127.0.0.0/8")])
        tools: Any = SimpleNamespace(node_id="n1", folder=tmp_path / "runs", urls=urls)
        made = poller.PipelinePoller(feed.fsm, tools, cast("Any", _ApplyingProposer(feed)), trio.lowlevel.checkpoint)

        async def look() -> Pipeline:
            (pipeline,) = poller.list_pipelines_polled_by(feed.state, "n1")
            await made.poll_repository(pipeline)
            return feed.state.pipelines["blog/blog"]

        git.push("Elsewhere", {"other.env": "2"})
        assert ((await look()).newest, feed.state.pipelines["blog/blog"].seen_at_s > 0) == (first, True)
        second = git.push("Read by the stack", {"common.env": "2"})
        assert (await look()).newest == second

        with monkeypatch.context() as broken:
            broken.delenv("GIT_SSL_CAINFO")
            errors = [(await look()).poll_error for _ in range(poller.FAILURES_BEFORE_ALERT)]
        assert [bool(error) for error in errors] == [False, False, True]
        assert [errors[-1] in alert.message for alert in feed.state.alerts.values()] == [True]
        assert ((await look()).poll_error, len(feed.state.alerts)) == ("", 0)
