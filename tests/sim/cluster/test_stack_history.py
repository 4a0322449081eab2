"""Tests the history, the status and the exact rollback of a git stack, with a real repository."""

import json
import time

import pytest

from hivemind.recovery import state_backups
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.simulated.faults import Faults
from tests.support.simulated.pipelines import OPTIONS, serve_runs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Blog(Site):
    def __init__(self, cluster, folder, git):
        super().__init__(cluster, folder)
        self.git = git
        self.run("backup", "set", "--schedule", "off")

    def push(self, version, **web):
        web = {"image": "busybox:local", "pull_policy": "never", "command": ["keep"], "volumes": ["data:/data"]} | web
        web["environment"] = {"NAME": f"{version} ${{GREETING}}"}
        compose = {"services": {"web": web}, "volumes": {"data": {}}}
        return self.git.push(f"Version {version}", {"compose.yaml": json.dumps(compose)})

    def deploy_head(self, *flags):
        self.run("stack", "deploy", "blog", "--repository", self.git.url, "-d", *flags)
        return self.settle()

    def settle(self):
        # The child process works in real time, while simulated minutes pass.
        wait_until(lambda: self.stack["source"]["last_run"]["status"] not in ("pending", "running"), 3000, poll_s=5)
        return self.stack["summary"]

    def read(self, *words):
        done = self.cluster.cli(self.node.number, *words, "-o", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    @property
    def stack(self):
        with self.cluster.client(self.node.number) as client:
            return client.get("/api/stacks/blog").raise_for_status().json()["data"]

    def list_history(self):
        return [(row["number"], row["kind"], row["status"]) for row in self.read("stack", "history", "blog", "--all")]

    def list_versions(self):
        return [process.env["NAME"] for process in self.cluster.list_running() if "NAME" in process.env]


@pytest.fixture
def blog(simulate, tmp_path, monkeypatch):
    monkeypatch.setattr(state_backups, "BATCH_INTERVAL_S", 2.0)
    (tmp_path / "git").mkdir()
    with serve_runs(tmp_path / "git") as (git, _):
        yield Blog(simulate(nodes=1, options=OPTIONS), tmp_path, git)


def test_git_and_manual_deploys_share_one_history_and_roll_back_without_git(blog, tmp_path):
    first = blog.push("one")
    summary = blog.deploy_head("--variable", "GREETING=good")
    assert (summary["status"], summary["message"]) == ("running", f"deploy 1 (commit {first[:10]}) is running")
    second = blog.push("two")
    blog.deploy_head("--variable", "GREETING=bad")
    broken = blog.git.push("A typo", {"compose.yaml": "services: ["})
    summary = blog.deploy_head()
    assert (summary["status"], summary["entry"]) == ("deploy_failed", "2.1")
    assert f"(commit {second[:10]}) is running, but build 2.1 of commit {broken[:10]} failed" in summary["message"]
    assert (blog.stack["status"], blog.stack["last_deploy"]["number"]) == ("running", 2)
    steps = [line.partition(":")[0] for line in blog.run("stack", "logs", "blog", "--entry", "2").splitlines()]
    assert list(dict.fromkeys(steps)) == ["clone", "deploy", "result"]
    assert "compose.yaml" in blog.run("stack", "logs", "blog", "--entry", "2.1")
    assert "has no entry '9'" in blog.run("stack", "logs", "blog", "--entry", "9", status=ExitCode.NOT_FOUND)

    (tmp_path / "git").rename(tmp_path / "gone")
    output = blog.run("stack", "rollback", "blog", "--to", "1", "-d")
    assert "differ from deploy 1, and keep their current values: GREETING;" in output
    assert "build 2.2" in blog.settle()["message"]
    assert "--exact needs --to" in blog.run("stack", "rollback", "blog", "--exact", status=ExitCode.USAGE)
    blog.run("stack", "rollback", "blog", "--to", "1", "--exact")
    assert blog.list_versions() == ["one good"]
    assert blog.read("pipeline", "info", "blog/blog")["stack_config"]["variables"] == {"GREETING": "good"}
    source = blog.stack["source"]
    assert (source["commit_hash"], source["commit_message"], source["drifted"]) == (first, "Version one", False)
    assert blog.stack["summary"]["status"] == "rolled_back"
    assert [row["commit_hash"] for row in blog.read("stack", "history", "blog") if row["current"]] == [first]
    assert "update app web (env)" in blog.run("stack", "logs", "blog", "--entry", "3")
    assert "no service changes" in blog.run("stack", "rollback", "blog", "--to", "1", "--exact")
    assert blog.list_history() == [
        ("4", "rollback", "succeeded"),
        ("3", "rollback", "succeeded"),
        ("2.2", "build", "failed"),
        ("2.1", "build", "failed"),
        ("2", "deploy", "succeeded"),
        ("1", "deploy", "succeeded"),
    ]
    (tmp_path / "gone").rename(tmp_path / "git")


def test_a_rollback_needs_no_registry(simulate, tmp_path):
    site = Site(simulate(nodes=1, seed=1), tmp_path)
    for version in (1, 2):
        site.deploy("shop", version, image=f"shop:{version}", pull_policy="missing")
    Faults(site.cluster).block_registry()
    site.run("stack", "rollback", "shop", "--to", "1")
    assert [process.env["NAME"] for process in site.cluster.list_running()] == ["shop 1"]


@pytest.mark.soak
def test_a_restore_reports_its_commit_and_a_disaster_recovery_catches_up(blog):
    first = blog.push("one")
    blog.deploy_head("--variable", "GREETING=hello")
    blog.run("backup", "run")
    point = blog.read("backup", "ls", "blog")[0]["id"]
    second = blog.push("two")
    blog.run("pipeline", "trigger", "blog/blog")
    blog.settle()

    output = blog.run("backup", "restore", "blog", "--point", point)
    assert f"this undoes deploy 2 (commit {second[:10]})" in output
    assert (blog.stack["source"]["commit_hash"], blog.stack["source"]["drifted"]) == (first, False)
    assert "`hivemind pipeline trigger blog -n blog` deploys" in blog.stack["summary"]["message"]
    blog.run("backup", "undo", "blog")
    assert (blog.stack["source"]["commit_hash"], blog.stack["summary"]["status"]) == (second, "running")

    time.sleep(state_backups.BATCH_INTERVAL_S + 5)
    blog.lose()
    assert f"This undoes deploy 2 (commit {second[:10]})" in blog.restore()
    blog.settle()
    assert [version for version, _ in blog.starts] == ["one hello", "two hello"]
    assert (blog.stack["source"]["commit_hash"], blog.stack["summary"]["status"]) == (second, "running")
    assert blog.list_history()[:2] == [("3", "deploy", "succeeded"), ("2.1", "recovery", "succeeded")]


@pytest.mark.soak
def test_a_folder_that_is_restored_from_before_the_running_commit_is_drift(blog):
    def deploy(text):
        blog.git.push(text, {"html/index.html": text})
        assert blog.deploy_head("--variable", "GREETING=hello")["status"] == "running"

    def read_page():
        (process,) = blog.cluster.list_running()
        return (process.volumes["/html"] / "index.html").read_text()

    def restore_folder():
        blog.run("backup", "restore", "blog", "--volume", "html")
        return read_page()

    blog.push("one", command=["sleep", "99999"], volumes=["./html:/html"])
    deploy("one")
    blog.run("backup", "run", "blog")
    assert (restore_folder(), blog.stack["source"]["drifted"]) == ("one", False)
    deploy("two")
    assert restore_folder() == "one"
    assert "in sync" not in blog.run("stack", "ls")
    stack = blog.stack
    assert stack["source"]["drift"] == [{"kind": "volume", "name": "html", "change": "changed", "fields": ["files"]}]
    assert "manual" not in json.dumps([stack["summary"], stack["next_steps"]])
    assert "is from before deploy 2" in stack["next_steps"][0]["text"]
    blog.run("backup", "undo", "blog")
    assert blog.stack["source"]["drifted"] is False
    restore_folder()
    assert (blog.deploy_head()["status"], read_page(), blog.stack["source"]["drifted"]) == ("running", "two", False)
