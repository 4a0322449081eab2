"""Tests that a stack stays operable after a rollback across an Alembic migration, which refuses a newer schema."""

from contextlib import ExitStack
from pathlib import Path

import httpx2
import pytest

from tests.applications.test_disaster_recovery import open_directory, start_backups
from tests.applications.test_settings import make_visitor, open_tenant, run_as_operator
from tests.applications.visitor import WAIT_S
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy]

PROJECT = Path(__file__).with_name("projects") / "ledger"
STACK, DOMAIN = "ledger", "ledger.example.com"
REVISION = """from alembic import op
revision, down_revision = {revision!r}, {previous!r}
def upgrade():
    op.execute({statement!r})
"""
STATEMENTS = {
    1: "create table entries (id serial primary key, body text)",
    2: "alter table entries add column author text",
    3: "alter table entries add column amount integer",
}


class Ledger:
    """A tenant's operator with the project `ledger` in git. `expected` is what the site must report."""

    def __init__(self, platform, git):
        self.platform, self.git = platform, git
        self.expected = {"release": 1, "schema": 1, "variables": {}, "rows": [], "outdated_migrations": []}
        files = (file for file in PROJECT.rglob("*") if file.is_file() and file.suffix != ".pyc")
        git.push("Add the site", {str(file.relative_to(PROJECT)): file.read_text() for file in files})
        self.commit(1)
        self.run("database", "add", "postgres", "-n", STACK)
        self.run("stack", "deploy", STACK, "--repository", git.url, "--poll-interval", "10s")
        self.run("domain", "add", DOMAIN, "web", "--save", "-n", STACK)
        self.check("the first deploy")

    def run(self, *arguments):
        return run_as_operator(self.platform, *arguments)

    def commit(self, revision, required=""):
        """Push a new Alembic revision. From then on, `web` crashes without the variable `required`."""
        previous = str(revision - 1) if revision > 1 else None
        script = REVISION.format(revision=str(revision), previous=previous, statement=STATEMENTS[revision])
        files = {f"migrations/versions/{revision}.py": script, "required-variables.txt": required}
        return self.git.push(f"Add revision {revision}", files)

    def push(self, revision, required=""):
        """Push a new revision, and return the status of its deploy."""
        status = self.wait_for_deploy(self.commit(revision, required))
        self.expected["schema"] = revision
        if status == "succeeded":
            self.expected["release"] = revision
        return status

    def wait_for_deploy(self, commit):
        """Return the final status of the commit's deploy."""

        def find_result():
            stack = self.platform.get(f"/stacks/{STACK}")
            last_run = stack["source"]["last_run"]
            has_ended = last_run["commit_hash"] == commit and last_run["status"] in ("success", "failed")
            return has_ended and stack["last_deploy"]["status"]

        status = wait_until(find_result, WAIT_S, f"the deploy of commit {commit}", poll_s=1)
        self.run("stack", "history", STACK, "--all")
        return status

    def check(self, step):
        """Assert that the site and the stack's status are as expected after `step`, and add a row."""
        with make_visitor(self.platform, DOMAIN) as visitor:
            errors = (httpx2.TransportError, httpx2.HTTPStatusError)
            site = wait_until(lambda: visitor.get("/").raise_for_status().json(), WAIT_S, DOMAIN, errors=errors)
            assert site == self.expected, step
            visitor.post("/", content=step).raise_for_status()
        self.expected["rows"].append(step)

        def get_status():
            return self.platform.get(f"/stacks/{STACK}")["status"]

        wait_until(lambda: get_status() == "running", 60, lambda: f"running after {step}, not {get_status()}", poll_s=1)

    def set_variable(self, name, value, *options):
        self.run("env", "set", "-n", STACK, *options, f"{name}={value}")
        self.expected["variables"][name] = value
        self.check(f"env set {name}={value}")

    def stop_and_start(self):
        self.run("stack", "stop", STACK)
        self.run("stack", "start", STACK)
        self.check("stop and start")


def roll_back_manually(ledger):
    assert ledger.push(2) == "succeeded"
    ledger.check("the second revision")
    ledger.run("rollback", STACK)
    ledger.expected["release"] = 1
    ledger.check("the rollback")


def roll_back_automatically(ledger):
    assert ledger.push(2, required="LEDGER_KEY") == "rolled_back"
    ledger.check("the automatic rollback")


@pytest.mark.timeout(1800)
@pytest.mark.guarantee
def test_a_variable_can_be_set_and_the_stack_started_after_a_rollback(tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, [STACK], 1)
        ledger = Ledger(platform, servers[STACK])
        roll_back_manually(ledger)
        ledger.set_variable("LEDGER_KEY", "rotated", "--secret")
        ledger.stop_and_start()


@pytest.mark.soak
@pytest.mark.parametrize("roll_back", [roll_back_manually, roll_back_automatically], ids=["manual", "automatic"])
def test_every_operation_works_after_a_rollback_and_no_row_is_lost(roll_back, tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, [STACK], 1)
        start_backups(platform, resources.enter_context(open_directory(platform)))
        ledger = Ledger(platform, servers[STACK])
        roll_back(ledger)

        ledger.set_variable("LEDGER_TITLE", "first")
        ledger.set_variable("LEDGER_KEY", "a-key-of-the-site", "--secret")
        for service in ("web", "release"):
            ledger.run("set", service, "-n", STACK, "--memory-limit", "400M")
            ledger.check(f"set {service}")
        ledger.stop_and_start()
        ledger.run("stack", "restart", STACK)
        ledger.check("restart")
        platform.reboot()
        ledger.check("reboot")

        ledger.run("backup", "run", STACK)
        with make_visitor(platform, DOMAIN) as visitor:
            visitor.post("/", content="a row that the restore removes").raise_for_status()
        ledger.run("backup", "restore", STACK, "--yes")
        ledger.check("restore")
        ledger.set_variable("LEDGER_TITLE", "second")

        assert ledger.push(3, required="LEDGER_KEY") == "succeeded"
        ledger.check("the third revision")
        assert platform.get(f"/stacks/{STACK}")["summary"]["status"] == "running"


@pytest.mark.soak
def test_the_advice_after_a_reverted_migration_survives_a_change_of_settings(tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, [STACK], 1)
        ledger = Ledger(platform, servers[STACK])
        roll_back_manually(ledger)
        assert ledger.wait_for_deploy(ledger.git.push("Revert", {"migrations/versions/2.py": None})) == "failed"
        # A push runs its migration, whatever the schema. The change of settings must not run it again.
        ledger.expected["outdated_migrations"] = [[1, 2]]
        ledger.stop_and_start()
        ledger.set_variable("LEDGER_TITLE", "first")
        stack = platform.get(f"/stacks/{STACK}")
        assert stack["summary"]["status"] == "unapplied"
        assert "Put that migration's file back" in stack["next_steps"][0]["text"]

        assert ledger.push(2) == "succeeded"
        ledger.check("the restored file")
        assert platform.get(f"/stacks/{STACK}")["summary"]["status"] == "running"
