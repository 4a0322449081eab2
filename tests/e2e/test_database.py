"""Tests that PostgreSQL loses no rows under constant inserts during common operations.

No acknowledged row may be lost, and two servers must never run on the same data.
"""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from runtime import labels
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.postgres import DATA, POSTGRES_IMAGE, Inserts, find_postgres, postgres_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]

PORT = 15432


@pytest.fixture
def image(cluster: LabCluster) -> str:
    server = find_postgres()
    if server is None:
        pytest.skip("PostgreSQL is not installed (Debian: apt-get install postgresql)")
    archive = postgres_archive(server)
    for number in cluster.numbers:
        cluster.node(number).host.engine.load_image(archive)
    return POSTGRES_IMAGE


class Servers:
    """Counts the running database containers of each host continuously.

    `most` is the highest count so far, `looks` the number of counts.
    """

    def __init__(self, cluster: LabCluster) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.most = 0
        self.looks = 0

    def __enter__(self) -> Servers:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(0.05):
            for number in self._cluster.numbers:
                node = self._cluster.node(number)
                try:
                    found = node.host.engine.containers({labels.NODE: node.name}, stopped=False)
                except OSError:
                    continue  # its engine is being restarted
                self.most = max(self.most, len(found))
                self.looks += 1


def make_app_body(name: str, image: str) -> dict[str, Any]:
    return {
        "name": name,
        "image": image,
        "ports": [{"container_port": 5432, "host_port": PORT}],
        "volumes": [{"name": "rows", "mount_path": DATA}],
        "stop_grace_period": "60s",
    }


def test_a_database_loses_no_row(cluster: LabCluster, image: str) -> None:
    cluster.post(1, "/deploy", make_app_body("pg", image))
    (container,) = cluster.wait_running(1, "pg", 1)
    home = cluster.number_of(container["node_id"])
    door = next(number for number in cluster.numbers if number != home)
    host = cluster.node(home).host

    def running_servers() -> list[str]:
        """The running containers of all apps, each with its start time."""
        found = cluster.get(door, "/containers", limit=100)["containers"]
        return [f"{each['id']} {each['started_at']}" for each in found if each["status"] == "running"]

    def update() -> None:
        done = cluster.cli(door, "app", "update", "pg", "-e", "V=2", timeout_s=120)
        assert done.returncode == 0, done.stdout + done.stderr

    def bad_update() -> None:
        """Must not stop the old container, because the new one never becomes ready."""
        done = cluster.cli(door, "app", "update", "pg", "--image", "nowhere:1", timeout_s=120)
        assert done.returncode != 0, done.stdout

    def restart() -> None:
        cluster.post(door, "/restart", {"name": "pg"})

    def drain() -> None:
        """Must not stop the container, because its data is on this node only."""
        path = f"/nodes/{cluster.node(home).name}/maintenance"
        cluster.post(door, path, {"enable": True, "drain": True})
        _wait_for_rows(inserts, 500)
        cluster.post(door, path, {"enable": False})

    def renew(name: str) -> None:
        for app in cluster.get(door, "/apps")["apps"]:
            cluster.delete(door, f"/apps/{app['name']}")
        cluster.post(door, "/deploy", make_app_body(name, image))

    def restart_engine() -> None:
        host.kill_engine()
        host.start_engine()

    def restart_daemon_meanwhile() -> None:
        restart()
        cluster.node(home).kill9()
        cluster.node(home).start()
        cluster.wait_ready(cluster.numbers)

    steps: dict[str, Callable[[], None]] = {
        "update": update,
        "update to no image": bad_update,
        "restart": restart,
        "drain": drain,
        "delete and deploy": lambda: renew("pg"),
        "engine restart": restart_engine,
        "daemon killed in a restart": restart_daemon_meanwhile,
        "deploy of another name": lambda: renew("successor"),
    }
    with Servers(cluster) as servers, Inserts(cluster.node(door).address, PORT) as inserts:
        for name, step in steps.items():
            _wait_for_rows(inserts, 200)
            inserts.longest_gap_s = 0.0
            before, count = running_servers(), len(inserts.acknowledged)
            step()
            if step in (drain, bad_update):
                assert running_servers() == before
            else:
                wait_until(lambda: len(now := running_servers()) == 1 and now != before, 120, f"the end of: {name}")  # noqa: B023
            _wait_for_rows(inserts, 200)
            stored = len(inserts.acknowledged) - count
            print(f"{name}: {stored} rows stored meanwhile, with a gap of {inserts.longest_gap_s:.1f} s at most")
        assert not inserts.missing()
    assert servers.looks > 100
    assert servers.most == 1
    print(f"{len(inserts.acknowledged)} acknowledged rows, none lost")


def _wait_for_rows(inserts: Inserts, count: int) -> None:
    """Waits until `count` more rows are stored."""
    wanted = len(inserts.acknowledged) + count
    wait_until(lambda: len(inserts.acknowledged) >= wanted, 180, f"{count} more rows", errors=NOT_YET)
