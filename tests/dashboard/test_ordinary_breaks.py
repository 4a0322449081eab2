"""Tests that the dashboard shows the failure, its cause and the next step for twelve common mistakes, on Docker."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml
from playwright.sync_api import Browser, expect

from tests.support.browser import collect_page_errors, list_accessibility_violations, load, logged_in
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.leaders import wait_all_voting
from tests.support.registry import Registry
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.browser, pytest.mark.docker, pytest.mark.soak]

SERVE = """
[ "$$MODE" ] || { echo MODE is not set; exit 3; }
grep -q listen /site || { echo unknown directive in /site; exit 1; }
exec httpd -f -p 80
"""


def service(script: str, **keys: Any) -> dict[str, Any]:
    return {"image": BUSYBOX_IMAGE, "command": ["sh", "-c", script], "stop_grace_period": "0s", **keys}


WEB = service(SERVE, environment={"MODE": "on"}, configs=["site"], restart="always")
STORE = "until [ -e /data/import ]; do sleep 1; done; cat /dev/zero > /wal/log"
DB = service(STORE, volumes=["data:/data", "wal:/wal"], restart="always")


class Shop:
    """A stack with a web server and a database, whose volume is on node 3."""

    def __init__(self, cluster: Cluster, registry: Registry, name: str, port: int, folder: Path) -> None:
        self.cluster, self.registry, self.name, self.port, self.folder = cluster, registry, name, port, folder
        self.path = f"stacks/{name}"

    def run(self, *words: str) -> None:
        done = self.cluster.cli(1, "-n", self.name, *words)
        assert done.returncode == 0, done.stdout + done.stderr

    def deploy(self, *, site: str = "listen", others: dict[str, Any] | None = None, **web: Any) -> None:
        """Deploy without `atomic`, so that a broken service stays. `web` changes keys of that service."""
        services = {"web": {**WEB, "ports": [f"{self.port}:80"], **web}, "db": DB, **(others or {})}
        volumes = {name: {"external": True} for name in ("data", "wal")}
        file = {"services": services, "configs": {"site": {"content": site}}, "volumes": volumes}
        with self.cluster.client(1, timeout_s=60) as client:
            read = client.post(f"/api/{self.path}/compose", json={"file": yaml.safe_dump(file)})
            assert read.is_success, read.text
            body = {key: read.json()["data"][key] for key in ("compose", "source")}
            sent = client.put(f"/api/{self.path}", json=body)
            assert sent.is_success, sent.text

    def start(self) -> None:
        self.run("volume", "create", "data", "--node", self.cluster.node(3).name)
        self.run("volume", "create", "wal", "--type", "ephemeral", "--size", "1M")
        self.deploy()
        with self.cluster.client(1) as client:

            def is_running() -> bool:
                stack = client.get(f"/api/{self.path}").json()["data"]
                return stack["status"] == "running" and not stack["watched_apps"]

            wait_until(is_running, 90, f"the stack {self.name}", poll_s=0.5)


def fail_migration(shop: Shop) -> None:
    migrate = service("echo relation exists; exit 1")
    after = {"migrate": {"condition": "service_completed_successfully"}}
    shop.deploy(others={"migrate": migrate}, depends_on=after, environment={"MODE": "new"})


def fail_job(shop: Shop) -> None:
    dump = ("--", "sh", "-c", "echo password authentication failed; exit 2")
    shop.run("job", "create", "--name", "dump", "--image", BUSYBOX_IMAGE, "--schedule", "@yearly", *dump)
    shop.run("job", "run", "dump")


def fail_backup(shop: Shop) -> None:
    target = ("--schedule", "@yearly", "--directory", str(shop.folder / "unmounted"))
    shop.run("volume", "backup-schedule", "create", "nightly", "--volume", "data", *target)
    shop.run("volume", "backup-schedule", "run", "nightly")


def fill_volume(shop: Shop) -> None:
    shop.run("exec", "db", "--", "touch", "/data/import")


class FailureCase(NamedTuple):
    """What goes wrong, and parts of what the stack's page must say about it."""

    cause: Callable[[Shop], object]
    reason: str
    step: str
    app: str = "web"
    """The app whose page must say the same; empty for a break that only an alert shows."""


DEPLOY_STEPS = {
    "image": "Correct the image of web",
    "port": "the port that its program listens on",
    "command": "or the command of web",
    "variable": "Set the variable MODE",
    "config-file": "or the command of web",
    "memory": "memory limit",
    "late-crash": "deploy again",
    "migration": "or the command of migrate",
}
"""The cluster's next step for a failed deploy, where the service's own page has other words."""


CRASH_LATE = service("httpd -p 80; sleep 3; echo cannot find module; exit 1")
OUTGROW = {"command": ["tail", "/dev/zero"], "mem_limit": "16m"}
BREAKS = {
    "image": FailureCase(lambda shop: shop.deploy(image=f"{shop.registry.host}/wbe:1"), "cannot pull", "image's name"),
    "port": FailureCase(
        lambda shop: shop.deploy(ports=[f"{shop.port}:8080"]), "nothing listens on 8080", "Use the port"
    ),
    "command": FailureCase(
        lambda shop: shop.deploy(command=["sevre"]), "executable file not found", "Correct the command"
    ),
    "variable": FailureCase(lambda shop: shop.deploy(environment={"MDOE": "on"}), "MODE is not set", "wrong variable"),
    "memory": FailureCase(lambda shop: shop.deploy(**OUTGROW), "out of memory", "Raise the memory limit"),
    "config-file": FailureCase(lambda shop: shop.deploy(site="lisen"), "unknown directive", "config file"),
    "late-crash": FailureCase(
        lambda shop: shop.deploy(**CRASH_LATE), "cannot find module", "Check the logs for a wrong"
    ),
    "migration": FailureCase(fail_migration, "relation exists", "logs of migrate"),
    "job": FailureCase(fail_job, "password authentication failed", "Check the run's logs", app=""),
    "backup": FailureCase(fail_backup, "there is no directory", "Check the target", app=""),
    "full-volume": FailureCase(fill_volume, "No space left on device", "is full", app="db"),
    "machine-off": FailureCase(lambda shop: shop.cluster.node(3).kill9(), "which is down", "Start the node", app="db"),
}
LONGEST_MS = 90_000
"""For a busy machine. The simulated tests of the same breaks judge how soon they are noticed."""


@pytest.fixture(scope="module")
def machines(docker_host: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder, options = tmp_path_factory.mktemp("breaks"), ["--deploy-watch", "6"]
    with Cluster(data_dir=folder, runtime="docker", docker_host=docker_host, options=options) as cluster:
        wait_all_voting(cluster)
        yield cluster


@pytest.fixture
def shop(machines: Cluster, name: str, tmp_path: Path) -> Iterator[Shop]:
    with Registry() as registry:
        made = Shop(machines, registry, name, 28300 + list(BREAKS).index(name), tmp_path)
        made.start()
        yield made
        if not machines.node(3).is_running():
            machines.node(3).start()
            machines.wait_ready([1, 2, 3])
        with machines.client(1) as client:
            client.delete(f"/api/{made.path}").raise_for_status()


@pytest.mark.parametrize("name", BREAKS)
def test_a_failure_is_shown_with_its_reason_and_the_next_step(browser: Browser, shop: Shop, name: str) -> None:
    cause, reason, step, app = BREAKS[name]
    with logged_in(browser, shop.cluster) as context:
        errors, page = collect_page_errors(context), context.new_page()
        load(page, f"{shop.cluster.node(1).url}/{shop.path}")
        result, whole = page.locator(".rollout"), page.get_by_role("main")
        expect(result).to_contain_text("Deploy succeeded")

        cause(shop)
        if app:
            headline = "Deploy failed" if app == "web" else "Not all services are running"
            expect(result).to_contain_text(headline, timeout=LONGEST_MS)
            expect(result).to_contain_text(reason)
            expect(result.locator(".next, .next-steps")).to_contain_text([DEPLOY_STEPS.get(name, step)])
        else:
            expect(page.locator(".alerts")).to_contain_text(reason, timeout=LONGEST_MS)
            expect(page.locator(".alerts")).to_contain_text(step)
        if app == "web":
            expect(result).to_contain_text("The site is serving")
        assert not list_accessibility_violations(page)

        if app:
            page.get_by_role("list", name="services").get_by_text(app, exact=True).click()
            expect(page.get_by_role("table", name="replicas")).to_be_visible()
            expect(whole).to_contain_text(reason)
            expect(page.locator(".next")).to_contain_text(step)
        else:
            page.get_by_role("link", name="View details").click()
            if name == "job":
                expect(page.locator(".why")).to_contain_text("exited with code 2")
            else:
                expect(page.get_by_role("table", name="schedules")).to_contain_text(reason)
        # Browsers report failed requests, such as those for the logs on a machine that is off.
        assert not [error for error in errors if not error.startswith("Failed to load resource")]
