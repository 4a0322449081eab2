"""Tests that a stack's status reports its problems, that its suggested commands work, and that its alerts resolve."""

import json
import re
import shlex

import pytest

from consensus.model.stack_deploy import KEPT_DEPLOYS
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD, Shop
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


@pytest.mark.parametrize(
    "ports", [[], *(pytest.param(each, marks=pytest.mark.soak) for each in (["81"], ["79", "80"]))]
)
def test_a_saved_domain_without_its_service_is_reported_and_the_advice_fixes_it(site, ports):
    site.deploy(1)
    site.patch(web={"routes": [{"domain": site.domain, "allow_from": ["10.0.0.0/8"], "compress": True}]})
    site.write(2, name="app", expose=ports)
    site.run("stack", "deploy", site.name, "-f", site.file, "--prune")
    site.follow(site.check("unapplied", ("domain", site.domain), alerts=["domain-unserved"]))
    site.check("running")
    [route] = site.app("app")["routes"]
    assert (route["domain"], route["allow_from"], route["compress"]) == (site.domain, ["10.0.0.0/8"], True)

    # No service of the first deploy has had the domain.
    site.run("stack", "rollback", site.name, "--to", 1)
    site.follow(site.check("unapplied", ("domain", site.domain), alerts=["domain-unserved"]), index=1)
    site.check("running")


@pytest.mark.soak
def test_a_saved_domain_removed_by_a_manual_change_is_reported_and_the_advice_fixes_it(site, monkeypatch):
    monkeypatch.chdir(site.folder)
    site.deploy(1)
    site.save_domain()
    site.run("app", "update", "web", "-n", site.name, "--domain", f"www.{site.domain}")
    site.follow(site.check("unapplied", ("domain", site.domain), alerts=["domain-unserved"]))
    site.check("running")
    site.patch(
        other={"spec": {"name": "other", "image": BOX["image"], "pull_policy": "never", "command": ["serve", "x"]}}
    )
    site.run("app", "rm", "web", "-n", site.name)
    site.follow(site.check("unapplied", ("domain", site.domain), alerts=["domain-unserved"]))
    site.check("running")


@pytest.mark.soak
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
def test_no_deploy_is_advised_when_the_revert_of_a_rolled_back_push_leaves_the_history(site):
    site.commit(1)
    site.commit(2, env={"CRASH": "1"})
    assert site.stack["last_deploy"]["status"] == "rolled_back"
    site.commit(1)
    for number in range(KEPT_DEPLOYS):
        site.env("set", f"MODE={number}")
        assert site.stack["next_steps"] == []


def test_a_detached_deploy_of_reverted_files_ends_the_advice_to_deploy(site):
    deploy = "stack", "deploy", site.name, "-f", site.file
    site.write(1)
    site.run(*deploy)
    site.write(2, env={"CRASH": "1"})
    site.run(*deploy, fails=True)
    site.env("set", "MODE=b")
    assert "Deploy its files again" in site.stack["next_steps"][0]["text"]
    site.write(1)
    site.run(*deploy, "-d")
    site.run("stack", "wait", site.name)
    assert site.stack["next_steps"] == []


@pytest.mark.soak
def test_the_deploy_of_a_cancelled_run_resolves_the_alert_of_an_earlier_run(site):
    site.commit(1)
    site.check("deploy_failed", ("commit", site.commit(2, env={"KEY": "${KEY:?}"})), alerts=["pipeline-failed"])
    site.write(3, healthcheck={"test": ["CMD", "sleep", "100"], "timeout": "200s"})
    site.git.push("Version 3", {f"{site.name}/compose.yaml": site.file.read_text()})
    site.run("stack", "deploy", site.name, "--repository", site.git.url, "--path", site.name, "-d")
    wait_until(lambda: site.stack["last_deploy"]["number"] == 2, 3000, "the deploy", poll_s=1)
    run = site.stack["source"]["last_run"]["id"]
    assert "its deploy 2 continues" in site.run("pipeline", "cancel", site.name, run, "-n", site.name)
    assert site.stack["last_deploy"]["status"] != "succeeded"
    wait_until(lambda: site.stack["last_deploy"]["status"] == "succeeded", 900, "the end of the deploy", poll_s=1)
    site.check("running", sync="in sync")


@pytest.mark.soak
def test_a_stack_with_only_its_added_service_reports_a_failed_push(site):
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
    site.env("set", "MODE=bad")
    assert "variable MODE" in site.run("stack", "history", site.name)
    site.follow(site.run("stack", "rollback", site.name, fails=True))
    assert site.read("MODE") == ["a"]
    site.check("running", sync="in sync")


@pytest.mark.soak
def test_settings_that_repair_a_later_commit_are_not_a_rollback(site):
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
def test_the_alert_of_a_failed_push_survives_restores_and_ends_when_the_repository_is_detached(site):
    site.commit(1)
    site.env("set", "MODE=b")
    second = site.commit(2, env={"CRASH": "1"})
    site.run("stack", "rollback", site.name, "--to", 1, "--exact")
    site.check("deploy_failed", ("commit", second), sync="failed", alerts=["pipeline-failed"])
    site.run("stack", "detach", site.name)
    site.check("running")


@pytest.mark.soak
def test_the_status_reports_rotated_secrets_drift_and_reverted_variables(site):
    site.run("secret", "create", "api-key", "-", "-n", site.name, stdin="first-key")
    site.commit(1, "--secret-variable", "KEY=api-key", env={"KEY": "${KEY}"})
    site.run("secret", "update", "api-key", "-", "-n", site.name, stdin="second-key")
    site.follow(site.check("unapplied", ("variable", "KEY")))
    site.check("running")
    assert site.read("KEY") == ["second-key"]

    site.run("secret", "update", "api-key", "-", "-n", site.name, stdin="third-key")
    site.check("unapplied", ("variable", "KEY"))
    site.env("set", "--service", "web", "MORE=1")
    site.check("running", sync="in sync")
    assert site.read("KEY") == ["third-key"]

    site.env("set", "MODE=bad")
    site.check("running", sync="in sync")
    assert "variable MODE" in site.run("stack", "history", site.name)
    assert all(each["id"] for each in json.loads(site.run("stack", "history", site.name, "-o", "json")))
    site.follow(site.run("stack", "rollback", site.name, fails=True))
    assert site.read("MODE", "KEY") == ["a", "third-key"]
    site.check("running", sync="in sync")

    site.run("app", "update", "web", "-n", site.name, "--env", "DEBUG=1", "--replicas", "2")
    site.env("set", "MODE=c")
    assert site.list_drift() == {"web": ["env", "replicas"]}
    assert site.stack["manual_changes"] == [{"service": "web", "fields": ["env.DEBUG"]}]
    site.run("app", "update", "web", "-n", site.name, "--env-rm", "DEBUG", "--replicas", "1")
    site.check("running", sync="in sync")


@pytest.mark.soak
def test_a_rollback_after_a_bad_variable_suggests_its_undo(site):
    site.commit(1)
    site.commit(2)
    site.env("set", "MODE=bad")
    site.save_domain()
    output = site.run("stack", "rollback", site.name, "-d")
    site.settle()
    assert site.read("VERSION", "MODE") == ["1", "bad"]
    site.follow(output.partition("changed the settings")[2])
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


def test_viewers_see_no_variable_names(site):
    site.deploy(1)
    with site.cluster.client(1) as admin:
        user = {"username": "vera", "password": PASSWORD, "role": "viewer"}
        admin.post("/api/users", json=user).raise_for_status()
    site.admin("tenant", "add-member", "team", "vera", "--role", "viewer")
    site.run("app", "update", "web", "-n", site.name, "--env", "DEBUG=1")
    site.request(
        "PUT", f"/stacks/{site.name}-copy", {"compose": {"services": {"web": BOX | {"command": ["serve", "x"]}}}}
    )
    site.run("stack", "wait", f"{site.name}-copy")
    site.run("env", "set", "HIDDEN=1", "-n", f"{site.name}-copy")

    def read(user):
        with site.cluster.client(1) as client:
            paths = ("/api/stacks", f"/api/stacks/{site.name}", f"/api/stacks/{site.name}-copy")
            listed, own, other = (client.get(path, auth=(user, PASSWORD)).json()["data"] for path in paths)
        return json.dumps([[each["summary"] for each in listed["stacks"]], other["unapplied"]]), own["manual_changes"]

    for user, fields in (("olga", ["env.DEBUG"]), ("vera", ["env"]), ("olga", ["env.DEBUG"])):
        text, manual = read(user)
        assert (text.count("HIDDEN"), manual[0]["fields"]) == (3 if user == "olga" else 0, fields)
        assert "next deploy of the files" in text
    assert "manual changes of web" in site.run("stack", "info", site.name)
    site.admin("stack", "rm", f"{site.name}-copy")


def make_manifest(**env):
    container = {"name": "web", "image": BOX["image"], "imagePullPolicy": "Never", "command": ["serve", "web"]}
    container["env"] = [{"name": name, "value": value} for name, value in env.items()]
    pod = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}}
    spec = {"selector": {"matchLabels": {"app": "web"}}, "template": pod}
    return json.dumps({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["compose", "manifests"])
@pytest.mark.parametrize("flag", ["--secret-variable=KEY=keys", "--variables-secret=keys"])
def test_a_rotated_secret_is_reported_exactly_until_it_is_deployed(site, kind, flag):
    def store(verb, value):
        site.run("secret", verb, "keys", "-", "-n", site.name, stdin=value if "KEY" in flag else f"KEY={value}")

    def check(value):
        assert bool(site.stack["unapplied"]) == (site.read("KEY") != [value]), site.stack["summary"]

    store("create", "first-key")
    site.write(env={"KEY": "${KEY}"})
    site.push(site.git, flag, files={"web.json": make_manifest(KEY="${KEY}")} if kind == "manifests" else None)
    for value, step in (
        ("second-key", ["env", "set", "--service", "web", "OTHER=1", "-n", site.name]),
        ("third-key", ["stack", "rollback", site.name, "--to", 1, "--exact"]),
    ):
        store("update", value)
        check(value)
        site.run(*step)
        check(value)
    store("update", "fourth-key")
    site.follow(site.stack["unapplied"][0]["message"])
    assert site.read("KEY") == ["fourth-key"]
    site.check("running")
    site.run("stack", "rollback", site.name, "--to", 2, "--exact")
    check("fourth-key")


@pytest.mark.soak
def test_undeployed_settings_of_a_git_stack_are_reported(site):
    site.push(site.git, files={"web.json": make_manifest(MODE="${MODE}")})
    site.env("set", "MODE=b")
    site.follow(site.check("unapplied", ("variable", "MODE")))
    assert site.read("MODE") == ["b"]
    site.check("running")

    broken = site.git.push("A typo", {f"{site.name}/web.json": "{"})
    site.run("stack", "deploy", site.name, "--variable", "MODE=c", "-d")
    site.settle()
    site.check("deploy_failed", ("commit", broken), ("setting", ""), alerts=["pipeline-failed"])
    assert "a saved setting is not deployed" in site.run("stack", "info", site.name)


def test_a_failed_update_is_reported_until_it_is_deployed(site):
    site.write(env={"CRASH": "${A-1}${B-1}"})
    site.run("stack", "deploy", site.name, "-f", site.file, fails=True)
    output = site.env("set", "A=", fails=True)
    assert "nothing was rolled back" not in output
    assert [(each["kind"], each["service"]) for each in site.stack["unapplied"]] == [("update", "web")], output
    site.env("set", "B=")
    site.check("running")


@pytest.mark.soak
def test_a_restore_keeps_an_unserved_domain_but_a_clone_does_not(site):
    site.deploy(1)
    site.save_domain()
    site.write(2, name="app")
    site.run("stack", "deploy", site.name, "-f", site.file, "--prune")
    (site.folder / "passphrase").write_text(PASSWORD)
    (site.folder / "target").mkdir()
    site.admin("backup", "init", site.folder / "target", "--passphrase-file", site.folder / "passphrase")
    site.admin("backup", "run", site.name)
    site.save_domain(service="app")
    site.check("running")
    site.admin("backup", "restore", site.name, "--yes")
    site.check("unapplied", ("domain", site.domain), alerts=["domain-unserved"])
    site.admin("stack", "clone", site.name, f"{site.name}-copy")
    assert site.request("GET", f"/stacks/{site.name}-copy")["unapplied"] == []
    site.admin("stack", "rm", f"{site.name}-copy")
