"""Tests thawing containers that a dead daemon left frozen, with regular files in place of cgroup files."""

import psutil
import pytest
import trio
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from runtime.volumes import freezer
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.tasks.test_transitions import container
from tests.runtime.test_agent import run_agent
from tests.support.jumping_clock import clock_without_threads


class Cgroups:
    def __init__(self, folder, name, frozen, thawed):
        self._folder, self._name, self._frozen, self._thawed = folder, name, frozen, thawed

    def locate(self, state):
        return self._folder / state.engine_id / self._name

    def freeze(self, state):
        self.locate(state).parent.mkdir()
        self.locate(state).write_text(self._frozen)

    def is_thawed(self, state):
        return self.locate(state).read_text() == self._thawed


@pytest.fixture(params=[("cgroup.freeze", "1\n", "0\n"), ("freezer.state", "FROZEN\n", "THAWED\n")], ids=["v2", "v1"])
def cgroups(request, tmp_path, monkeypatch):
    cgroups = Cgroups(tmp_path, *request.param)
    monkeypatch.setattr(freezer, "_find_freezer_file", cgroups.locate)
    return cgroups


@pytest.fixture
def autojump_clock(monkeypatch):
    return clock_without_threads(monkeypatch)


@pytest.mark.parametrize("is_engine_late", [False, True])
async def test_a_starting_daemon_thaws_only_containers_frozen_by_a_daemon(cgroups, autojump_clock, is_engine_late):
    cluster, engine = LocalCluster(), FakeEngine()
    await cluster.add_node()
    async with run_agent(cluster.agent(engine)):
        await cluster.deploy(AppSpec(name="db", image="i", volumes=[VolumeMount("data", "/data")]))
        await cluster.deploy(AppSpec(name="web", image="i"))
        await trio.sleep(5)
    own, paused = sorted(engine.containers.values(), key=lambda each: not each.writes)
    writer, unrelated = container(engine_id="writer", writes=own.writes), container(engine_id="unrelated")
    engine.containers |= {each.engine_id: each for each in (replace(paused, status="paused"), writer, unrelated)}
    for each in engine.containers.values():
        cgroups.freeze(each)
    engine.down = is_engine_late
    async with run_agent(cluster.agent(engine)):
        await trio.sleep(5)
        engine.down = False
        await trio.sleep(5)
    assert list(map(cgroups.is_thawed, (own, writer, paused, unrelated))) == [True, True, False, False]


async def test_a_pause_after_the_listing_is_not_undone(cgroups):
    engine, listed = FakeEngine(), container()
    engine.containers[listed.engine_id] = replace(listed, status="paused")
    cgroups.freeze(listed)
    await freezer.thaw_abandoned(engine, [listed])
    assert not cgroups.is_thawed(listed)


async def test_a_freeze_in_progress_is_not_abandoned(cgroups):
    engine, state = FakeEngine(), container()
    engine.containers[state.engine_id] = state
    cgroups.locate(state).parent.mkdir()
    async with freezer.freeze([cgroups.locate(state)], 600):
        await freezer.thaw_abandoned(engine, [state])
        assert not cgroups.is_thawed(state)


async def test_containers_are_thawed_even_if_the_freeze_shell_is_killed(cgroups):
    switch = cgroups.locate(container())
    switch.parent.mkdir()
    before = set(psutil.Process().children())
    async with freezer.freeze([switch], 600):
        (shell,) = (each for each in set(psutil.Process().children()) - before if str(switch) in each.cmdline())
        shell.kill()
    assert cgroups.is_thawed(container())
