"""Tests an app with a replicated volume, whose image only the writer's engine has."""

import re
from functools import wraps

import pytest
import yaml

from consensus.model.cluster_image import ImageVersion
from consensus.store.state import State
from hivemind.node.components import images as image_parts
from runtime.agent import Agent
from runtime.engine.errors import ImageNotFound, ImagePullFailed, RegistryRefused
from runtime.registry.listener import RegistryListener
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.simulated.engine import SimulatedEngine
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
PUSH = "`hivemind image push mine:1 -n shop`"


class Site(Owner):
    """Node 2 has the image `mine:1`, and writes the volume. Pulls of that name end in `failure`."""

    def __init__(self, simulate, home, patch, policy, failure=None, **more):
        self.stored, self.present, ensure_image = {}, set(), SimulatedEngine.ensure_image
        present = self.present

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
        project = {"services": {"web": web, **more}, "volumes": {"data": {"external": True}}}
        self.project = project
        self.output = self.redeploy()
        wait_until(self._is_replicated, 60, "the replicas", poll_s=2)

    def redeploy(self, *flags, fails=False, **changes):
        self.project["services"]["web"] |= changes
        (file := self.home / "compose.yaml").write_text(yaml.safe_dump(self.project))
        return self.run("stack", "deploy", "-f", file, "shop", *flags, fails=fails)

    def read_replication(self):
        return self.read("volume", "info", "data", "-n", "shop")["replication"]

    def _is_replicated(self):
        replication = self.read_replication()
        return replication["fenced"] and replication["ready"] == 2

    def wait_for_report(self):
        wait_until(lambda: PUSH in self.read_replication()["manual_because"], 30, "the mirror's report", poll_s=2)

    def lose_writer(self):
        """Power the writer off, and wait for the alert about the failover that waits for the image."""

        def is_reported():
            return any(
                each["kind"] == "failover-waits" and PUSH in each["message"] for each in self.read("alert", "ls")
            )

        self.wait_for_report()
        outage = Faults(self.cluster).power_off(2)
        wait_until(is_reported, 120, "the alert", poll_s=5)
        return outage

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
    site.lose_writer()
    site.run("volume", "promote", "data", "-n", "shop", "--yes")
    wait_until(lambda: "pull_policy" in str(site.read("ps", "-n", "shop")), 120, "the failure", poll_s=5)
    shown = re.sub(r"\s+", " ", site.run("app", "info", "web", "-n", "shop"))
    assert PUSH in shown
    assert "registry login" not in shown
    site.push()
    wait_until(site.runs_elsewhere, 90, "the start", poll_s=5)


FAILURES = [("never", None), ("missing", ImagePullFailed("cannot pull mine:1: no route to host"))]


@pytest.mark.parametrize(("policy", "failure"), FAILURES)
def test_a_deploy_and_the_volume_advise_a_push_until_it_is_done(simulate, tmp_path, monkeypatch, policy, failure):
    site = Site(simulate, tmp_path, monkeypatch, policy, failure)
    assert PUSH in site.output
    assert PUSH in site.redeploy(environment={"A": "1"})
    site.wait_for_report()
    site.push()
    assert site.read_replication()["auto_failover"]
    assert PUSH not in site.redeploy()


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("remedy", ["push", "load", "return"])
def test_a_failover_waits_while_it_would_start_nothing(simulate, tmp_path, monkeypatch, remedy):
    site = Site(simulate, tmp_path, monkeypatch, "never")
    outage = site.lose_writer()
    assert site.read_replication()["writer"] == site.writer.name
    if remedy == "return":
        outage.heal()
        site.present.add((site.writer.engine, "mine:1"))
        wait_until(lambda: not site.read_replication()["pending_failover"], 60, "the writer", poll_s=2)
        wait_until(lambda: "running" in site.run("ps", "-n", "shop"), 120, "the start", poll_s=5)
        assert (site.read_replication()["writer"], site.read_replication()["last_failover"]) == (site.writer.name, None)
        return
    if remedy == "push":
        site.push()
    else:
        site.present.update((site.cluster.node(number).engine, "mine:1") for number in (1, 3))
    wait_until(site.runs_elsewhere, 40, "the failover", poll_s=2)


def test_a_missing_image_does_not_delay_the_failover_of_another_app(simulate, tmp_path, monkeypatch):
    other = {"image": "public:1", "command": ["sleep", "88888"], "volumes": ["data:/data"]}
    site = Site(simulate, tmp_path, monkeypatch, "never", other=other)
    site.wait_for_report()
    Faults(site.cluster).power_off(2)
    wait_until(site.runs_elsewhere, 120, "the failover", poll_s=5)


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("remedy", ["push", "activate"])
@pytest.mark.parametrize("order", ["stop-first", None])
def test_a_deploy_explains_its_wait_for_a_blocked_drain(simulate, tmp_path, monkeypatch, order, remedy):
    site = Site(simulate, tmp_path, monkeypatch, "never")
    site.run("node", "drain", site.writer.name)
    changes = {"environment": {"A": "1"}, "deploy": {"update_config": {"order": order}} if order else {}}
    output = site.redeploy("--timeout", "150s", fails=True, **changes)
    waits = "".join(line for line in output.splitlines() if "which is drained" in line)
    assert PUSH in waits
    assert f"`hivemind node activate {site.writer.name}`" in waits
    assert "volume move" not in output
    if remedy == "push":
        site.push()
    else:
        site.run("node", "activate", site.writer.name)
    assert "succeeded" in site.run("stack", "wait", "shop")


@pytest.mark.soak_after(1)
@pytest.mark.parametrize(("policy", "failure"), FAILURES)
def test_the_advised_push_ends_a_blocked_drain(simulate, tmp_path, monkeypatch, policy, failure):
    site = Site(simulate, tmp_path, monkeypatch, policy, failure)
    site.run("node", "drain", site.writer.name)
    wait_until(lambda: PUSH in str(site.read("node", "info", site.writer.name)["drain"]), 240, "the advice", poll_s=5)
    site.push()
    wait_until(site.runs_elsewhere, 180, "the move", poll_s=5)


@pytest.mark.parametrize("remedy", ["push", "remove"])
def test_the_alert_advises_a_push_and_ends_promptly(simulate, tmp_path, monkeypatch, remedy):
    site = Site(simulate, tmp_path, monkeypatch, "missing", RegistryRefused("pull access denied for mine"))
    assert PUSH in wait_until(site.find_alert, 40, "the alert", poll_s=5)
    if remedy == "push":
        site.push()
    else:
        site.run("stack", "rm", "shop")
    wait_until(lambda: not site.find_alert(), 60, "the end of the alert", poll_s=5)


def test_no_task_starts_before_the_registry_has_tried_to_listen(simulate, monkeypatch):
    registries, problems, create, run = [], [], RegistryListener.__init__, Agent.run

    def remember(registry, *arguments, **options):
        registries.append(registry)
        create(registry, *arguments, **options)

    @wraps(run)
    async def run_agent(*arguments, **options):
        problems.append(registries[0].problem)
        await run(*arguments, **options)

    monkeypatch.setattr(RegistryListener, "__init__", remember)
    monkeypatch.setattr(Agent, "run", run_agent)
    simulate(nodes=1)
    assert problems == [""]
