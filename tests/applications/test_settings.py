"""Tests deploying repositories without YAML, with all settings made in the dashboard or with the CLI."""

import json
import re
import shlex
import shutil
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import httpx2
import pytest
from playwright.sync_api import expect

from tests.applications import images
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.test_disaster_recovery import open_directory, start_backups, start_on_empty_host
from tests.applications.test_export import COMPOSE, ReverseProxy
from tests.applications.visitor import WAIT_S, Visitor
from tests.e2e.copied_databases import NOT_YET, Site
from tests.support import forked
from tests.support.browser import chromium, collect_page_errors, load, logged_in, open_tab
from tests.support.cluster import clean_environment
from tests.support.git_server import GitServer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy]

ROOT = Path(__file__).parents[2]
PROJECT = Path(__file__).with_name("projects") / "notes"
USER, PASSWORD = "joe", "a long password"
VARIABLES = {"GREETING": "hello", "SECRET_KEY": "a-key-of-the-site"}
UPLOADS, SCHEDULE, REPORT = "/app/uploads", "*/20 * * * * *", "python manage.py report"
NEEDS_DATABASE = {
    "requirements.txt": "flask\ngunicorn\npsycopg[binary]\n",
    "Procfile": "release: python migrate.py\n",
    "migrate.py": """import os, psycopg
with psycopg.connect(os.environ["DATABASE_URL"]) as db:
    db.execute("create table if not exists notes (body text)")
""",
    "app.py": """import os, psycopg
from flask import Flask
app = Flask(__name__)
URL = os.environ["DATABASE_URL"]

@app.get("/")
def count():
    with psycopg.connect(URL) as db:
        return str(db.execute("select count(*) from notes").fetchone()[0])
""",
}


def open_tenant(resources, folder, monkeypatch, stacks, hosts):
    """Return a cluster in which `USER` operates `stacks`, and a git server for each of them."""
    for stack in stacks:
        (folder / f"{stack}-git").mkdir()
    # The daemons get this variable before the servers, which need the lab's address, have made their certificates.
    monkeypatch.setenv("GIT_SSL_CAINFO", str(git_ca := folder / "git-ca.pem"))
    platform = resources.enter_context(open_platform(Hivemind, folder, hosts))
    address = platform.lab.place.observer
    servers = {each: resources.enter_context(GitServer(folder / f"{each}-git", address=address)) for each in stacks}
    git_ca.write_text("".join(each.certificate.read_text() for each in servers.values()))
    for key, image in {"builds.python_image": "python:3.11-slim", "databases.postgres_image": "postgres:18"}.items():
        images.push(platform.registry, image)
        platform.run("admin", "config", "set", key, f"{platform.registry.host}/library/{image}")
    platform.run("tenant", "create", "team", *stacks)
    platform.cluster.post(1, "/tenants/team/members", {"username": USER, "role": "operator", "password": PASSWORD})
    return platform, servers


def run_as_operator(platform, *arguments, status=0):
    """Run a command as the operator, and return its output."""
    cluster, login = platform.cluster, {"HIVEMIND_USERNAME": USER, "HIVEMIND_PASSWORD": PASSWORD}
    environment = clean_environment() | cluster.login_variables(1) | login
    done = forked.run_text([*cluster.program, *arguments], environment, timeout_s=3 * WAIT_S)
    print(f"{time.strftime('%X')} {USER}$ hivemind {shlex.join(arguments)}\n{done.stderr}{done.stdout}", flush=True)
    assert done.returncode == status, done.stderr + done.stdout
    return done.stderr + done.stdout


def make_visitor(platform, domain):
    return Visitor(domain, platform.lab.host(1).address, platform.folder / "ca.pem")


def follow_readme(platform, git, files=NEEDS_DATABASE):
    """Type the README's commands for a Flask project that needs a database, and visit the site."""
    section = (ROOT / "README.md").read_text().partition("## From a repository to a site")[2]
    commands = re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1]
    git.push("The first release", files)
    for line in commands.replace("https://github.com/acme/shop", git.url).splitlines():
        assert "which is not set" not in run_as_operator(platform, *shlex.split(line, comments=True)[1:])
    with make_visitor(platform, "shop.example.com") as visitor:
        wait_until(lambda: visitor.get("/").text == "0", WAIT_S, "the site", errors=(httpx2.TransportError,))


@pytest.mark.timeout(1800)
@pytest.mark.guarantee
def test_the_commands_of_the_readme_lead_from_a_repository_to_a_site(tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, ["shop"], 1)
        follow_readme(platform, servers["shop"])


@pytest.mark.soak
def test_running_the_readme_steps_out_of_order_reports_what_is_missing(tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, ["shop", "blog"], 1)
        follow_readme(platform, servers["shop"])
        servers["blog"].push("The first release", NEEDS_DATABASE)

        def list_alerts():
            return [each["kind"] for each in platform.get("/alerts")["alerts"] if each["namespace"] == "blog"]

        output = run_as_operator(platform, "stack", "deploy", "blog", "--repository", servers["blog"].url, status=1)
        assert "app.py reads DATABASE_URL, which is not set" in output
        advice = re.search(r"Next: \w+ has no DATABASE_URL; `hivemind (.*?)`", output)[1]
        assert "pipeline-failed" in list_alerts()
        run_as_operator(platform, *advice.split())
        listed = run_as_operator(platform, "stack", "ls")
        assert ("failed" in listed, listed.count("in sync"), "pipeline-failed" in list_alerts()) == (False, 2, False)


class Operator:
    """Has one stack of the Django project, and visits its site."""

    def __init__(self, platform, stack, git):
        self.platform, self.stack, self.git, self.domain = platform, stack, git, f"{stack}.example.com"
        self.notes = []
        files = (file for file in PROJECT.rglob("*") if file.is_file() and file.suffix != ".pyc")
        git.push("The first release", {str(file.relative_to(PROJECT)): file.read_text() for file in files})

    def wait_for_deploy(self, after):
        """Wait for the success of a deploy that is newer than the one with the number `after`."""

        def has_ended():
            stack = self.platform.get(f"/stacks/{self.stack}")
            is_new = (stack["last_deploy"] or {"number": 0})["number"] > after
            return is_new and stack["summary"]["status"] not in ("building", "deploying") and stack

        stack = wait_until(has_ended, 2 * WAIT_S, f"a deploy of {self.stack}", poll_s=2)
        assert stack["last_deploy"]["status"] == "succeeded", stack["summary"]

    def deploy_with(self, step):
        before = self.platform.get(f"/stacks/{self.stack}")["last_deploy"]["number"]
        step()
        self.wait_for_deploy(before)

    def push(self):
        self.deploy_with(lambda: self.git.push("The second release", {"release": "two"}))

    def add_note(self, text):
        with make_visitor(self.platform, self.domain) as visitor:
            visitor.post("/", files={"attachment": (f"{text}.txt", text.encode())}).raise_for_status()
        self.notes.append(text)

    def wait_for_processes(self, visitor, release, processes):
        """Wait until each process has run anew with this code and the stack's variable, and all notes are served."""
        expected = {"versions": dict.fromkeys(processes, f"{release} hello"), "notes": self.notes}
        seen = []

        def fetch(method):
            response = visitor.request(method, "/")
            seen[:] = [response.text[:500]]
            return response.is_success and response.json()

        wait = partial(wait_until, poll_s=2, errors=(httpx2.TransportError,))
        wait(lambda: fetch("DELETE"), WAIT_S, lambda: f"{self.domain}, not {seen}")
        wait(lambda: fetch("GET") == expected, WAIT_S, lambda: f"{expected} at {self.domain}, not {seen}")

    def check(self, release):
        with make_visitor(self.platform, self.domain) as visitor:
            self.wait_for_processes(visitor, release, ["web", "worker", "cron"])
        with make_visitor(self.platform, f"www.{self.domain}") as visitor:
            response = wait_until(lambda: [visitor.get("/up")], WAIT_S, "www", errors=(httpx2.TransportError,))[0]
        assert (response.status_code, response.headers["Location"]) == (308, f"https://{self.domain}/up")
        web = self.platform.get("/apps/web", namespace=self.stack)
        assert web["health_check"]["http"]["path"] == "/up"
        assert [each["mount_path"] for each in web["volumes"]] == [UPLOADS]
        assert self.platform.get("/jobs/cron", namespace=self.stack)["schedule"] == SCHEDULE


class CliOperator(Operator):
    def set_up(self):
        def command(*arguments, words=""):
            run_as_operator(self.platform, *arguments, "-n", self.stack, *words.split())

        command("database", "add", "postgres")
        command("env", "set", *(f"{name}={text}" for name, text in VARIABLES.items()))
        run_as_operator(
            self.platform, "stack", "deploy", self.stack, "--repository", self.git.url, "--poll-interval", "10s"
        )
        command("domain", "add", self.domain, "web", "--save")
        redirect = f"www.{self.domain}={self.domain}"
        command("set", "web", "-v", f"uploads:{UPLOADS}", "--health-http", "/up", "--redirect", redirect)
        command("set", "worker", "--extends", "web", words=f"-- {REPORT} worker")
        command("set", "cron", "--extends", "web", "--schedule", SCHEDULE, words=f"-- {REPORT} cron")

    def roll_back(self):
        run_as_operator(self.platform, "rollback", self.stack)


class DashboardOperator(Operator):
    def open(self, window):
        self.page = window.new_page()
        self.page.set_default_timeout(WAIT_S * 1000)

    def show(self, path):
        load(self.page, f"{self.platform.cluster.node(1).url}/{path}")

    def fill(self, fields):
        for label, text in fields.items():
            self.page.get_by_label(label, exact=True).fill(text)

    def click(self, name):
        self.page.get_by_role("button", name=name, exact=True).last.click()

    def confirm(self, name):
        dialog = self.page.get_by_role("dialog")
        dialog.get_by_role("button", name=name, exact=True).click()
        dialog.wait_for(state="detached")

    def set_up(self):
        self.show("new")
        self.fill({"Repository URL": self.git.url})
        self.click("Continue")
        expect(self.page.get_by_label("Database", exact=True)).to_have_value("postgres", timeout=WAIT_S * 1000)
        variables = "".join(f"{name}={text}\n" for name, text in VARIABLES.items())
        self.fill({"Name": self.stack, "Domain": self.domain, "Data directory": UPLOADS, "Variables": variables})
        self.click("Deploy")
        self.page.wait_for_url(f"**/stacks/{self.stack}")
        # The first deploy has only the database.
        self.wait_for_deploy(1)
        self.deploy_with(self.add_health_check)
        self.deploy_with(self.add_redirect)
        self.deploy_with(partial(self.extend, "Worker", {"Command": f"{REPORT} worker"}))
        self.deploy_with(partial(self.extend, "Cron job", {"Command": f"{REPORT} cron", "Schedule": SCHEDULE}))

    def add_health_check(self):
        open_tab(self.page, "Settings")
        web = self.page.get_by_role("list", name="services").get_by_role("listitem").filter(has_text=UPLOADS)
        web.get_by_role("link", name="Edit").click()
        self.fill({"Health check": "/up"})
        self.click("Show the plan")
        self.click("Update")
        self.page.wait_for_url(f"**/stacks/{self.stack}/services/web")

    def add_redirect(self):
        self.show(f"stacks/{self.stack}/domains")
        self.click("Redirect www")
        self.confirm("Add")

    def extend(self, kind, fields):
        open_tab(self.page, "Settings")
        self.page.get_by_role("link", name="Add a service").click()
        self.page.get_by_role("link", name=kind, exact=True).click()
        self.fill(fields)
        self.click("Add")
        self.page.wait_for_url(f"**/stacks/{self.stack}")

    def roll_back(self):
        def confirm():
            self.click("Roll back")
            expect(self.page.get_by_role("dialog")).to_contain_text("worker")
            self.confirm("Roll back")

        self.deploy_with(confirm)


@pytest.mark.soak
def test_a_health_check_passes_for_django_with_allowed_hosts(tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, ["shop"], 1)
        operator = CliOperator(platform, "shop", servers["shop"])
        operator.set_up()
        operator.check("one")
        # This check sends the replica's address. With a volume, the deploy would wait ten minutes for it.
        check = 'health_check={"http": {"path": "/up"}, "interval": "2s"}'
        run_as_operator(platform, "unset", "web", "-n", "shop", "volumes", "health_check")
        output = run_as_operator(platform, "set", "web", "-n", "shop", "--field", check, status=1)
        assert "GET /up: status 400" in output
        run_as_operator(platform, *shlex.split(re.search(r"Next: .*?`hivemind (.*?)`", output)[1]))
        web = platform.get("/apps/web", namespace="shop")
        assert (web["health_check"]["http"]["path"], web["running_replicas"]) == ("/up", 1)


def cut_power(site, platform, numbers):
    for number in numbers:
        site.cut_power(number)
    if len(numbers) == 1:
        name = site.cluster.node(numbers[0]).name

        def has_failed_over():
            return all(each["node_id"] not in (name, None) for each in site.call("GET", "/databases")["databases"])

        wait_until(has_failed_over, WAIT_S, "the failover", poll_s=2, errors=NOT_YET)
    with platform.trust_registry():
        site.power_on(*numbers)


def find_protected_databases(site):
    """Return the numbers of the databases' nodes, once a failover would lose no commit."""

    def find():
        databases = site.call("GET", "/databases")["databases"]
        return all(each["protection"] == "synchronous" for each in databases) and databases

    databases = wait_until(find, WAIT_S, "the standbys", poll_s=2, errors=NOT_YET)
    return [site.cluster.number_of(each["node_id"]) for each in databases]


def run_export(platform, operator, kept):
    """Run a stack's export under docker compose on the first host, and check it."""
    project, host = platform.folder / f"{operator.stack}-export", platform.lab.host(1)
    output = platform.run("backup", "export", *kept, operator.stack, "--to", str(project))
    print((project / "compose.yaml").read_text())
    # The test is outside the host, so it cannot use the export's port on the loopback address.
    (project / "compose.override.yaml").write_text(json.dumps({"services": {"web": {"ports": ["9000:8000"]}}}))
    shell = partial(host.exec, "env", "DOCKER_HOST=unix:///run/docker.sock", f"DOCKER_CONFIG={platform.folder}/docker")
    print(shell("sh", "-c", output.partition("To start it: ")[2]))
    with make_visitor(platform, operator.domain) as visitor:
        visitor._transport = ReverseProxy(host.address)
        # Compose has no schedules.
        operator.wait_for_processes(visitor, "one", ["web", "worker"])
        assert "cron: runs only with `docker compose run cron`" in output
        shell("docker", "compose", "--project-directory", str(project), "run", "--no-deps", "-T", "cron")
        response = visitor.post("/", files={"attachment": ("exported.txt", b"exported")}).raise_for_status()
        assert response.json()["versions"]["cron"] == "one hello"


@pytest.mark.soak
@pytest.mark.browser
@pytest.mark.skipif(not Path(COMPOSE).is_file(), reason="docker compose is not installed")
@pytest.mark.parametrize("kind", [DashboardOperator, CliOperator], ids=["dashboard", "cli"])
def test_data_and_settings_survive_a_push_a_rollback_power_cuts_and_a_disaster(kind, tmp_path, monkeypatch):
    with ExitStack() as resources:
        platform, servers = open_tenant(resources, tmp_path, monkeypatch, ["shop"], 3)
        kept = start_backups(platform, resources.enter_context(open_directory(platform)))
        operator, site = kind(platform, "shop", servers["shop"]), Site(platform.cluster, resources)

        def check(step, release):
            operator.check(release)
            operator.add_note(step)
            print(f"{time.strftime('%X')} checked after: {step}", flush=True)

        with ExitStack() as browser:
            errors = []
            if kind is DashboardOperator:
                window = logged_in(browser.enter_context(chromium()), platform.cluster, user=(USER, PASSWORD))
                errors = collect_page_errors(window)
                operator.open(window)
            operator.set_up()
            check("setup", "one")
            operator.push()
            check("push", "two")
            operator.roll_back()
            check("rollback", "one")
            assert not [error for error in errors if not error.startswith("Failed to load resource")]

        # Without durable responses, a failover may lose the last seconds of uploads.
        operator.check("one")
        cut_power(site, platform, find_protected_databases(site))
        check("failover", "one")
        find_protected_databases(site)
        cut_power(site, platform, platform.cluster.numbers)
        check("blackout", "one")

        run_as_operator(platform, "backup", "run", "shop")
        servers["shop"].stop()
        place, _ = start_on_empty_host(platform, *kept)
        platform.run("admin", "wait-restored", *place)
        (tmp_path / "ca.pem").write_text(platform.run("admin", "ca", *place))
        check("recovery", "one")

        run_as_operator(platform, "backup", "run", "shop")
        (host := platform.lab.host(1)).kill_host()
        for disk in ("docker", "containerd"):
            shutil.rmtree(host.folder / disk)
        (plugins := tmp_path / "docker/cli-plugins").mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(COMPOSE)
        with platform.trust_registry():
            host.start_host()
            host.start_engine()
        run_export(platform, operator, kept)
