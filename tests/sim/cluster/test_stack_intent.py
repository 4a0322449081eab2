"""A stack's status names what it lacks, each command in it works as printed, and alerts end with their cause."""

from __future__ import annotations

import json
import re
import shlex

import pytest

from tests.sim.cluster.test_stack_settings import BOX, Shop
from tests.sim.cluster.test_stack_settings import cluster as cluster
from tests.sim.cluster.test_stack_settings import git as git
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Site(Shop):
    def __init__(self, cluster, folder, git):
        super().__init__(cluster, folder)
        self.git = git

    @property
    def stack(self):
        return self.request("GET", f"/stacks/{self.name}")

    def write(self, version=1, name="web", env=None, **web):
        environment = {"VERSION": str(version), "MODE": "${MODE:-a}"} | (env or {})
        server = BOX | {"command": ["serve", name], "expose": ["80"], "environment": environment}
        self.file.write_text(json.dumps({"services": {name: server | web}}))

    def commit(self, version, *flags, **options):
        """Push a commit, and return its hash when its run has ended."""
        self.write(version, **options)
        commit = self.git.push(f"Version {version}", {f"{self.name}/compose.yaml": self.file.read_text()})
        self.run("stack", "deploy", self.name, "--repository", self.git.url, "--path", self.name, "-d", *flags)
        self.settle()
        return commit

    def settle(self):
        def is_settled():
            return self.stack["source"]["last_run"]["status"] not in ("pending", "running")

        # The child process works in real time, while simulated minutes pass.
        wait_until(is_settled, 3000, "the end of the run", poll_s=5)

    def follow(self, message, index=0):
        self.run(*shlex.split(re.findall(r"`hivemind ([^`]*)`", message)[index]))
        if "`hivemind pipeline trigger" in message:
            self.settle()

    def check(self, status, *lacking, sync=None, alerts=()):
        """Compare the detail, the list and the alerts. Return the message of the first thing that is lacking."""
        stack = self.stack
        summary, found = stack["summary"], stack["unapplied"]
        assert [(each["kind"], each["name"]) for each in found] == list(lacking), summary
        assert (summary["status"], summary["tone"] == "good") == (status, status == "running"), summary
        row = next(line for line in self.run("stack", "ls", "--no-trunc").splitlines() if line.split()[0] == self.name)
        assert status in row
        if sync is not None:
            assert re.search(rf"(?mi)^sync:? +{sync} *$", self.run("stack", "info", self.name))
        kinds = {each["kind"] for each in self.list_alerts()} & {"domain-unserved", "pipeline-failed"}
        assert kinds == set(alerts)
        if found and status != "rolled_back":
            assert found[0]["message"] in summary["message"]
        return found[0]["message"] if found else summary["message"]

    def list_alerts(self):
        rows = json.loads(self.run("alert", "ls", "-o", "json"))
        return [each for each in rows if each["namespace"] == self.name and each["status"] != "resolved"]

    def list_drift(self):
        return {each["name"]: each["fields"] for each in self.stack["source"]["drift"]}


@pytest.fixture
def site(cluster, tmp_path, git):
    made = Site(cluster, tmp_path, git)
    yield made
    cluster.cli(1, "stack", "rm", made.name)
    assert not made.list_alerts()


def test_a_settings_change_does_not_hide_a_failed_push(site):
    first = site.commit(1)
    second = site.commit(2, env={"KEY": "${KEY:?}"})
    failing = {"sync": "failed", "alerts": ["pipeline-failed"]}
    site.check("deploy_failed", ("commit", second), **failing)
    site.env("set", "KEY=k", "MODE=b")
    assert site.stack["source"]["commit_hash"] == first
    site.follow(site.check("deploy_failed", ("commit", second), **failing))
    site.check("running", sync="in sync")
    assert site.read("VERSION", "KEY") == ["2", "k"]


@pytest.mark.soak
def test_a_stack_that_has_only_its_added_service(site):
    commit = site.commit(1, env={"KEY": "${KEY:?}"})
    site.patch(
        cache={"spec": {"name": "cache", "image": BOX["image"], "pull_policy": "never", "command": ["serve", "x"]}}
    )
    site.env("set", "KEY=k")
    message = site.check("deploy_failed", ("commit", commit), sync="failed", alerts=["pipeline-failed"])
    assert "no service from the repository" in site.stack["summary"]["message"]
    site.follow(message)
    site.check("running", sync="in sync")


def test_settings_that_repair_a_first_deploy_end_its_alert(site):
    first = site.commit(1, env={"CRASH": "${CRASH-1}"})
    assert site.stack["unapplied"][0]["name"] == first
    site.env("set", "CRASH=")
    site.check("running", sync="in sync")
    site.commit(2)
    site.run("stack", "rollback", site.name, "-d")
    site.settle()
    assert (site.read("VERSION"), site.stack["source"]["commit_hash"]) == (["1"], first)


@pytest.mark.soak
def test_settings_that_repair_a_later_commit_are_no_rollback(site):
    site.commit(1)
    web = json.loads(site.file.read_text())["services"]["web"]
    new = BOX | {"command": ["serve", "new"], "environment": {"CRASH": "${CRASH-1}"}}
    second = site.git.push("More", {f"{site.name}/compose.yaml": json.dumps({"services": {"web": web, "new": new}})})
    site.run("pipeline", "trigger", site.name, "-n", site.name)
    site.settle()
    site.env("set", "CRASH=")
    if site.stack["source"]["commit_hash"] != second:
        site.follow(site.check("deploy_failed", ("commit", second), alerts=["pipeline-failed"]))
    site.check("running", sync="in sync")


@pytest.mark.soak
def test_the_alert_of_a_failed_push_outlasts_restores_and_ends_with_the_repository(site):
    site.commit(1)
    site.env("set", "MODE=b")
    second = site.commit(2, env={"CRASH": "1"})
    site.run("stack", "rollback", site.name, "--to", 1, "--exact")
    site.check("unapplied", ("commit", second), sync="failed", alerts=["pipeline-failed"])
    site.run("stack", "detach", site.name)
    site.check("running")


@pytest.mark.soak
def test_a_rollback_after_a_bad_variable_names_its_undo(site):
    site.commit(1)
    site.commit(2)
    site.env("set", "MODE=bad")
    site.save_domain()
    output = site.run("stack", "rollback", site.name, "-d")
    site.settle()
    assert site.read("VERSION", "MODE") == ["1", "bad"]
    site.follow(output)
    assert site.read("VERSION", "MODE") == ["2", "a"]
    site.check("running", sync="in sync")


def test_an_operator_may_deploy_a_second_project_into_a_stack(site):
    site.deploy(1)
    assert "may be another project's" in site.deploy(2, name="app")


def test_a_misspelt_stack_is_listed_and_deleted(site):
    site.env("set", "MODE=b")
    site.follow(site.check("empty"))
    site.request("GET", f"/stacks/{site.name}/settings", status=404)

    site.env("set", "MODE=c")
    site.deploy(1)
    site.run("stack", "rm", site.name)
    assert site.name not in site.run("stack", "ls").split()
    site.deploy(2)
    assert site.read("VERSION", "MODE") == ["2", "c"]
