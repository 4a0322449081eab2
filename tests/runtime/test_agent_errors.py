"""Tests that an unexpected error in one task stops neither the agent nor its other tasks."""

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import DeleteApp
from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.task import Health, TaskState
from runtime import agent as agent_module
from runtime.health.probes import ProbeRunner
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import LocalCluster
from tests.support.contained import Poison, record_failures

GOOD = AppSpec(name="good", image="busybox:local", replicas=1)
BAD = replace(GOOD, name="bad")


async def start(nursery, engine):
    cluster = LocalCluster()
    await cluster.add_node()
    await nursery.start(cluster.agent(engine).run)
    return cluster


def read_status(cluster, app):
    [task] = cluster.fsm.state.list_app_tasks(app)
    return task.status


@pytest.mark.parametrize("field", AppSpec.__struct_fields__)
async def test_an_invalid_spec_field_never_stops_the_agent(field, nursery, monkeypatch, autojump_clock):
    def poison(spec):
        return replace(spec, **{field: Poison()}) if spec.name == "bad" else spec

    monkeypatch.setattr(agent_module, "resolve_port_names", poison)
    with record_failures() as errors:
        cluster = await start(nursery, FakeEngine())
        await cluster.deploy(BAD)
        await cluster.deploy(GOOD)
        await trio.sleep(30)
        assert read_status(cluster, "good").state is TaskState.RUNNING
        assert errors or read_status(cluster, "bad").state is TaskState.RUNNING
        await cluster.do(DeleteApp("bad"))
        await cluster.do(DeleteApp("good"))
        await trio.sleep(60)
        assert not cluster.fsm.state.list_app_tasks("good")
    assert all(unit.startswith("container bad") for unit in errors), errors


async def test_a_failed_operation_is_shown_and_retried(nursery, monkeypatch, autojump_clock):
    async def create(*_, **__):
        raise KeyError("a password")

    engine = FakeEngine()
    with record_failures() as errors:
        cluster = await start(nursery, engine)
        with monkeypatch.context() as patch:
            patch.setattr(engine, "create", create)
            await cluster.deploy(BAD)
            await trio.sleep(10)
        status = read_status(cluster, "bad")
        assert status.state is TaskState.FAILED
        assert status.message.startswith("unexpected KeyError in engine_operations.py:")
        assert "password" not in status.message
        await trio.sleep(120)
    assert read_status(cluster, "bad").state is TaskState.RUNNING
    assert [type(error) for error in errors.values()] == [KeyError]


async def test_a_probe_that_raises_does_not_count_as_passed(nursery, monkeypatch, autojump_clock):
    async def probe(*_, **__):
        raise UnicodeError

    monkeypatch.setattr(ProbeRunner, "probe", probe)
    with record_failures() as errors:
        cluster = await start(nursery, FakeEngine())
        await cluster.deploy(replace(BAD, health_check=HealthCheck(command="true", interval="1s")))
        await cluster.deploy(GOOD)
        await trio.sleep(30)
    assert read_status(cluster, "bad").health is not Health.HEALTHY
    assert read_status(cluster, "good").state is TaskState.RUNNING
    assert len(errors) == 1


async def test_a_container_is_kept_while_its_task_cannot_be_read(monkeypatch, autojump_clock):
    """After a restart, the agent must not take the container for one that the cluster has forgotten."""
    engine = FakeEngine()
    async with trio.open_nursery() as first_run:
        cluster = await start(first_run, engine)
        await cluster.deploy(BAD)
        await trio.sleep(10)
        first_run.cancel_scope.cancel()
    before = await engine.list({})
    monkeypatch.setattr(agent_module, "resolve_port_names", lambda spec: 1 / 0)
    with record_failures() as errors:
        async with trio.open_nursery() as second_run:
            await second_run.start(cluster.agent(engine).run)
            await trio.sleep(600)
            second_run.cancel_scope.cancel()
    assert [each.status for each in before] == ["running"]
    assert await engine.list({}) == before
    assert len(errors) == 1
