"""Tests that common outages behind an open port are detected and traced to their cause, with nginx and PostgreSQL.

`-s` shows how long each took to be shown.
"""

import os
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import httpx2
import pytest
import yaml

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.program_images import missing_programs, nginx_archive, postgres_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy, pytest.mark.timeout(1800)]

NGINX_IMAGE, POSTGRES_IMAGE = "nginx:site", "postgres:with-psql"
"""Other tests of the same hosts have other images under the usual names."""
TIMEOUT_S = 240.0
HEALTHY_S = float(os.environ.get("HIVEMIND_HEALTHY_S", "300"))
NGINX = """
user nginx;
events {}
http { server {
  listen 80;
  location /static { return 200 ok; }
  location / { rewrite ^/(.*) /cgi-bin/page?$$1 break; proxy_pass http://api:PORT; }
} }
"""
PAGE = """#!/bin/sh
fail() { echo "$1" >&2; printf 'Status: 500\\r\\n\\r\\n'; exit; }
[ -e /tmp/slow ] && sleep "$(cat /tmp/slow)"
[ -e /tmp/half ] && [ -n "$QUERY_STRING" ] && fail "the search is broken"
case "$QUERY_STRING" in *unlucky) fail "bad luck";; esac
[ "$TOKEN" = right ] || fail "the token is refused"
echo visit > /spool/last || fail "cannot write"
[ -z "$PGHOST" ] || psql -qAtc "insert into visits values (now())" >&2 || fail "the database refuses"
printf 'Content-Type: text/plain\\r\\n\\r\\nfine'
"""


@pytest.fixture(scope="module")
def cluster_options() -> tuple[str, ...]:
    return "--deploy-watch", "10"


@pytest.fixture(scope="module", autouse=True)
def _images(lab):
    if missing := missing_programs():
        pytest.skip(f"not installed: {missing} (Debian: apt-get install {missing})")
    for archive in (nginx_archive(NGINX_IMAGE), postgres_archive(POSTGRES_IMAGE, clients=["psql"])):
        for host in lab.hosts:
            host.engine.load_image(archive)


class Shop:
    """A stack of nginx, an API, and maybe PostgreSQL. It has no health checks, as most have none."""

    def __init__(self, cluster: LabCluster, name: str, folder: Path, *, has_db: bool = False) -> None:
        self.cluster, self.name, self.domain, self.has_db = cluster, name, f"{name}.test", has_db
        self.file = folder / f"{name}.yaml"

    def run(self, *words: str) -> str:
        done = self.cluster.cli(1, "-n", self.name, *words, timeout_s=TIMEOUT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def deploy(self, *, port: int = 3000, token: str = "right", version: int = 1):
        start = (
            "mkdir -p /www/cgi-bin; cp /page /www/cgi-bin/; chmod +x /www/cgi-bin/page; exec httpd -f -p 3000 -h /www"
        )
        login = {"PGHOST": "db", "PGUSER": "postgres", "PGPASSWORD": "secret", "PGCONNECT_TIMEOUT": "3"}
        services: dict[str, Any] = {
            "web": {
                "image": NGINX_IMAGE,
                "configs": [{"source": "nginx", "target": "/etc/nginx/nginx.conf"}],
                "environment": {"VERSION": str(version)},
                "depends_on": ["api"],
                "x-hivemind": {"routes": [f"http://{self.domain}=80"]},
            },
            "api": {
                "image": POSTGRES_IMAGE,
                "entrypoint": ["sh", "-c", start],
                "environment": {"TOKEN": token, "VERSION": str(version), **(login if self.has_db else {})},
                "configs": ["page"],
                "tmpfs": ["/spool:size=64k", "/var/lib/postgresql/data"],
                "stop_signal": "SIGKILL",
            },
        }
        if self.has_db:
            services["db"] = {"image": POSTGRES_IMAGE, "environment": {"POSTGRES_PASSWORD": "secret"}}
        texts = {"nginx": NGINX.replace("PORT", str(port)), "page": PAGE.replace("$", "$$")}
        configs = {name: {"content": text} for name, text in texts.items()}
        self.file.write_text(yaml.safe_dump({"name": self.name, "services": services, "configs": configs}))
        return self.cluster.cli(1, "stack", "deploy", "-c", str(self.file), self.name, timeout_s=TIMEOUT_S)

    def start(self) -> None:
        done = self.deploy()
        assert done.returncode == 0, done.stdout + done.stderr
        if self.has_db:
            create = "create table if not exists visits (at timestamptz)"
            wait_until(lambda: self.query(create) or True, TIMEOUT_S, "PostgreSQL", errors=(AssertionError,), poll_s=1)
        self.wait_green()

    def query(self, statement: str) -> str:
        return self.run("exec", "api", "--", "psql", "-qc", statement)

    def shell(self, script: str) -> None:
        self.run("exec", "api", "--", "sh", "-c", script)

    def fetch(self, path: str = "/", number: int = 1) -> httpx2.Response:
        url = f"http://{self.cluster.node(number).address}{path}"
        return httpx2.get(url, headers={"host": self.domain}, trust_env=False, timeout=15)

    def read_states(self) -> tuple[str, str, int, list[str]]:
        stack, domain = self.cluster.get(1, f"/stacks/{self.name}"), self.cluster.get(1, f"/domains/{self.domain}")
        alerts = self.cluster.get(1, "/alerts", namespace=self.name)["alerts"]
        critical = [each["message"] for each in alerts if each["severity"] == "critical"]
        return stack["status"], domain["status"], domain["answering_nodes"], critical

    def wait_green(self) -> None:
        green = "running", "online", len(self.cluster.nodes), []
        wait_until(lambda: self.read_states() == green, TIMEOUT_S, lambda: str(self.read_states()), poll_s=1)


class Outage(NamedTuple):
    """`cause` is in the alert or in the lines that it leads to. `path` is what visitors ask for; "" without any."""

    make: Callable[[Shop], object]
    cause: str
    has_db: bool = False
    path: str = ""


BREAKS = {
    "stopped-db": Outage(lambda shop: shop.run("stop", "db"), "db is stopped", has_db=True),
    "password": Outage(lambda shop: shop.query("alter user postgres password 'x'"), "password authentication", True),
    "dropped": Outage(lambda shop: shop.query("drop table visits"), '"visits" does not exist', True, "/"),
    "read-only": Outage(
        lambda shop: shop.query("alter database postgres set default_transaction_read_only = on"), "read-only", True
    ),
    "stopped-api": Outage(lambda shop: shop.run("stop", "api"), "api is stopped"),
    "full-disk": Outage(lambda shop: shop.shell("rm /spool/last; cat /dev/zero > /spool/x; true"), "No space left"),
    "slow": Outage(lambda shop: shop.shell("echo 6 > /tmp/slow"), "is slow"),
    "hanging": Outage(lambda shop: shop.shell("echo 60 > /tmp/slow"), "no response within"),
    "one-path": Outage(lambda shop: shop.shell("touch /tmp/half"), "the search is broken", path="/search"),
    "behind-static": Outage(
        lambda shop: shop.shell("rm -r /spool/*; mkdir /spool/last"), "cannot write", path="/static"
    ),
}


def measure_detection(shop: Shop, kind: Outage) -> float:
    """Return the seconds until no state is green."""
    kind.make(shop)
    since_s = time.monotonic()

    def find_alert() -> str:
        for _ in range(3 if kind.path else 0):
            shop.fetch(kind.path)
        stack, domain, _, alerts = shop.read_states()
        return alerts[0] if alerts and stack != "running" and domain != "online" else ""

    alert = wait_until(find_alert, TIMEOUT_S, lambda: f"{shop.name}: {shop.read_states()}", errors=NOT_YET, poll_s=1)
    took_s = time.monotonic() - since_s
    assert kind.cause in alert + shop.run("stack", "logs", shop.name, "--tail", "20"), alert
    if "is slow" not in alert:
        assert " 50" in shop.run("app", "requests", "web", "--status", "5xx")
    assert "degraded" in shop.run("status")
    return took_s


def watch_bad_deploy(shop: Shop, **mistake: Any) -> float:
    """Return the seconds until the deploy has failed, and the site works again."""
    since_s, done = time.monotonic(), shop.deploy(**mistake)
    took_s, output = time.monotonic() - since_s, done.stdout + done.stderr
    assert (done.returncode, f"since the update, {shop.domain} fails" in output) == (1, True), output
    wait_until(lambda: shop.fetch().text == "fine", TIMEOUT_S, "the old version")
    shop.wait_green()
    assert "deploy_failed" in shop.run("stack", "ls")
    return took_s


@pytest.mark.soak
@pytest.mark.parametrize("is_all", [False, True])
def test_every_outage_is_detected(cluster, tmp_path, figure, is_all):
    kinds = BREAKS if is_all else {"stopped-api": BREAKS["stopped-api"]}
    mistakes = {"upstream": {"port": 3001}} | ({"token": {"token": "wrong"}} if is_all else {})
    shops = {
        name: Shop(cluster, name, tmp_path, has_db=name in kinds and kinds[name].has_db) for name in kinds | mistakes
    }
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(Shop.start, shops.values()))
    with ThreadPoolExecutor(len(shops)) as pool:
        times = {name: pool.submit(measure_detection, shops[name], kind) for name, kind in kinds.items()}
        times |= {name: pool.submit(watch_bad_deploy, shops[name], **each) for name, each in mistakes.items()}
    figure(f"seconds until each was shown: { ({name: round(each.result()) for name, each in times.items()}) }")

    shop = shops["upstream"]
    assert "app web: it starts on another node" in shop.run("stack", "survival", shop.name)
    (page := tmp_path / "sorry.html").write_text("<h1>Bald zurück</h1>", encoding="utf-16")
    shop.run("domain", "page", shop.domain, str(page))
    shop.run("domain", "maintenance", shop.domain, "on")
    for number in cluster.numbers:
        wait_until(lambda: shop.fetch(number=number).text == "<h1>Bald zurück</h1>", TIMEOUT_S, "the page")  # noqa: B023
    assert shop.read_states() == ("running", "maintenance", 0, [])
    shop.run("domain", "maintenance", shop.domain, "off")
    shop.wait_green()


@pytest.mark.soak
@pytest.mark.timeout(HEALTHY_S + 900)
def test_a_site_with_one_percent_of_errors_and_deploys_raises_no_alert(cluster, tmp_path, figure):
    shop, rng = Shop(cluster, "healthy", tmp_path, has_db=True), random.Random(0)
    shop.start()
    until_s, statuses = time.monotonic() + HEALTHY_S, []

    def change() -> int:
        version = 1
        while time.monotonic() < until_s:
            done = shop.deploy(version=(version := version + 1))
            assert done.returncode == 0, done.stdout + done.stderr
            # The database is away for about as long as in a fail-over.
            shop.run("stop", "db")
            time.sleep(12)
            shop.run("start", "db")
            time.sleep(45)
        return version - 1

    with ThreadPoolExecutor(1) as pool:
        changes = pool.submit(change)
        while not changes.done():
            with suppress(httpx2.TransportError):
                path = "/unlucky" if rng.random() < 0.01 else "/"
                statuses.append(shop.fetch(path, rng.choice(cluster.numbers)).status_code)
            assert shop.read_states()[3] == []
            time.sleep(0.2)
    figure(f"{changes.result()} deploys; {sum(each >= 500 for each in statuses)} of {len(statuses)} requests failed")
