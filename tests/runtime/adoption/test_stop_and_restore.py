"""Tests restoring a compose project in dependency order, where one container's failure stops no other."""

import pytest
import trio
from msgspec.structs import replace

from runtime.adoption.inventory import list_project_containers
from runtime.adoption.stop_and_restore import restore_project, stop_project
from runtime.engine.base import ContainerSpec
from runtime.engine.errors import EngineBusy
from tests.runtime.fake_engine import FakeEngine


@pytest.fixture
async def project():
    engine = FakeEngine()
    for service, needs in (("web", "db:service_healthy:false"), ("db", ""), ("idle", "")):
        labels = {"project": "shop", "service": service, "depends_on": needs, "config-hash": "1"}
        spec = ContainerSpec(
            name=service, image="app", labels={f"com.docker.compose.{k}": v for k, v in labels.items()}
        )
        engine.restart_policies[engine_id := await engine.create(spec)] = "always"
        if service != "idle":
            await engine.start(engine_id)
    containers = await list_adopted_containers(engine)
    await stop_project(engine, containers)
    assert {(each.is_running, each.restart_policy) for each in await list_adopted_containers(engine)} == {(False, "no")}
    return engine, containers


async def list_adopted_containers(engine):
    return [each.as_adopted() for each in await list_project_containers(engine, "shop")]


async def test_a_service_waits_until_its_database_is_healthy(project, autojump_clock, monkeypatch):
    (engine, containers), healthy_at_s = project, trio.current_time() + 20
    inspect = engine.inspect_setup

    async def inspect_setup(engine_id):
        return replace(await inspect(engine_id), is_unready=trio.current_time() < healthy_at_s)

    monkeypatch.setattr(engine, "inspect_setup", inspect_setup)
    assert (await restore_project(engine, containers), await list_adopted_containers(engine)) == ("", containers)
    assert engine.containers["c2"].started_at_s < healthy_at_s < engine.containers["c1"].started_at_s


async def test_failures_are_reported_and_the_other_containers_are_restored(project, autojump_clock, monkeypatch):
    engine, containers = project
    await engine.remove("c2")

    async def start(engine_id):
        raise EngineBusy("the port is taken")

    monkeypatch.setattr(engine, "start", start)
    assert await restore_project(engine, containers) == "db was removed; web: the port is taken"
    assert {each.restart_policy for each in await list_adopted_containers(engine)} == {"always"}


@pytest.mark.parametrize("more", [{}, {"hivemind.cluster": "c", "com.docker.compose.oneoff": "False"}])
async def test_other_containers_are_ignored_even_if_their_image_has_the_project_label(project, autojump_clock, more):
    engine, containers = project
    labels = {"com.docker.compose.project": "shop", **more}
    await engine.create(ContainerSpec(name="ours", image="app", labels=labels))
    assert len(await list_adopted_containers(engine)) == len(containers)
