"""Tests that the files of a generated PHP site outlive its container, whatever removes it."""

from __future__ import annotations

import json
import time
from functools import partial

import pytest

from api.stacks import compose_deploy
from runtime import labels
from runtime.engine.errors import EngineError
from runtime.supervision.problems import PERSISTENT_AFTER_S
from runtime.volumes.layers import container_copy, site_archive
from tests.sim.cluster.test_data_transfers import Shop
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Site(Shop):
    """A PHP site with the file `a` in its uploads. `scan_problem` fails its scans."""

    def __init__(self, simulate, folder, patch, *, is_php=True, **more):
        self.scan_problem = ""
        patch.setattr(compose_deploy, "is_php_site", lambda _: is_php)
        patch.setattr(site_archive, "compute_digest", self._compute_digest)
        patch.setattr(site_archive, "copy_into_volume", self._copy_into_volume)
        super().__init__(simulate, folder, patch, **more)

    async def _list_changes(self, engine, engine_id):
        if self.scan_problem:
            raise EngineError(self.scan_problem)
        return await super()._list_changes(engine, engine_id)

    async def _select(self, engine, engine_id, selection):
        container = await engine.inspect(engine_id)
        assert container.status != "running"
        files = self.layers[container.name]
        return {name: data for name, data in files.items() if selection.includes(f"/app/uploads/{name}")}

    async def _compute_digest(self, engine, engine_id, selection):
        """This and the next replace functions that need threads."""
        files = await self._select(engine, engine_id, selection)
        return repr(files) if files else ""

    async def _copy_into_volume(self, engine, engine_id, selection, volume, _):
        chunks = self._list_chunks(await self._select(engine, engine_id, selection))
        await container_copy.unpack_archive_into_volume(engine, volume, chunks)

    def write(self, **files):
        """Write files in each running container, and return the names of the containers."""
        names = {each.spec.name for each in self.cluster.list_running() if each.argv[0] == "app"}
        for name in names:
            self.layers[name] |= files
        return names

    def wait_for_removal(self, names):
        def is_removed():
            return names.isdisjoint(each.name for each in self.list_containers())

        wait_until(is_removed, 600.0, lambda: self.run("stack", "info", "shop"), poll_s=2.0)

    def list_alerts(self):
        return self.run("alert", "ls", "-o", "json")


@pytest.fixture
def start(simulate, tmp_path, monkeypatch):
    return partial(Site, simulate, tmp_path, monkeypatch)


def test_every_command_that_removes_a_container_saves_its_files(start):
    site = start(nodes=2)
    commands = [
        ("restart", "web", "-n", "shop"),
        ("app", "update", "web", "-n", "shop", "-e", "A=1"),
        ("set", "web", "-n", "shop", "--memory", "64M"),
        ("stack", "rollback", "shop"),
        ("scale", "web", "0", "-n", "shop"),
        ("stack", "stop", "shop"),
        ("node", "drain"),
        ("stack", "rm", "shop", "--yes"),
    ]
    resumptions = {"scale": ("scale", "web", "1", "-n", "shop"), "stop": ("stack", "start", "shop")}
    for number, words in enumerate(commands, 1):
        names = site.write(**{f"file-{number}": b"x"})
        nodes = [each.spec.labels[labels.NODE] for each in site.cluster.list_running()] * ("drain" in words)
        site.run(*words, *nodes)
        site.wait_for_removal(names)
        assert (len(names), len(site.list_kept()), f"file-{number}" in site.read_volumes()) == (1, number, True), words
        for word in resumptions.keys() & words:
            site.run(*resumptions[word])
        if "rm" not in words:
            site.settle("running")
    assert site.list_alerts().count("hivemind cp - web:/ -n shop < web-site-files.tar.gz") == len(commands)


def test_the_files_of_a_lost_node_are_saved_when_it_returns(start):
    site = start(nodes=3)
    site.node.kill9()
    wait_until(lambda: any(each.node != site.first.node for each in site.cluster.list_running()), 900.0, poll_s=5.0)
    site.node.start()
    site.wait_for_removal({site.first.spec.name})
    assert (len(site.list_kept()), site.read_volumes()) == (1, {"a": b"one"})


def test_identical_files_are_saved_once_and_a_crash_saves_none(start):
    site = start(restart="always")
    site.cluster.loop.run(partial(site.node.engine.stop, site.list_containers()[0].engine_id, grace_s=0))
    time.sleep(60)  # simulated
    assert (site.read_files(), site.list_kept()) == ({"a": b"one"}, [])
    for data, count in ((b"one", 1), (b"one", 1), (b"two", 2)):
        names = site.write(a=data)
        site.run("restart", "web", "-n", "shop")
        site.wait_for_removal(names)
        site.settle("running")
        assert len(site.list_kept()) == count


@pytest.mark.parametrize("step", ["scan_problem", "problem"])
def test_a_container_whose_files_cannot_be_saved_stays_without_delaying_its_replacement(start, step):
    site = start(volumes=["other:/data"])
    setattr(site, step, "no space left")
    site.run("restart", "web", "-n", "shop")
    wait_until(lambda: site.cluster.list_running() not in ([], [site.first]), 60.0, poll_s=1.0)
    site.settle("running", containers=2)
    assert (site.read_files(), site.list_kept(), len(site.node.engine.volumes)) == ({}, [], 1)
    site.node.kill9()
    site.node.start()
    site.cluster.wait_ready([1])
    time.sleep(PERSISTENT_AFTER_S + 120)  # simulated
    assert "cannot save a PHP site's files" in site.list_alerts()
    setattr(site, step, "")
    site.wait_for_removal({site.first.spec.name})
    assert (len(site.list_kept()), site.read_volumes()) == (1, {"a": b"one"})


def test_nothing_is_saved_that_a_user_has_given_up_or_moved(start):
    site = start()
    site.write(b=b"two")
    site.run("set", "web", "-n", "shop", "--discard-path", "/app/uploads/b")
    assert site.cluster.list_running() == [site.first]
    site.run("restart", "web", "-n", "shop")
    site.wait_for_removal({site.first.spec.name})
    (kept,) = site.list_kept()
    assert site.read_volumes() == {"a": b"one"}
    site.run("volume", "kept", "rm", kept["id"], "-n", "shop")

    site.write(c=b"three")
    site.mount()
    site.settle("running")
    assert (site.list_kept(), site.read_volumes()) == ([], {"c": b"three"})


def test_deleting_a_stack_with_its_volumes_saves_nothing(start):
    site = start()
    site.run("stack", "rm", "shop", "--volumes", "--yes")
    site.wait_for_removal({site.first.spec.name})
    assert site.read_volumes() == {}


def test_another_stack_is_not_saved_even_with_a_label_of_its_own(start):
    label = json.dumps({"task_id": "", "namespace": "other", "ownership": "", "mounted": [], "delivered": {}})
    site = start(is_php=False, labels={labels.SITE: label})
    site.run("restart", "web", "-n", "shop")
    site.wait_for_removal({site.first.spec.name})
    assert site.read_volumes() == {}
