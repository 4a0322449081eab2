"""Tests that after an interrupted adoption exactly one version serves, with every acknowledged write."""

import errno
import itertools
import os
import time

import httpx2
import pytest
import trio
from msgspec.structs import replace

from runtime.adoption import adoption_runner as adoptions
from runtime.node import disks
from runtime.volumes.copying.tree_copy import TreeCopy
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.compose_projects import ComposeProject
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NUMBERS = itertools.count()
CHANGES = ("create_volume", "set_restart_policy", "stop", "create", "start", "remove")
DOWN = (httpx2.HTTPError,)
SITES: dict[str, Site] = {}
ORIGINAL = {"db": (True, "always"), "web": (True, "on-failure:3")}
DISABLED = {"db": (False, "no"), "web": (False, "no")}


async def store(process):
    """Append to the volume five times a second. The stack's writes count from the moment that it has its port."""
    site = SITES[process.argv[1]]
    is_old = "hivemind.app" not in process.spec.labels
    while True:
        site.were_both_running |= bool(site.list_new()) and any(runs for runs, _ in site.list_old().values())
        if is_old or site.has_switched:
            site.acknowledged.append(str(next(NUMBERS)))
            with (process.volumes["/data"] / "log").open("a") as log:
                log.write(f"{site.acknowledged[-1]}\n")
        await trio.sleep(0.2)


class Site(ComposeProject):
    def __init__(self, cluster, folder, *, is_broken=False):
        number = next(NUMBERS)
        super().__init__(cluster, f"site{number}", folder / f"site{number}")
        self.acknowledged, self.were_both_running, self.has_switched = [], False, False
        SITES[self.name] = self
        self.add_service("db", ["store", self.name], ["data:/data"])
        self.add_service("web", ["serve"], restart="on-failure:3", port=28300 + len(SITES), after="db")
        if is_broken:
            self.services["web"] |= {"command": ["false"], "restart": "no"}

    def get(self):
        with self.cluster.client(1) as client:
            return client.get(f"/api/stacks/{self.name}/deploys/1").raise_for_status().json()["data"]

    def submit(self):
        done = self.run("deploy", "--adopt", "--detach")
        assert done.returncode == 0, done.stderr

    def check_outcome(self):
        """Wait for the end, assert that exactly one version serves all data, and return the deploy."""
        deploy = wait_until(lambda: (each := self.get())["is_final"] and each, 600, lambda: str(self.get()))
        if deploy["adoption"]["stage"] == "switched":
            self.has_switched = True
            wait_until(lambda: len(self.list_new()) == 2, 60, "the stack")
            assert (deploy["status"], self.list_old()) == ("succeeded", DISABLED), deploy
            log = self.locate_new("db", "/data") / "log"
        else:
            assert (deploy["status"], self.list_old(), self.list_new()) == ("rolled_back", ORIGINAL, []), deploy
            log = self.locate_old("db", "/data") / "log"
        count = len(self.acknowledged)
        wait_until(lambda: self.acknowledged[count:], 10, "a write")
        assert self.cluster.loop.call(lambda: log.read_text().split() == self.acknowledged)
        assert not self.were_both_running
        return deploy

    def remove(self):
        assert self.cluster.cli(1, "stack", "rm", self.name, "--volumes").returncode == 0
        for engine_id in self.containers.values():
            self.cluster.loop.run(lambda engine_id=engine_id: self.node.engine.stop(engine_id))
        wait_until(lambda: not self.list_new(), 60, "the end of the stack")


@pytest.fixture(scope="module")
def one_node(tmp_path_factory):
    programs = {"store": store, "serve": lambda process: process.serve()}
    with SimulatedCluster(nodes=1, programs=programs, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster
    SITES.clear()


class Steps:
    """Calls `interrupt` at step `number`. Each change of the engine is one, and so is each side of a proposal."""

    def __init__(self, patch, engine, number, interrupt):
        self.taken, self._number, self._interrupt = [], number, interrupt
        call, insist = engine._call, adoptions.retry_until_committed

        async def call_engine(method, subject):
            if method in CHANGES:
                await self._take(method)
            await call(method, subject)

        async def propose(proposer, command):
            await self._take(f"before {type(command).__name__}")
            outcome = await insist(proposer, command)
            await self._take(f"after {type(command).__name__}")
            return outcome

        patch.setattr(engine, "_call", call_engine)
        patch.setattr(adoptions, "retry_until_committed", propose)

    @property
    def has_interrupted(self):
        return len(self.taken) > self._number

    async def _take(self, step):
        self.taken.append(step)
        if len(self.taken) == self._number + 1:
            await self._interrupt()


def interrupt_each_step(cluster, folder, interrupt, recover, *, is_broken=False, first=0, stride=1):
    """Adopt a new project for each step, until one gets through. Returns the deploy by interrupted step."""
    outcomes = {}
    for number in itertools.count(first, stride):
        site = Site(cluster, folder, is_broken=is_broken)
        with pytest.MonkeyPatch.context() as patch:
            steps = Steps(patch, site.node.engine, number, interrupt)
            site.submit()
            recover(site, steps)
        print(number, steps.taken)
        outcomes[f"{number} {steps.taken[number]}" if steps.has_interrupted else "none"] = site.check_outcome()
        site.remove()
        if not steps.has_interrupted:
            return outcomes
    raise AssertionError


def wait_for_step(site, steps):
    def is_reached():
        return steps.has_interrupted or site.get()["is_final"]

    wait_until(is_reached, 600, "the step", errors=DOWN)


@pytest.mark.parametrize(
    ("reboots", "is_broken", "stride"),
    [
        pytest.param(True, False, 1, id="reboot"),
        pytest.param(False, True, 3, id="restart-in-rollback-sampled"),
        pytest.param(False, False, 1, id="restart", marks=pytest.mark.soak),
        pytest.param(False, True, 1, id="restart-in-rollback", marks=pytest.mark.soak),
        pytest.param(True, True, 1, id="reboot-in-rollback", marks=pytest.mark.soak),
    ],
)
def test_adoption_finishes_or_rolls_back_after_a_restart_or_reboot_at_any_step(
    one_node, tmp_path, reboots, is_broken, stride
):
    async def kill():
        # The client has its response by then.
        with trio.CancelScope(shield=True):
            await trio.sleep(0.1)
        one_node.node(1).begin_kill()
        await trio.lowlevel.checkpoint()

    def restart(site, steps):
        wait_for_step(site, steps)
        if steps.has_interrupted:
            site.node.wait()
            if reboots:
                site.reboot()
            time.sleep(1)
            site.node.start()
            wait_until(site.get, 60, "the daemon", errors=DOWN)

    outcomes = interrupt_each_step(
        one_node, tmp_path, kill, restart, is_broken=is_broken, first=12 * is_broken, stride=stride
    )
    print({step: deploy["status"] for step, deploy in outcomes.items()})
    assert {each["status"] for each in outcomes.values()} == {"rolled_back", *([] if is_broken else ["succeeded"])}


def test_adoption_can_be_cancelled_at_any_step(one_node, tmp_path):
    async def pause():
        await trio.sleep(1)

    def cancel(site, steps):
        wait_for_step(site, steps)
        if steps.has_interrupted:
            one_node.cli(1, "stack", "cancel", site.name)

    outcomes = interrupt_each_step(one_node, tmp_path, pause, cancel)
    assert outcomes.pop("none")["status"] == "succeeded"
    assert {each["message"] for each in outcomes.values()} == {"cancelled by admin"}


@pytest.mark.parametrize("failing_pass", [1, 2])
def test_a_full_disk_leaves_the_original_project_serving_and_its_space_is_freed(
    one_node, tmp_path, monkeypatch, failing_pass
):
    site, passes, update = Site(one_node, tmp_path), itertools.count(1), TreeCopy.run_copy_pass

    def fill(tree):
        is_exact = update(tree)
        if next(passes) == failing_pass:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return is_exact

    monkeypatch.setattr(TreeCopy, "run_copy_pass", fill)
    volumes, stops = set(site.node.engine.volumes), site.node.engine.count("stop")
    site.submit()
    assert "No space left on device" in site.check_outcome()["message"]
    assert (site.node.engine.count("stop") > stops) == (failing_pass == 2)
    assert set(site.node.engine.volumes) <= volumes
    assert one_node.cli(1, "volume", "ls", "-n", site.name, "-q").stdout.split() == ["data"]

    done = site.run("deploy", "--adopt")
    assert (done.returncode, site.list_old()) == (0, DISABLED), done.stderr
    assert (site.locate_new("db", "/data") / "log").read_text().split() == site.acknowledged
    site.remove()


def test_data_that_does_not_fit_is_not_copied(one_node, tmp_path, monkeypatch):
    site, measure = Site(one_node, tmp_path), disks.measure_disk
    (site.locate_old("db", "/data") / "large").write_bytes(b"x" * (2 << 20))

    def measure_small(path):
        return replace(measure(path), total=20 << 20, free=2 << 20) if "volumes" in path.parts else measure(path)

    monkeypatch.setattr(disks, "measure_disk", measure_small)
    monkeypatch.setattr(TreeCopy, "run_copy_pass", lambda tree: pytest.fail("it copies"))
    site.submit()
    assert "would be full: it has 2 of 20 MiB free, and the copies need 2.0" in site.check_outcome()["message"]
    site.remove()
