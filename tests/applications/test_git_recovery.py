"""Tests that a tenant's Django project deployed from git is fully restored after the loss of the cluster."""

import json
import secrets
import shutil
from pathlib import Path

import pytest
import yaml

from tests.applications import images
from tests.applications.guestbook import Guestbook, write_release
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.test_disaster_recovery import open_directory, restore_on_empty_host, start_backups
from tests.applications.visitor import WAIT_S
from tests.support import forked
from tests.support.cluster import clean_environment
from tests.support.git_server import GitServer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak]
STACK, DOMAIN, PASSWORD = "guestbook", "guestbook.example.com", "a long password"


class Operator:
    """Has a role in one tenant, and a working copy of the project, whose compose file has no domain."""

    def __init__(self, platform, git):
        self.platform, self.git, self.project = platform, git, platform.folder / STACK
        platform.run("tenant", "create", "team", STACK)
        member = {"username": "joe", "role": "operator", "password": PASSWORD}
        platform.cluster.post(1, "/tenants/team/members", member)
        for image in Guestbook.images:
            images.push(platform.registry, image)
        shutil.copytree(Path(__file__).with_name("projects") / STACK, self.project)
        for file in filter(Path.is_file, self.project.iterdir()):
            file.write_text(file.read_text().replace("REGISTRY/", f"{platform.registry.host}/library/"))
        compose = yaml.safe_load((self.project / "compose.yaml").read_text())
        del compose["services"]["web"]["x-hivemind"]
        (self.project / "compose.yaml").write_text(json.dumps(compose))

    def run(self, *arguments, status=0):
        cluster, login = self.platform.cluster, {"HIVEMIND_USERNAME": "joe", "HIVEMIND_PASSWORD": PASSWORD}
        environment = clean_environment() | cluster.login_variables(1) | login
        done = forked.run_text([*cluster.program, *arguments], environment, timeout_s=3 * WAIT_S)
        print(f"joe$ hivemind {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        assert done.returncode == status, done.stderr + done.stdout
        return done.stdout

    def read(self, *arguments):
        return json.loads(self.run(*arguments, "--output", "json"))

    def push(self, message):
        files = (file for file in self.project.rglob("*") if file.is_file() and file.suffix != ".pyc")
        return self.git.push(message, {str(file.relative_to(self.project)): file.read_text() for file in files})

    def wait_for_result(self, commit):
        def find():
            run = self.platform.get(f"/stacks/{STACK}")["source"]["last_run"]
            return run["commit_hash"] == commit and run["status"] in ("success", "failed")

        wait_until(find, 3 * WAIT_S, f"the run of {commit}", poll_s=3)
        return self.read("stack", "history", STACK, "--all")[0]["status"]


def test_domain_secret_and_commit_survive_pushes_a_failed_migration_and_the_loss_of_the_cluster(tmp_path, monkeypatch):
    (folder := tmp_path / "git").mkdir()
    monkeypatch.setenv("GIT_SSL_CAINFO", str(folder / GitServer.CERTIFICATE))
    with (
        open_platform(Hivemind, tmp_path) as platform,
        open_directory(platform) as location,
        GitServer(folder, address=platform.lab.place.observer) as git,
    ):
        kept, joe, key = start_backups(platform, location), Operator(platform, git), secrets.token_hex()
        joe.push("The first release")
        variables = (f"--variable={each}" for each in (f"DOMAIN={DOMAIN}", "DB_PASSWORD=internal", "SECRET_KEY=draft"))
        joe.run("stack", "deploy", STACK, "--repository", git.url, "--poll-interval", "10s", *variables)
        joe.run("domain", "add", f"{DOMAIN}=8000", "web", "--save", "-n", STACK)
        joe.run("env", "set", "--stack", STACK, "--secret", f"SECRET_KEY={key}")
        guestbook = platform.visit(Guestbook, STACK, {})
        guestbook.set_up()
        guestbook.write()

        write_release(joe.project, 2)
        good = joe.push("Add a column")
        assert joe.wait_for_result(good) == "succeeded"
        write_release(joe.project, 3)
        migration = joe.project / "book/migrations/0003_column.py"
        migration.write_text(migration.read_text().replace("pg_sleep", "no_such_function"))
        assert joe.wait_for_result(joe.push("Break a migration")) == "rolled_back"
        guestbook.write()
        joe.run("backup", "run", STACK)
        git.stop()
        platform.registry.stop()

        restore_on_empty_host(platform, [guestbook], *kept)
        guestbook.check_data()
        guestbook.run_journey()
        # The git server is off, which shows after three polls.
        wait_until(lambda: platform.get(f"/stacks/{STACK}")["source"]["poll_error"], WAIT_S, "the polls", poll_s=1)
        stack = joe.read("stack", "info", STACK)
        # The cluster state is saved in batches, so it may predate the failure. If not, the failure is still shown.
        has_failed = stack["source"]["last_run"]["status"] == "failed"
        assert stack["summary"]["status"] == ("deploy_failed" if has_failed else "unreadable")
        assert (stack["status"], stack["source"]["commit_hash"]) == ("running", good)
        assert platform.list_running_releases() == {2}
        assert key in joe.run("exec", f"{STACK}/web", "--", "sh", "-c", "echo $SECRET_KEY")
        assert key not in json.dumps(joe.read("env", "ls", "--stack", STACK))
