"""Tests the pre-stop hook, with an in-memory engine under virtual time."""

import pytest
import trio
from trio.testing import MockClock

from consensus.commands import DeleteApp
from consensus.model.app_spec import AppSpec
from consensus.model.health_check import LifecycleAction
from runtime.tasks.task_driver import MIN_GRACE_S
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.test_agent import run_agent

GRACE_S = 10


@pytest.mark.parametrize(
    ("exit_code", "action_s", "whole_s"), [(0, 4.0, GRACE_S), (1, 4.0, GRACE_S), (0, 60.0, GRACE_S + MIN_GRACE_S)]
)
async def test_the_stop_continues_after_the_pre_stop_action_within_the_grace_period(
    exit_code: int, action_s: float, whole_s: float, autojump_clock: MockClock
) -> None:
    """The container ignores the stop signal, so that it ends with the grace period."""
    cluster, engine = LocalCluster(), FakeEngine()
    await cluster.add_node()
    engine.exec_exit_code, engine.exec_s, engine.ignores_signal = exit_code, action_s, True
    spec = AppSpec(name="web", image="i", pre_stop=LifecycleAction(command="x"), stop_grace_period=GRACE_S)
    async with run_agent(cluster.agent(engine)):
        (task_id,) = await cluster.deploy(spec)
        await trio.sleep(5)
        engine.calls.clear()
        await cluster.do(DeleteApp(name="web"))
        await trio.sleep(whole_s - 0.5)
        assert engine.by_task(task_id).status == "running"
        await trio.sleep(1)
        assert not engine.containers
        assert [name for name, _ in engine.calls if name in ("exec", "stop", "remove")] == ["exec", "stop", "remove"]
