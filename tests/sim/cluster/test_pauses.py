"""Tests that a paused service stays paused through every automatic change of its stack.

Runs deploy real files, but build no image.
"""

import io
import itertools
import json
import re
import shlex
import time
from contextlib import contextmanager, redirect_stderr, redirect_stdout

import pytest

from consensus.log import feature_levels
from tests.sim.cluster.test_build_method import Stack, start_git_site, write_files
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
YEARLY = "0 0 1 1 *"
PAUSES = {
    "sized": ("scale", "sized=0"),
    "unsized": ("app", "stop", "unsized"),
    "updated": ("app", "update", "updated", "--replicas", "0"),
    "everywhere": ("app", "stop", "everywhere"),
    "worker": ("scale", "worker=0"),
    "tick": ("job", "suspend", "tick"),
    "cron": ("job", "suspend", "cron"),
}
"""Each kind of service, with a command that pauses it."""
_numbers = itertools.count()


class Site(Stack):
    def __init__(self, cluster, repository):
        super().__init__(cluster, repository)
        self.name, self.version = f"shop{next(_numbers)}", 0

    def command(self, *words, **options):
        return self.run(*words, "-n", self.name, **options)

    def write(self, *, only=None, **changes):
        self.version += 1
        environment = {"VERSION": str(self.version), "MODE": "${MODE:-a}", "CRASH": "${CRASH:-}"}
        own = {
            "web": {},
            "sized": {"deploy": {"replicas": 2}},
            "unsized": {},
            "updated": {"deploy": {"replicas": 1}},
            "everywhere": {"deploy": {"mode": "global"}},
            "tick": {"restart": "no", "x-hivemind": {"schedule": YEARLY}},
        }
        services = {
            name: BOX | {"command": ["serve", name], "environment": environment} | own[name] | changes.get(name, {})
            for name in only or own
        }
        return {"compose.yaml": json.dumps({"services": services})}

    def create(self):
        self.deploy(self.write(), "--poll-interval", "1m")
        self.command("set", "worker", "--extends", "web")
        self.command("set", "cron", "--extends", "web", "--schedule", YEARLY)

    def pause(self, names=PAUSES):
        for name in names:
            self.command(*PAUSES[name])

    def enable_backups(self, folder):
        (folder / "passphrase").write_text(PASSWORD)
        (folder / "target").mkdir()
        self.run("backup", "init", folder / "target", "--passphrase-file", folder / "passphrase")

    def poll(self, files, status="success"):
        """Push without a trigger, and return the log of the run that the next poll starts."""
        commit = self.repository.push(files)

        def find_run():
            run = self.get()["source"]["last_run"]
            return run["commit_hash"] == commit and run["status"] not in ("pending", "running") and run

        # The simulated run prints to this process's streams.
        with redirect_stdout(log := io.StringIO()), redirect_stderr(log):
            run = wait_until(find_run, 900, "the end of the run", poll_s=5)
        assert run["status"] == status, log.getvalue()
        return log.getvalue()

    def list_stopped(self):
        time.sleep(5)  # simulated
        stack = self.get()
        apps = (each["name"] for each in stack["services"] if not each["running_replicas"])
        return sorted([*apps, *(each["name"] for each in stack["jobs"] if each["suspended"])])

    def check(self, paused=PAUSES, status="partly_stopped"):
        assert self.list_stopped() == sorted(paused)
        stack = self.get()
        assert (stack["paused"], stack["summary"]["status"]) == (sorted(paused), status), stack["summary"]
        assert "stack start" not in json.dumps([stack["summary"], stack.get("next_steps")])
        assert (stack["manual_changes"], (stack["source"] or {}).get("drift", [])) == ([], [])

    def resume_as_advised(self):
        while commands := re.findall(r"`hivemind ([^`]*)`", self.get()["summary"]["message"]):
            self.run(*shlex.split(commands[0]))
            time.sleep(5)  # simulated


@contextmanager
def start_polling(folder):
    with pytest.MonkeyPatch.context() as patch:
        # Only nodes with Docker poll.
        patch.setattr("runtime.pipelines.poller._list_nodes_able_to_poll", lambda state: sorted(state.nodes))
        with start_git_site(folder) as started:
            yield started


@pytest.fixture
def site(tmp_path):
    with start_polling(tmp_path / "cluster") as daemons:
        yield Site(*daemons)


def test_pauses_survive_automatic_changes_and_end_as_advised(site):
    site.create()
    site.pause()
    site.check()
    log = site.poll(site.write())
    assert f"tick stays paused; `hivemind job resume tick -n {site.name}` resumes it" in log
    site.check()
    site.command("env", "set", "MODE=b")
    site.command("set", "sized", "--memory-limit", "64M")
    site.command("set", "cron", "--schedule", "0 0 2 1 *")
    site.check()
    site.command("env", "set", "CRASH=1", fails=True)
    site.check(status="deploy_failed")
    site.poll(site.write(web={"command": ["missing"]}), "failed")
    site.check(status="deploy_failed")
    site.poll(site.write())
    site.resume_as_advised()
    site.check((), "running")
    sized = json.loads(site.command("app", "info", "sized", "-o", "json"))
    assert (sized["replicas"], sized["env"]["VERSION"], sized["env"]["MODE"]) == (2, str(site.version), "b")
    site.poll(site.write())
    site.check((), "running")


def test_rollbacks_keep_a_pause_that_is_newer_than_their_target(site):
    site.create()
    site.command("env", "set", "MODE=b")
    site.pause()
    for words in (("rollback", site.name, "--stack"), ("rollback", site.name, "--stack", "--to", 4)):
        assert "sized stays paused" in site.run(*words)
        assert site.list_stopped() == site.get()["paused"] == sorted(PAUSES)


def test_a_manual_deploy_lists_resumed_services_and_its_rollback_pauses_them_again(site):
    site.create()
    site.pause()
    site.push(site.write(web={"command": ["missing"]}), fails=True)
    site.check(status="deploy_failed")
    assert f"this deploy resumes {', '.join(sorted(PAUSES))}, which were stopped" in site.push(site.write())
    site.check((), "running")
    site.push(site.write(web={"command": ["missing"]}), fails=True)
    site.check((), "deploy_failed")


def test_a_changed_replica_count_resumes_only_its_service(site):
    site.create()
    site.pause(["sized", "unsized", "tick"])
    assert "this deploy resumes sized, which" in site.poll(site.write(sized={"deploy": {"replicas": 3}}))
    site.check(["unsized", "tick"])
    assert "this deploy resumes unsized, which" in site.command("set", "unsized", "--replicas", 1)
    site.check(["tick"])
    site.poll(site.write(sized={"deploy": {"replicas": 0}}))
    assert site.get()["paused"] == ["tick"]
    site.poll(site.write())
    site.check(["tick"])
    site.pause(["worker"])
    site.command("scale", "web=0")
    site.poll(site.write(web={"scale": 1}))
    site.check(["tick", "worker"])


def test_a_push_starts_a_stopped_stack_except_for_its_pauses(site):
    site.create()
    site.pause(["sized", "unsized", "tick"])
    site.command("app", "start", "unsized")
    site.run("stack", "stop", site.name)
    assert "stack start" in site.get()["summary"]["message"]
    site.poll(site.write(web={"command": ["missing"]}), "failed")
    assert site.get()["paused"] == ["sized", "tick"]
    assert "this deploy resumes" in site.poll(site.write())
    site.check(["sized", "tick"])
    site.run("stack", "start", site.name)
    site.check((), "running")


@pytest.mark.parametrize("method", ["dockerfile", "kubernetes", pytest.param("helm", marks=pytest.mark.soak)])
def test_the_only_service_can_be_paused(site, method):
    name, files = "web" if method == "dockerfile" else method, write_files(method)
    site.deploy(files, "--poll-interval", "1m")
    site.command("scale", f"{name}=0")
    site.poll(files | {"README": "2"})
    site.check([name], "scaled_down")
    site.resume_as_advised()
    site.check((), "running")


def test_a_push_succeeds_with_a_paused_dependency(site):
    def write():
        return site.write(only=["web", "sized"], web={"depends_on": ["sized"]})

    site.deploy(write(), "--poll-interval", "1m")
    site.pause(["sized"])
    site.poll(write())
    site.check(["sized"])


def test_a_restore_and_a_clone_have_the_pauses_of_their_backup(site, tmp_path):
    site.create()
    site.pause()
    site.enable_backups(tmp_path)
    site.run("backup", "run", site.name)
    site.run("stack", "start", site.name)
    site.run("stack", "stop", site.name)
    site.run("backup", "restore", site.name, "--yes")
    site.poll(site.write())
    site.check()
    site.run("node", "label", site.cluster.node(1).name, "hivemind.unguarded=*")
    site.run("stack", "clone", site.name, "copy")
    clone = json.loads(site.run("stack", "info", "copy", "-o", "json"))
    assert clone["paused"] == sorted(PAUSES.keys() - {"tick", "cron"})


def test_a_restore_pauses_nothing_that_was_only_stopped_with_its_stack(site, tmp_path):
    site.deploy(site.write(only=["web", "sized"]), "--poll-interval", "1m")
    site.run("stack", "stop", site.name)
    site.command("app", "start", "web")
    site.enable_backups(tmp_path)
    site.run("backup", "run", site.name)
    site.run("backup", "restore", site.name, "--yes")
    assert (site.list_stopped(), site.get()["paused"]) == (["sized"], [])


def test_a_queued_push_keeps_a_pause_but_runs_a_stopped_migration(site):
    def write(seconds):
        migration = {"restart": "no", "command": ["sleep", str(seconds)]}
        after = {"depends_on": {"unsized": {"condition": "service_completed_successfully"}}}
        return site.write(only=["web", "sized", "unsized", "tick"], web=after, unsized=migration)

    site.deploy(write(1), "--poll-interval", "1m")
    site.pause(["unsized"])
    assert "this deploy resumes unsized" in site.poll(write(2))
    site.pause(["sized"])
    site.repository.push(write(200))
    wait_until(lambda: site.get()["last_deploy"]["status"] == "applying", 90, "the slow deploy")
    site.pause(["tick"])
    # This ends the run, but not its deploy, for whose migration the next push waits.
    site.command("pipeline", "cancel", site.name)
    assert "queued" in site.poll(write(3))
    assert site.get()["paused"] == ["sized", "tick"]


def test_a_new_spec_of_an_added_service_keeps_its_pause(site):
    def save(mode):
        spec = {"name": "cache", "image": BOX["image"], "pull_policy": "never", "command": ["serve", mode]}
        with site.cluster.client(1) as client:
            body = {"services": {"cache": {"spec": spec}}}
            client.patch(f"/api/stacks/{site.name}/settings", json=body).raise_for_status()
        site.run("stack", "wait", site.name)

    site.deploy(site.write(only=["web"]))
    save("a")
    site.command("app", "stop", "cache")
    save("b")
    site.check(["cache"])


@pytest.mark.parametrize("restores", [False, True], ids=["upgrade", "older backup"])
def test_the_upgrade_distinguishes_paused_services_from_stopped_stacks(tmp_path, monkeypatch, restores):
    level = feature_levels.LEVEL
    monkeypatch.setattr(feature_levels, "LEVEL", feature_levels.PAUSES - 1)
    with start_polling(tmp_path) as daemons:
        paused, stopped = Site(*daemons), Site(*daemons)
        files = paused.write()
        for site in paused, stopped:
            site.deploy(files, "--poll-interval", "1m")
        paused.pause(["sized", "tick"])
        stopped.run("stack", "stop", stopped.name)
        assert paused.get()["paused"] == []
        if restores:
            paused.enable_backups(tmp_path)
            for site in paused, stopped:
                site.run("backup", "run", site.name)

        monkeypatch.setattr(feature_levels, "LEVEL", level)
        paused.cluster.node(1).stop()
        paused.cluster.node(1).start()
        paused.cluster.wait_ready([1])
        wait_until(lambda: paused.get()["paused"], 120, "the new feature level")
        for site in (paused, stopped) if restores else ():
            site.run("stack", "start", site.name)
            site.run("backup", "restore", site.name, "--yes")
        paused.poll(files := paused.write())
        stopped.poll(files)
        paused.check(["sized", "tick"])
        stopped.check((), "running")
