"""Tests that a database with data outside its volume is not replaced until a user confirms a dump."""

import json
import shlex
import time

import pytest

from tests.sim.cluster.test_advice import list_alerts, run_cli
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DIRECTORY = "/var/lib/postgresql/data"
HELD = "db is held as it is"


class Shop:
    """A stack whose database has left its volume. Its file names the variable, which only version 0.7.0 did unasked."""

    def __init__(self, cluster, folder, *, is_moved=True):
        self.cluster, self.folder = cluster, folder
        self.run("env set --secret DB_USER=postgres -n shop")
        self.deploy("/var/lib/${DB_USER}ql/data")
        assert not self.list_holds()
        if is_moved:
            self.run("env set DB_USER=hunter2 -n shop")
            (self.alert,) = wait_until(self.list_holds, 30, "the alert")

    def run(self, line):
        return run_cli(self.cluster, 1, *shlex.split(line))

    def deploy(self, directory=DIRECTORY, version=1, **environment):
        common = {"image": "app", "command": ["sleep", "99999"], "restart": "always"}
        database = {"environment": {"PGDATA": directory, **environment}, "volumes": [f"data:{DIRECTORY}"]}
        web = {"environment": {"VERSION": str(version)}, "depends_on": ["db"]}
        project = {"services": {"db": common | database, "web": common | web}, "volumes": {"data": {}}}
        (self.folder / "compose.yaml").write_text(json.dumps(project))
        return self.run(f"stack deploy shop --file {self.folder}/compose.yaml")

    def list_holds(self):
        return [each for each in list_alerts(self.cluster).values() if each["kind"] == "data-outside-volume"]

    def describe_operations(self):
        with self.cluster.client(1) as client:
            return " ".join(each["message"] for each in client.get("/api/operations").json()["data"]["operations"])

    def list_servers(self):
        return [each for each in self.cluster.list_running() if "PGDATA" in each.env]


def test_the_container_survives_every_change_until_the_dump_is_confirmed(simulate, tmp_path):
    shop = Shop(simulate(nodes=1), tmp_path)
    (server,) = shop.list_servers()
    assert shop.alert["severity"] == "critical"
    assert "hunter2" not in shop.alert["message"]
    assert "degraded" in shop.run("stack ls")
    assert HELD in shop.run("stack info shop")
    (tmp_path / "repository").mkdir()
    (tmp_path / "value").write_text("a long enough passphrase")
    shop.run(f"backup init {tmp_path}/repository --passphrase-file {tmp_path}/value")
    shop.run("backup run shop")
    shop.run(f"alert ack {shop.alert['id']}")

    for line in ("env set A=1 --service db -n shop", "stack rollback shop", "env set DB_USER=other -n shop"):
        assert HELD in shop.run(line), line
    assert HELD in shop.deploy(version=2)
    assert [each.env["VERSION"] for each in shop.cluster.list_running() if each is not server] == ["2"]
    assert HELD in shop.deploy(version=2)
    assert HELD in shop.run("stack info shop")
    (held_deploy, *_) = json.loads(shop.run("stack history shop -o json"))
    (secret,) = (each["name"] for each in json.loads(shop.run("app info shop/db -o json"))["secrets"])
    shop.run(f"secret update {secret} {tmp_path}/value -n shop")
    for line in (
        "stop shop/db",
        "app scale shop/db 0",
        "app restart shop/db",
        "app update shop/db --env A=2",
        "app rollback shop/db",
        "rm shop/db",
        "stack stop shop",
        "stack rm shop",
        "backup restore shop --yes",
    ):
        done = shop.cluster.cli(1, *line.split())
        assert done.returncode != 0, line
        assert HELD in done.stderr, line
    time.sleep(120)  # simulated
    assert shop.list_servers() == [server]
    assert [each["kind"] for each in list_alerts(shop.cluster).values()] == ["data-outside-volume"]

    assert "`hivemind stop web -n shop`" in shop.alert["message"]
    assert "`hivemind stop db -n shop --have-dump`" in shop.alert["message"]
    shop.run("stop db -n shop --have-dump")
    assert HELD not in shop.deploy()
    assert [each.env["PGDATA"] for each in shop.list_servers()] == [DIRECTORY]
    wait_until(lambda: not shop.list_holds(), 30, "the end of the alert")
    assert "degraded" not in shop.run("stack ls")

    shop.run(f"stack rollback shop --to {held_deploy['number']}")
    assert [each.env["PGDATA"] for each in shop.list_servers()] == [DIRECTORY]
    assert "db wrote outside its volume" in shop.run("backup restore shop --yes")
    assert [each.env["PGDATA"] for each in shop.list_servers()] == [DIRECTORY]


def test_a_secret_update_that_would_move_the_database_is_refused(simulate, tmp_path):
    shop = Shop(simulate(nodes=1), tmp_path, is_moved=False)
    (server,) = shop.list_servers()
    (secret,) = (each["name"] for each in json.loads(shop.run("app info shop/db -o json"))["secrets"])
    (tmp_path / "value").write_text("hunter2")
    update = f"secret update {secret} {tmp_path}/value -n shop"

    refused = shop.cluster.cli(1, *update.split())

    assert refused.returncode != 0
    assert "db would start empty outside its volume" in refused.stderr
    assert "hunter2" not in refused.stderr
    time.sleep(30)  # simulated
    assert shop.list_servers() == [server]
    shop.deploy(POSTGRES_USER="${DB_USER}")
    shop.run("env set DB_USER=hunter2 -n shop")
    assert [each.env["PGDATA"] for each in shop.list_servers()] == [DIRECTORY]


@pytest.mark.soak
def test_a_move_into_the_pool_waits_for_the_confirmation(simulate, tmp_path):
    shop = Shop(simulate(nodes=1), tmp_path)
    (server,) = shop.list_servers()
    shop.run("volume update data -n shop --pooled --detach")
    time.sleep(60)  # simulated
    assert shop.list_servers() == [server]
    assert "waiting for the rescue of the data of db" in shop.describe_operations()
    shop.run("stop db -n shop --have-dump")
    shop.deploy()
    wait_until(lambda: not shop.describe_operations(), 60, "the move")
