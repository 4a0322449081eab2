"""Tests a full disk: writes fail with a specific code, reads work, no replicas are placed, and the node recovers."""

from pathlib import Path

import httpx2
import pytest

from tests.support.apps import Sleeper, containers, deploy
from tests.support.cluster import Cluster
from tests.support.leaders import NOT_YET
from tests.support.small_disk import small_disk
from tests.support.waiting import wait_until

SIZE_BYTES = 24 * 1024 * 1024


def fill_disk(folder: Path) -> Path:
    """Creates a file that fills the disk."""
    balloon = folder / "balloon"
    with balloon.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4096))
        except OSError:
            return balloon


@pytest.mark.lab
def test_a_daemon_with_a_full_disk_serves_reads_and_recovers(tmp_path: Path) -> None:
    folder = tmp_path / "disk"
    with (
        small_disk(folder, SIZE_BYTES),
        Cluster(nodes=1, data_dir=folder, options=["--leader-wait", "1"]) as cluster,
        cluster.client(1, timeout_s=30) as client,
    ):
        name = cluster.node(1).name

        def write(text: str, client: httpx2.Client = client) -> httpx2.Response:
            return client.put(f"/api/nodes/{name}/labels", json={"labels": {"text": text}})

        assert write("before").status_code == 200
        balloon = fill_disk(folder)
        # The write during which the disk turns out to be full is only answered after 15 s. Those after it are refused.
        with cluster.client(1, timeout_s=3) as impatient:
            refused = wait_until(
                lambda: answer if (answer := write("x" * 1000, impatient)).status_code == 503 else None,
                60,
                "writes are refused",
                errors=NOT_YET,
            )
        assert refused.json()["error"]["code"] == "storage_full"
        assert "Retry-After" in refused.headers
        assert client.get(f"/api/nodes/{name}").status_code == 200
        assert cluster.node(1).is_running()
        balloon.unlink()
        wait_until(lambda: write("after").status_code == 200, 60, "writes go on by themselves", errors=NOT_YET)
        assert client.get(f"/api/nodes/{name}").json()["data"]["labels"]["text"] == "after"


@pytest.mark.lab
def test_a_node_with_a_full_disk_gets_no_new_replicas_and_is_reported(tmp_path: Path) -> None:
    cluster = Cluster(nodes=3, data_dir=tmp_path / "cluster", options=["--preset", "local"])
    node = cluster.node(3)
    with small_disk(node.data_dir, SIZE_BYTES), cluster:
        sleeper = Sleeper("web")
        deploy(cluster, 1, sleeper.body(3))
        balloon = fill_disk(node.data_dir)

        def report() -> tuple[str, list[str]]:
            with cluster.client(1) as client:
                status = client.get(f"/api/nodes/{node.name}").json()["data"]["status"]
                alerts = client.get("/api/alerts").json()["data"]["alerts"]
                return status, [alert["message"] for alert in alerts if alert["id"].startswith("disk-full.")]

        def is_full() -> bool:
            status, alerts = report()
            return status == "disk_full" and len(alerts) == 1 and f"the disk of {node.data_dir} is full" in alerts[0]

        wait_until(is_full, 60, "the report of the full disk", errors=NOT_YET)
        deploy(cluster, 1, Sleeper("news").body(4))
        assert node.name not in {each["node_id"] for each in containers(cluster, 1, "news")}
        # Existing replicas keep running there.
        assert {each["node_id"] for each in containers(cluster, 1, "web")} == {each.name for each in cluster.nodes}
        balloon.unlink()
        wait_until(lambda: report() == ("ready", []), 60, "it is ready again", errors=NOT_YET)
        cluster.wait_ready([1, 2, 3])


@pytest.mark.lab
@pytest.mark.soak
def test_a_full_volume_under_a_running_app_is_reported(tmp_path: Path) -> None:
    folder = tmp_path / "disk"
    with small_disk(folder, SIZE_BYTES), Cluster(nodes=1, data_dir=tmp_path / "cluster") as cluster:
        created = cluster.cli(1, "volume", "create", "data", "--type", "hostpath", "--path", str(folder))
        assert created.returncode == 0, created.stderr
        deploy(cluster, 1, {**Sleeper("db").body(1), "volumes": [{"name": "data", "mount_path": "/data"}]})

        def list_alerts() -> str:
            with cluster.client(1) as client:
                return " ".join(alert["message"] for alert in client.get("/api/alerts").json()["data"]["alerts"])

        balloon = fill_disk(folder)
        assert "volume default/data, used by db, is full" in wait_until(list_alerts, 60, "the alert")
        balloon.unlink()
        wait_until(lambda: not list_alerts(), 60, "the end of the alert")
