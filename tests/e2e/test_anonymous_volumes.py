"""Tests that data in an image's `VOLUME` and in anonymous volumes is never lost, on three real engines."""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from consensus.log.feature_levels import LEVEL
from tests.e2e.clusters import Clusters
from tests.e2e.lab_cluster import NOT_YET, LabCluster, plan_stored_stack
from tests.e2e.test_database import Servers
from tests.lab.lab import Lab
from tests.support.cli import command_line
from tests.support.postgres import POSTGRES_IMAGE, Inserts, find_postgres, postgres_archive
from tests.support.program_images import missing_programs, nginx_archive, redis_archive
from tests.support.released import released_program
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]

PORT = 15433
PAGES = "/usr/share/nginx/html"
COMPOSE = f"""
services:
  cache:
    image: redis:local
    pull_policy: never
    restart: unless-stopped
    command: [--appendonly, "yes", --appendfsync, always]
    environment: {{RELEASE: "${{RELEASE}}"}}
  notes:
    image: nginx:local
    pull_policy: never
    restart: unless-stopped
    environment: {{RELEASE: "${{RELEASE}}"}}
    volumes: [{PAGES}]
"""


@pytest.fixture(scope="module", autouse=True)
def images(lab: Lab) -> None:
    server = find_postgres()
    if server is None or missing_programs():
        pytest.skip("needs the programs of Debian's packages nginx, redis-server and postgresql")
    for archive in (postgres_archive(server), redis_archive(is_older=True), nginx_archive()):
        for host in lab.hosts:
            host.engine.load_image(archive)


class Shop:
    """The stack of COMPOSE."""

    def __init__(self, cluster: LabCluster, folder: Path) -> None:
        self._cluster, self._folder = cluster, folder
        self._run = command_line(cluster, 1)
        (folder / "compose.yaml").write_text(COMPOSE)

    def run(self, *arguments: str) -> str:
        done = self._run(*arguments)
        assert done.exit_code == 0, done.output
        return done.output

    def deploy(self, release: int, *options: str, command: str = "deploy") -> str:
        (self._folder / ".env").write_text(f"RELEASE={release}\n")
        return self.run("stack", command, "shop", "-f", str(self._folder / "compose.yaml"), *options)

    def execute(self, app: str, *command: str) -> str:
        (container,) = self._cluster.wait_running(1, f"shop/{app}", 1)
        done = self._cluster.cli(1, "container", "exec", container["id"], "--", *command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def write(self) -> None:
        assert self.execute("cache", "redis-cli", "set", "order", "42") == "OK"
        self.execute("notes", "sh", "-c", f"echo mine > {PAGES}/note")

    def read(self) -> tuple[str, str]:
        return self.execute("cache", "redis-cli", "get", "order"), self.execute("notes", "cat", f"{PAGES}/note")


def test_a_stack_keeps_its_data(cluster: LabCluster, tmp_path: Path) -> None:
    shop = Shop(cluster, tmp_path)
    for output in (shop.deploy(1, command="diff"), shop.deploy(1)):
        assert output.count("warning: cache has its data at /data in an anonymous volume") == 1, output
        assert output.count(f"warning: notes has its data at {PAGES} in") == 1, output
    assert shop.execute("notes", "cat", f"{PAGES}/index.html")
    shop.write()
    shop.deploy(2)
    assert shop.read() == ("42", "mine")
    shop.deploy(2, "--force-recreate")
    assert shop.read() == ("42", "mine")
    assert plan_stored_stack(cluster, 3, "shop") == {"none"}
    shop.run("stack", "rm", "shop", "--volumes")
    wait_until(lambda: not any(map(_volumes, cluster.lab.hosts)), 120, "engines without volumes")


def test_a_lost_node_keeps_the_data_that_its_replica_left(cluster: LabCluster) -> None:
    run = command_line(cluster, 1)
    app = ("--name", "cache", "--image", "redis:local", "--node-affinity", f"node.id != {cluster.node(1).name}")
    assert "anonymous volume" in run("deploy", *app, "--reschedule-after", "5s").output

    def redis(*command: str, on: list[int] | None = None) -> str:
        (container,) = cluster.wait_running(1, "cache", 1, on=on)
        return cluster.cli(1, "container", "exec", container["id"], "--", "redis-cli", *command).stdout.strip()

    assert (redis("set", "order", "42"), redis("save")) == ("OK", "OK")
    (volume,) = cluster.get(1, "/volumes")["volumes"]
    lost = cluster.number_of(volume["node_id"])
    cluster.node(lost).host.kill_host()
    assert redis("exists", "order", on=[5 - lost]) == "0"
    wait_until(lambda: f"{volume['name']} on {volume['node_id']}" in str(cluster.get(1, "/alerts")), 60, "the alert")
    cluster.restart_host(lost)
    cluster.wait_ready(cluster.numbers)
    named = run("app", "update", "cache", "-v", f"{volume['name']}:/data")
    assert named.exit_code == 0, named.output
    assert redis("get", "order", on=[lost]) == "42"


def _volumes(host: Any) -> list[str]:
    return [volume["Name"] for volume in host.engine.call("GET", "/volumes")["Volumes"] or ()]


def test_postgres_loses_no_row(cluster: LabCluster) -> None:
    body = {"name": "pg", "image": POSTGRES_IMAGE, "stop_grace_period": "60s"}
    cluster.post(1, "/deploy", {**body, "ports": [{"container_port": 5432, "host_port": PORT}]})
    (container,) = cluster.wait_running(1, "pg", 1)
    home = cluster.node(cluster.number_of(container["node_id"]))
    door = next(number for number in cluster.numbers if number != home.number)
    run = command_line(cluster, door)

    def cli(*arguments: str, code: int = 0) -> None:
        done = run(*arguments)
        assert done.exit_code == code, done.output

    def server() -> list[str]:
        found = cluster.containers(door, "pg")
        return [f"{each['id']} {each['started_at']}" for each in found if each["status"] == "running"]

    def rebalance() -> None:
        """Fill the database's node, until the leader moves replicas away from it."""
        others = [f"/nodes/{cluster.node(each).name}/maintenance" for each in cluster.numbers if each != home.number]
        for path in others:
            cluster.post(door, path, {"enable": True})
        cluster.deploy(door, "crowd", 3, resources={"cpu": 0.5})
        for path in others:
            cluster.post(door, path, {"enable": False})
        wait_until(lambda: len(cluster.spread(door, "crowd")) == 3, 300, "a balanced cluster")
        cluster.delete(door, "/apps/crowd")
        cluster.wait_no_containers("crowd")

    def drain() -> None:
        path = f"/nodes/{home.name}/maintenance"
        cluster.post(door, path, {"enable": True, "drain": True})
        wait_until(lambda: "the data of volume pg-1-" in str(cluster.get(door, f"/nodes/{home.name}")), 60, "why")
        cluster.post(door, path, {"enable": False})

    def stop_and_start() -> None:
        cli("stop", "pg")
        cli("start", "pg")

    def restart_engine() -> None:
        home.host.kill_engine()
        home.host.start_engine()

    steps: dict[str, Callable[[], None]] = {
        "update": lambda: cli("app", "update", "pg", "-e", "V=2"),
        "rollback": lambda: cli("app", "rollback", "pg"),
        "blue-green": lambda: cli("app", "update", "pg", "-e", "V=3", "--strategy", "blue-green"),
        "failed update": lambda: cli("app", "update", "pg", "-e", "PORT=none", code=1),
        "restart": lambda: cli("restart", "pg"),
        "stop and start": stop_and_start,
        "engine restart": restart_engine,
    }
    with Inserts(cluster.node(door).address, PORT) as inserts:

        def wait_for_rows() -> None:
            count = len(inserts.acknowledged) + 100
            wait_until(lambda: len(inserts.acknowledged) >= count, 180, "100 more rows")

        wait_for_rows()
        before = server()
        rebalance()
        drain()
        assert server() == before
        with Servers(cluster) as servers:
            for name, step in steps.items():
                inserts.longest_gap_s, before = 0.0, server()
                step()
                wait_until(lambda: len(now := server()) == 1 and now != before, 180, f"the end of: {name}")  # noqa: B023
                wait_until(lambda: not cluster.get(door, "/apps/pg")["deployment_id"], 180, "no deployment")
                wait_for_rows()
                assert not inserts.missing(), name
                print(f"{name}: a gap of {inserts.longest_gap_s:.1f} s at most")
    assert servers.most == 1
    assert len(cluster.get(door, "/volumes")["volumes"]) == 1
    print(f"{len(inserts.acknowledged)} acknowledged rows, none lost")


def test_containers_of_the_released_version_keep_their_data(lab: Lab, clusters: Clusters, tmp_path: Path) -> None:
    clusters.stop()
    program = released_program(tmp_path / "released", "0e92af48")
    options = ["--lost-after", "60s"]
    with LabCluster(lab, data_dir=tmp_path / "cluster", options=options, program=program, executed=True) as cluster:
        shop = Shop(cluster, tmp_path)
        shop.deploy(1)
        shop.write()
        for node in cluster.nodes:
            assert node.sigterm() == 0
            node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
            node.start()
            cluster.wait_ready(cluster.numbers)
        wait_until(lambda: cluster.get(1, "/cluster")["feature_level"] == LEVEL, 60, "the new level", errors=NOT_YET)
        assert plan_stored_stack(cluster, 3, "shop") == {"none"}
        shop.deploy(2)
        assert shop.read() == ("42", "mine")
        assert sum(len(_volumes(host)) for host in lab.hosts) == 2
        shop.run("stack", "rm", "shop", "--volumes")
        for name in ("cache", "notes"):
            cluster.wait_no_containers(f"shop/{name}")
