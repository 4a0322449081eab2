"""Tests that Gitea and Miniflux keep working and keep their data through PostgreSQL lifecycle events in any order.

HIVEMIND_EVENTS_SEED chooses the order.
"""

import os
import random
import re
import secrets
import time
from datetime import UTC, datetime

import pytest

from tests.applications import images
from tests.applications.gitea import Gitea
from tests.applications.miniflux import Miniflux
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S
from tests.hivemind.manual.outside import serve_s3
from tests.support.postgres_images import why_missing
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.haproxy,
    pytest.mark.soak,
    pytest.mark.skipif(why_missing(15, 18) is not None, reason=why_missing(15, 18) or ""),
]
SEED = os.environ.get("HIVEMIND_EVENTS_SEED", "1")


class OnOldPostgres(Hivemind):
    """Installs templates with PostgreSQL 15."""

    def _deploy(self, kind):
        images.push(self.registry, "postgres:15")
        template = self.find_template(kind.name)
        text = template.read_text().replace("postgres:18", "postgres:15")
        template.write_text(text.replace(":/var/lib/postgresql", ":/var/lib/postgresql/data"))
        return super()._deploy(kind)


class Stack:
    def __init__(self, platform, application):
        self.platform, self.application, self.cluster = platform, application, platform.cluster
        self.name = application.name

    def run(self, *arguments):
        return self.platform.run(*arguments, "-n", self.name)

    def get(self, path):
        return self.platform.get(path, namespace=self.name)

    def ask(self, statement):
        psql = 'psql -XAt -v ON_ERROR_STOP=1 -U "$POSTGRES_USER" -d "$POSTGRES_DB" -c "$0"'
        return self.platform.run("exec", f"{self.name}/db", "--", "sh", "-c", psql, statement).strip()

    def wait_protected(self):
        """Wait until the database would fail over without loss, and its present data can be restored."""

        def is_protected():
            if self.get("/databases/db")["protection"] != "synchronous":
                return False
            copies, ranges = self.get("/volumes/database")["replication"], self.get("/databases/db/restore-ranges")
            return (
                copies["auto_failover"] and not copies["move"] and any(each["is_present"] for each in ranges["ranges"])
            )

        wait_until(is_protected, 2 * WAIT_S, lambda: f"the protection of {self.get('/databases/db')}", poll_s=5)

    def check(self):
        self.wait_protected()
        self.platform.wait_until_healthy()
        for host in reversed(self.platform.lab.hosts):
            self.application.visitor.address = host.address
            self.application.wait_until_served()
            self.application.run_journey()
        self.application.check_data()


def rotate_password(stack):
    password, template = secrets.token_hex(12), str(stack.platform.find_template(stack.name))
    with stack.application.keep_writing() as failures:
        stack.ask(f"ALTER ROLE CURRENT_USER PASSWORD '{password}'")
        stack.platform.run("catalog", "install", template, "--set", f"SERVICE_PASSWORD_POSTGRES={password}")
    print(f"writes that failed: {[str(each)[:80] for each in failures]}")
    assert (
        stack.platform.run("exec", f"{stack.name}/db", "--", "sh", "-c", "echo $POSTGRES_PASSWORD").strip() == password
    )


def fail_over(stack):
    """The node has neither the visitor's address nor files, whose last seconds a failover may lose."""
    cluster = stack.cluster
    spared = {each["node_id"] for each in stack.get("/volumes")["volumes"] if each["name"] == "files"}
    victims = [cluster.node(number).name for number in (2, 3) if cluster.node(number).name not in spared]
    if stack.get("/databases/db")["node_id"] not in victims:
        with stack.application.keep_writing():
            stack.run("volume", "move", "database", victims[0])
        stack.wait_protected()
    before = stack.get("/databases/db")
    node = cluster.node(number := cluster.number_of(before["node_id"]))
    with stack.application.keep_writing():
        stack.application.wait_until_served()
        node.host.pause("host")
        node.host.cut_power(node.data_dir)
        has_moved = lambda: stack.get("/databases/db")["node_id"] == before["confirmed_by"]  # noqa: E731
        wait_until(has_moved, WAIT_S, "the failover", poll_s=2, errors=(AssertionError,))
    stack.application.check_data()
    with stack.platform.trust_registry():
        cluster.restart_host(number)
    cluster.wait_ready(cluster.numbers)


def restore_time(stack):
    application = stack.application
    application.write()
    target, kept = datetime.now(UTC).isoformat(), list(application.acknowledged)
    later = application.write()
    stack.ask("DROP SCHEMA public CASCADE")
    stack.run("database", "restore", "db", "--to", target, "--replace")
    application.acknowledged = kept
    with application.keep_writing():
        application.wait_until_served()
    assert later not in application.read_keys()


def upgrade_postgres(stack):
    platform = stack.platform
    with stack.application.keep_writing():
        output = stack.run("database", "upgrade", "db", "--image", f"{platform.registry.host}/library/postgres:18")
    assert "warning" not in output
    assert stack.ask("SHOW server_version").startswith("18")
    # As the command says.
    template = platform.find_template(stack.name)
    image, mount = re.search(r"  image: (\S+)\n  volumes: (\S+)\n", output).groups()
    text = re.sub(r"\S+/postgres:15", image, template.read_text())
    template.write_text(text.replace("database:/var/lib/postgresql/data", mount))


@pytest.mark.parametrize("kind", [Miniflux, Gitea], ids=lambda kind: kind.name)
def test_user_journeys_pass_after_each_database_event(kind, tmp_path):
    events = random.Random(f"{SEED} {kind.name}").sample(
        [rotate_password, fail_over, restore_time, upgrade_postgres], 4
    )
    print(f"seed {SEED}: {', '.join(event.__name__ for event in events)}")
    (key := tmp_path / "key.txt").write_text("secret")
    with open_platform(OnOldPostgres, tmp_path, hosts=3) as platform, serve_s3(platform.lab.place.observer) as store:
        stack = Stack(platform, platform.install(kind))
        stack.application.set_up()
        target = f"--s3-bucket backups --s3-endpoint {store} --s3-access-key-id id --s3-secret-key-file {key}".split()
        stack.run(
            "volume", "backup-schedule", "create", "nightly", "--volume", "database", "--schedule", "@daily", *target
        )
        stack.check()
        for event in events:
            began_s = time.monotonic()
            event(stack)
            stack.check()
            print(f"{event.__name__}: {time.monotonic() - began_s:.0f} s", flush=True)

        # The stack can still be updated, and keeps the new version of its database.
        platform.publish(stack.application, 2)
        platform.update(stack.application)
        stack.check()
        assert stack.ask("SHOW server_version").startswith("18")
        print(f"acknowledged writes, all intact: {len(stack.application.acknowledged)}")
