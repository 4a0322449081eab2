"""Tests automatic image updates when a tag changes in a registry that the simulated engines share."""

import json
import time

import pytest

from consensus.model.image import ImageFound
from hivemind.api_server.image_comparer import ImageComparer
from runtime.engine.errors import EngineError
from tests.support.leaders import leader, wait_all_voting
from tests.support.simulated.engine import SimulatedEngine
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OLD, NEW, BROKEN, MENDED = (f"sha256:{digit * 64}" for digit in "1234")
OLD_REBUILT, BROKEN_REBUILT = (f"sha256:{digit * 64}" for digit in "56")
REBUILDS = ({OLD, OLD_REBUILT}, {BROKEN, BROKEN_REBUILT})
"""The digests that differ only in the image of another architecture."""


@pytest.fixture
def registry(monkeypatch):
    digests = {"web:1": OLD, "helper:1": OLD}

    async def look_up(self, image, *, login=None):
        if isinstance(digests[image], EngineError):
            raise digests[image]
        return ImageFound(digests[image], [])

    async def compare(self, image, namespace, old, new, architectures):
        return {old, new} in REBUILDS

    monkeypatch.setattr(SimulatedEngine, "look_up", look_up)
    monkeypatch.setattr(ImageComparer, "__call__", compare)
    return digests


async def serve(process):
    return 1 if BROKEN in process.spec.image else await process.execute(["sleep", "86400"])


class Web:
    def __init__(self, cluster, number=1):
        self.cluster, self.number = cluster, number

    def ask(self, *arguments):
        done = self.cluster.cli(self.number, "-o", "json", *arguments)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def deploy(self, updates):
        self.ask("app", "deploy", "--name", "web", "--image", "web:1", "--image-updates", updates, "--", "serve")

    def show(self):
        return self.ask("app", "info", "web")

    def list_alerts(self, kind):
        return [each["message"] for each in self.ask("alert", "ls") if each["id"] == f"{kind}.web"]

    def wait_running(self, digest):
        def runs():
            images = {process.spec.image for process in self.cluster.list_running()}
            return images == {f"web:1@{digest}"} and not self.show()["deployment_id"]

        wait_until(runs, 300, f"web runs {digest}", poll_s=2)

    def count_deployments(self):
        return len(self.ask("deployment", "ls"))


def test_notify_mode_reports_a_new_digest_and_an_outage_and_changes_nothing(simulate, registry):
    web = Web(simulate(nodes=1, programs={"serve": serve}))
    web.deploy("notify@20s")
    assert wait_until(lambda: web.show().get("image_check"), 60, "the first look")["new_images"] == []
    registry["web:1"] = NEW
    [message] = wait_until(lambda: web.list_alerts("new-image"), 60, "the alert", poll_s=2)
    assert f"web:1 is now {NEW}" in message
    assert web.show()["image_digest"] == OLD

    registry["web:1"] = EngineError("too many requests")
    [problem] = wait_until(lambda: web.list_alerts("image-check-failed"), 60, "the alert", poll_s=2)
    assert ("too many requests" in problem, web.list_alerts("new-image")) == (True, [message])

    registry["web:1"] = NEW
    web.ask(*message.split("`")[1].split()[1:])
    web.wait_running(NEW)
    wait_until(lambda: not web.ask("alert", "ls"), 60, "no alert", poll_s=2)

    registry["web:1"] = MENDED
    wait_until(lambda: web.list_alerts("new-image"), 60, "the alert", poll_s=2)
    web.ask("app", "update", "web", "--image-updates", "off")
    wait_until(lambda: not web.ask("alert", "ls"), 60, "no alert", poll_s=2)
    assert "image_check" not in web.show()


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_auto_mode_tries_each_digest_once_and_respects_a_rollback(simulate, registry, nodes):
    cluster = simulate(nodes=nodes, programs={"serve": serve})
    web = Web(cluster)
    web.deploy("auto@10s")
    registry["web:1"] = NEW
    web.wait_running(NEW)

    registry["web:1"] = BROKEN
    wait_until(lambda: web.list_alerts("new-image"), 300, "the image has failed", poll_s=2)
    web.wait_running(NEW)
    if nodes > 1:
        wait_all_voting(cluster)
        (former := leader(cluster)).kill9()
        former.start()
        wait_all_voting(cluster)
    time.sleep(25)  # simulated
    assert web.count_deployments() == 2

    registry["web:1"] = MENDED
    web.wait_running(MENDED)
    web.ask("app", "rollback", "web")
    web.wait_running(NEW)
    [message] = wait_until(lambda: web.list_alerts("new-image"), 60, "the alert", poll_s=2)
    assert ("already tried or run" in message, web.show()["image_digest"]) == (True, NEW)


def test_a_rebuild_for_another_architecture_restarts_nothing_and_retries_nothing(simulate, registry):
    web = Web(simulate(nodes=1, programs={"serve": serve}))
    web.deploy("auto@20s")
    web.wait_running(OLD)

    def wait_for_looks():
        for _ in range(2):
            last = web.show().get("image_check")
            wait_until(lambda last=last: web.show().get("image_check") != last, 60, "a look", poll_s=2)

    before, registry["web:1"] = web.count_deployments(), OLD_REBUILT
    wait_for_looks()
    assert (web.count_deployments(), web.list_alerts("new-image")) == (before, [])
    registry["web:1"] = BROKEN
    wait_until(lambda: web.list_alerts("new-image"), 600, "the rollback", poll_s=2)
    registry["web:1"] = BROKEN_REBUILT
    wait_for_looks()
    assert web.count_deployments() == before + 1
