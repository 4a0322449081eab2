"""Tests an app with a replicated volume, whose image only the writer's engine has."""

import re

import pytest
import yaml

from consensus.model.cluster_image import ImageVersion
from consensus.store.state import State
from hivemind.node.components import images as image_parts
from runtime.engine.errors import ImageNotFound, ImagePullFailed, RegistryRefused
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.simulated.engine import SimulatedEngine
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
PUSH = "`hivemind image push mine:1 -n shop`"


class Site(Owner):
    """Node 2 has the image `mine:1`, and writes the volume. Pulls of that name end in `failure`."""

    def __init__(self, simulate, home, patch, policy, failure=None):
        self.stored, present, ensure_image = {}, set(), SimulatedEngine.ensure_image

        async def ensure(engine, image, *, policy="missing", **options):
            if "mine:1" in image and (engine, image) not in present:
                if policy == "never":
                    raise ImageNotFound(f"image {image} is not on this node, and its pull_policy is never")
                if image == "mine:1":
                    raise failure
                present.add((engine, image))
            return await ensure_image(engine, image, policy=policy, **options)

        patch.setattr(SimulatedEngine, "ensure_image", ensure)
        patch.setattr(State, "find_registry_image", lambda _, *key: self.stored.get(key))
        patch.setattr(image_parts, "_explain_registry_pull_blocker", lambda _: "")
        super().__init__(simulate(nodes=3, seed=1), home)
        self.writer = self.cluster.node(2)
        present.add((self.writer.engine, "mine:1"))
        self.run("volume", "create", "data", "--node", self.writer.name, "--copies", "2", "-n", "shop")
        web = {"image": "mine:1", "pull_policy": policy, "command": ["sleep", "99999"], "volumes": ["data:/data"]}
        project = {"services": {"web": web}, "volumes": {"data": {"external": True}}}
        (file := home / "compose.yaml").write_text(yaml.safe_dump(project))
        self.run("stack", "deploy", "-f", file, "shop")
        wait_until(self._is_replicated, 60, "the replicas", poll_s=2)

    def _is_replicated(self):
        replication = self.read("volume", "info", "data", "-n", "shop")["replication"]
        return replication["auto_failover"] and replication["ready"] == 2

    def push(self):
        version = ImageVersion(digest=f"sha256:{'1' * 64}", size_bytes=1, blobs=[], holders=[])
        self.stored["mine:1", "shop"] = version

    def runs_elsewhere(self):
        rows = self.read("ps", "-n", "shop")
        return any(each["status"] == "running" and each["node_id"] != self.writer.name for each in rows)

    def find_alert(self):
        alerts = self.read("alert", "ls")
        return next((each["message"] for each in alerts if "image-not-pulled-ahead" in each["id"]), None)


def test_the_advised_push_starts_the_app_after_a_failover(simulate, tmp_path, monkeypatch):
    site = Site(simulate, tmp_path, monkeypatch, "never")
    Faults(site.cluster).power_off(2)
    wait_until(lambda: "pull_policy" in str(site.read("ps", "-n", "shop")), 120, "the failure", poll_s=5)
    shown = re.sub(r"\s+", " ", site.run("app", "info", "web", "-n", "shop"))
    assert PUSH in shown
    assert "registry login" not in shown
    site.push()
    wait_until(site.runs_elsewhere, 90, "the start", poll_s=5)


@pytest.mark.parametrize(
    ("policy", "failure"), [("never", None), ("missing", ImagePullFailed("cannot pull mine:1: no route to host"))]
)
def test_the_advised_push_ends_a_blocked_drain(simulate, tmp_path, monkeypatch, policy, failure):
    site = Site(simulate, tmp_path, monkeypatch, policy, failure)
    site.run("node", "drain", site.writer.name)
    wait_until(lambda: PUSH in str(site.read("node", "info", site.writer.name)["drain"]), 240, "the advice", poll_s=5)
    site.push()
    wait_until(site.runs_elsewhere, 180, "the move", poll_s=5)


@pytest.mark.parametrize("remedy", ["push", "remove"])
def test_the_alert_advises_a_push_and_ends_promptly(simulate, tmp_path, monkeypatch, remedy):
    site = Site(simulate, tmp_path, monkeypatch, "missing", RegistryRefused("pull access denied for mine"))
    assert PUSH in wait_until(site.find_alert, 420, "the alert", poll_s=20)
    if remedy == "push":
        site.push()
    else:
        site.run("stack", "rm", "shop")
    wait_until(lambda: not site.find_alert(), 60, "the end of the alert", poll_s=5)
