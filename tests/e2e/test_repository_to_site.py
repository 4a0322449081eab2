"""Tests a tenant operator's path from a repository to an HTTPS site with a database, in the dashboard and the CLI.

The repository has a Dockerfile and a package.json, and no compose file.
"""

import json
import time
from contextlib import ExitStack

import httpx2
import pytest
from playwright.sync_api import expect

from tests.applications.visitor import WAIT_S, Visitor
from tests.e2e.copied_databases import NOT_YET
from tests.e2e.managed_postgres import open_postgres_site
from tests.support import forked
from tests.support.browser import chromium, collect_page_errors, load, logged_in, open_tab
from tests.support.cluster import clean_environment
from tests.support.gitea import run_gitea
from tests.support.postgres_images import name_image, why_missing
from tests.support.waiting import wait_until

pytestmark = [
    *(pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.gitea, pytest.mark.browser),
    pytest.mark.skipif(why_missing(18) is not None, reason=why_missing(18) or ""),
    pytest.mark.soak,
    pytest.mark.timeout(3000),
]

USER, PASSWORD, BASE_DOMAIN = "joe", "a long password", "apps.example.com"
VARIABLES = {"GREETING": "hello world", "API_TOKEN": "token-of-the-shop"}
# A request with a query adds a row.
PAGE = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
ask() { [ -z "$DATABASE_URL" ] || psql "$DATABASE_URL" -qAt -c "$1" 2>&1; }
ask 'CREATE TABLE IF NOT EXISTS entries (id serial, text text)' > /dev/null
[ -z "$QUERY_STRING" ] || ask "INSERT INTO entries (text) VALUES ('$QUERY_STRING')"
echo "$(cat /www/release), $GREETING, $API_TOKEN"
echo $(ask "SELECT concat_ws(' ', 'rows:', string_agg(text, ' ' ORDER BY id)) FROM entries")
"""
FILES = {
    "Dockerfile": f"""FROM {name_image(18)}
COPY page /www/cgi-bin/page
RUN chmod +x /www/cgi-bin/page
COPY release /www/
EXPOSE 3000
STOPSIGNAL SIGKILL
ENTRYPOINT ["sh", "-c", "exec busybox httpd -f -p $PORT -h /www"]
""",
    "package.json": '{"name": "shop"}',
    "page": PAGE,
    "release": "one",
}
COUNT_CLICKS = "addEventListener('click', () => sessionStorage.clicks = Number(sessionStorage.clicks ?? 0) + 1, true)"


class Operator:
    """Has one stack, and visits its site."""

    def __init__(self, site, stack, repository, visitor):
        self.site, self.stack, self.repository, self.visitor = site, stack, repository, visitor

    def fetch(self, row=""):
        self.visitor.address = self.site.address
        try:
            return self.visitor.get(f"/cgi-bin/page?{row}").text.splitlines()
        except httpx2.TransportError as error:
            return [repr(error)]

    def read_stack(self):
        return self.site.call("GET", f"/stacks/{self.stack}?consistent=true")

    def wait_for_page(self, release, rows):
        expected = [", ".join([release, *VARIABLES.values()]), rows]

        def is_served():
            return self.fetch() == expected and self.read_stack()["last_deploy"]["status"] == "succeeded"

        def describe():
            return f"{expected}, not {self.fetch()}: {self.read_stack()['summary']}"

        wait_until(is_served, WAIT_S, describe, poll_s=2, errors=NOT_YET)

    def add_row(self, row):
        assert self.fetch(row)[-1].endswith(row)


class DashboardOperator(Operator):
    def open(self, window):
        self.page = window.new_page()
        self.page.set_default_timeout(WAIT_S * 1000)
        self.page.add_init_script(COUNT_CLICKS)
        load(self.page, self.site.cluster.node(self.site.door).url)

    def pop_click_count(self):
        return self.page.evaluate("() => [Number(sessionStorage.clicks), sessionStorage.clear()][0]")

    def click(self, name):
        self.page.get_by_role("button", name=name, exact=True).last.click()

    def confirm(self, name):
        dialog = self.page.get_by_role("dialog")
        dialog.get_by_role("button", name=name, exact=True).click()
        dialog.wait_for(state="detached")

    def deploy(self):
        self.page.get_by_role("link", name="New stack").click()
        # This field has the focus.
        self.page.get_by_label("Repository URL").fill(self.repository.url)
        self.click("Continue")
        variables = self.page.get_by_label("Variables", exact=True)
        variables.click()
        expect(self.page.get_by_label("Port", exact=True)).to_have_value("3000")
        expect(self.page.get_by_label("Domain", exact=True)).to_have_value(self.visitor.domain)
        variables.fill("# pasted\n" + "".join(f'{name}="{value}"\n' for name, value in VARIABLES.items()))
        self.click("Deploy")
        self.page.wait_for_url(f"**/stacks/{self.stack}")
        assert self.pop_click_count() <= 5

    def add_database(self):
        open_tab(self.page, "Data")
        self.click("Add a database")
        self.confirm("Add")
        expect(self.page.get_by_role("list", name="databases")).to_contain_text("DATABASE_URL in web")
        assert self.pop_click_count() <= 4

    def roll_back(self):
        """To the first deploy, which had no database."""
        open_tab(self.page, "Deploys")
        first = self.page.get_by_role("row").filter(has=self.page.get_by_role("link", name="#1", exact=True))
        first.get_by_role("button", name="Roll back to this deploy").click()
        self.confirm("Roll back")

    def restore(self, point):
        load(self.page, f"{self.site.cluster.node(self.site.door).url}/stacks/{self.stack}/data")
        self.page.get_by_role("link", name="Back up or restore").click()
        row = self.page.get_by_role("row").filter(has=self.page.get_by_title(point, exact=True))
        row.get_by_role("button", name="Restore", exact=True).click()
        self.confirm("Restore")

    def assert_settings(self):
        open_tab(self.page, "Variables")
        variables = self.page.get_by_role("list", name="stack variables")
        expect(variables.get_by_role("listitem")).to_contain_text(["secret, set here", "GREETING=hello world"])
        expect(self.page.get_by_role("main")).not_to_contain_text("unused")
        assert VARIABLES["API_TOKEN"] not in self.page.content()


class CliOperator(Operator):
    def run(self, *arguments):
        cluster, login = self.site.cluster, {"HIVEMIND_USERNAME": USER, "HIVEMIND_PASSWORD": PASSWORD}
        environment = clean_environment() | cluster.login_variables(self.site.door) | login
        done = forked.run_text([*cluster.program, *arguments], environment, timeout_s=WAIT_S)
        print(f"$ hivemind {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        assert done.returncode == 0, done.stderr + done.stdout
        return done.stdout

    def deploy(self):
        """Three commands; `add_database` is the fourth."""
        self.run("env", "set", "-n", self.stack, "--secret", *(f"{name}={text}" for name, text in VARIABLES.items()))
        self.run("stack", "deploy", self.stack, "--repository", self.repository.url, "--poll-interval", "10s")
        self.run("domain", "add", self.visitor.domain, "web", "--save", "-n", self.stack)

    def add_database(self):
        self.run("database", "add", "postgres", "-n", self.stack)

    def roll_back(self):
        self.run("stack", "rollback", self.stack, "--to", "1", "--exact")

    def restore(self, point):
        self.run("backup", "restore", self.stack, "--point", point, "--yes")

    def assert_settings(self):
        listed = self.run("env", "ls", "-n", self.stack, "--output", "json")
        assert {*VARIABLES, "DATABASE_URL"} <= {row["name"] for row in json.loads(listed)}
        assert VARIABLES["API_TOKEN"] not in listed


def administer(site, *arguments):
    done = site.cluster.cli(site.door, *arguments, timeout_s=WAIT_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def set_up_cluster(site, stacks, folder):
    """Do what an administrator does once, and return the file with the cluster's CA."""
    settings = {"domains.acme_directory": "cluster", "domains.base": BASE_DOMAIN}
    for key, value in (settings | {"databases.postgres_image": name_image(18)}).items():
        site.call("PUT", f"/config/{key}", {"value": value})
    administer(site, "tenant", "create", "team", *stacks)
    site.call("POST", "/tenants/team/members", {"username": USER, "role": "operator", "password": PASSWORD})
    (folder / "backups").mkdir()
    (passphrase := folder / "passphrase.txt").write_text("correct horse battery staple\n")
    administer(site, "backup", "init", str(folder / "backups"), "--passphrase-file", str(passphrase))
    (ca := folder / "ca.pem").write_text(
        administer(site, "admin", "ca", "--data-dir", str(site.cluster.node(1).data_dir))
    )
    return ca


def find_protected_database(site, stack):
    """Return the database's node, once its loss would lose no commit."""

    def find():
        database = site.call("GET", f"/databases/postgres?namespace={stack}")
        return database["protection"] == "synchronous" and database["node_id"]

    return site.cluster.number_of(wait_until(find, WAIT_S, f"a standby of {stack}", poll_s=2, errors=NOT_YET))


def survive_failovers(site, operators):
    nodes = [find_protected_database(site, each.stack) for each in operators]
    for number in dict.fromkeys(nodes):
        site.power_on(*site.away)
        for operator in operators:
            find_protected_database(site, operator.stack)
        site.cut_power(number)
        for operator in operators:
            operator.wait_for_page("one", "rows: first last")


@pytest.mark.parametrize("hosts", [1, 3], ids=["one-host", "failover"])
def test_domain_variables_and_database_survive_a_push_a_rollback_and_a_restore(hosts, tmp_path, monkeypatch):
    with ExitStack() as resources:
        # The daemons get this variable before Gitea, which needs the lab's address, has made the file's contents.
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git_ca := tmp_path / "git-ca.pem"))
        site = resources.enter_context(open_postgres_site(tmp_path / "cluster", 18, hosts=hosts))
        gitea = resources.enter_context(run_gitea(site.cluster.lab.place.observer))
        git_ca.write_text(gitea.ca.read_text())
        kinds = {"shop": DashboardOperator, "blog": CliOperator}
        ca, operators = set_up_cluster(site, kinds, tmp_path), []
        for stack, kind in kinds.items():
            (repository := gitea.create_repository(stack, private=False)).push("The first release", FILES)
            visitor = resources.enter_context(Visitor(f"{stack}.{BASE_DOMAIN}", site.address, ca))
            operators.append(kind(site, stack, repository, visitor))
        browser = resources.enter_context(chromium())
        window = logged_in(browser, site.cluster, user=(USER, PASSWORD))
        errors = collect_page_errors(window)
        operators[0].open(window)

        def do(step, release, rows):
            for operator in operators:
                step(operator)
            for operator in operators:
                operator.wait_for_page(release, rows)
            print(f"{time.strftime('%X')} served: {release}, {rows}", flush=True)

        do(lambda each: each.deploy(), "one", "")
        do(lambda each: each.add_database(), "one", "rows:")
        do(lambda each: each.add_row("first"), "one", "rows: first")
        do(lambda each: each.repository.push("The second release", {"release": "two"}), "two", "rows: first")
        do(lambda each: each.roll_back(), "one", "rows: first")
        for operator in operators:
            operator.assert_settings()

        administer(site, "backup", "run", *kinds)
        # Without a point, a restore would also replay the later commits.
        points = {stack: site.call("GET", f"/backups/stacks/{stack}")["last_good_point"] for stack in kinds}
        do(lambda each: each.add_row("unwanted"), "one", "rows: first unwanted")
        do(lambda each: each.restore(points[each.stack]), "one", "rows: first")
        assert not [error for error in errors if not error.startswith("Failed to load resource")]

        do(lambda each: each.add_row("last"), "one", "rows: first last")
        if hosts > 1:
            survive_failovers(site, operators)
