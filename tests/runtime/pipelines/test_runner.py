"""Tests the cleanup after pipeline runs on their node."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from consensus import commands as c
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.outcomes import RunStarted
from runtime.engine.errors import EngineError
from runtime.pipelines import workspace_archives
from runtime.pipelines.runner import PipelineRunner
from tests.consensus.making import Feed


async def _do_nothing(*_: Any, **__: Any) -> None:
    await trio.lowlevel.checkpoint()


class _Workspaces:
    """An engine that is away at first. `names` are the workspaces on it."""

    caches = SimpleNamespace(delete=_do_nothing)

    def __init__(self, *names: str) -> None:
        self.names = set(names)
        self.tidied = trio.Event()
        self._failures = 3

    async def delete_all(self, node_id: str, has_ended: Callable[[str], bool]) -> None:
        if self._failures:
            self._failures -= 1
            raise EngineError("no answer")
        self.names = {name for name in self.names if not has_ended(name)}
        self.tidied.set()


async def test_leftovers_on_an_engine_are_deleted_when_it_responds(autojump_clock: Any, tmp_path: Path) -> None:
    feed = Feed()
    feed.add_nodes(1, engine="docker")
    feed.accepted(c.CreatePipeline(Pipeline(name="web", spec=PipelineSpec(repository_url="https://example.com/web"))))
    outcome = feed.accepted(c.TriggerPipeline("web"))
    assert isinstance(outcome, RunStarted)
    feed.accepted(c.AssignPipelineRun(run_id=outcome.run_id, node_id="n1"))
    own, old = (workspace_archives.volume_name("n1", outcome.run_id, attempt) for attempt in (1, 0))
    engine = _Workspaces(own, old)

    async def goes_on(_: str) -> None:
        await trio.sleep_forever()

    tools: Any = SimpleNamespace(
        node_id="n1",
        folder=tmp_path / "runs",
        memory=SimpleNamespace(remove=lambda: None, close=lambda: None),
        logs=SimpleNamespace(keep_only=_do_nothing, begin=goes_on),
        workspaces=engine,
    )
    notifier: Any = SimpleNamespace(run=trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(PipelineRunner(feed.fsm, tools, notifier, _do_nothing, stacks=None).run)
        await engine.tidied.wait()
        assert engine.names == {own}, "the attempt goes on"
        engine.tidied = trio.Event()
        feed.accepted(c.CancelPipelineRun(outcome.run_id))
        await engine.tidied.wait()
        assert engine.names == set()
        nursery.cancel_scope.cancel()
