"""Tests a pooled volume on a host with a real engine that loses power and its volume records."""

import pytest

from runtime import labels
from runtime.volumes.pool import loop_device
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.soak, pytest.mark.timeout(900)]


def test_a_pooled_volume_has_its_limit_and_survives_daemon_engine_and_power_failures(tmp_path):
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path / "cluster", options=["--pool-max-size", "512Mi"]) as cluster:
        node = cluster.node(1)
        host, file = node.host, node.data_dir / "pool/pool.img"

        def shell(script):
            def find():
                return host.engine.containers({labels.APP: "db"}, stopped=False)

            (container,) = wait_until(find, 120, "the container")
            return host.docker("exec", container, "sh", "-c", script)

        def find_alert():
            return next((each for each in cluster.get(1, "/alerts")["alerts"] if "volume-full" in each["id"]), None)

        assert not file.parent.exists()
        cluster.cli_json(1, "admin", "config", "set", "volumes.pooled", "true")
        cluster.cli_json(1, "volume", "create", "data", "--size", "32Mi")
        mounts = [{"name": "data", "mount_path": "/data"}, {"name": "data", "mount_path": "/part", "sub_path": "part"}]
        body = {"name": "db", "image": "busybox:local", "command": ["sleep", "3600"], "volumes": mounts}
        cluster.post(1, "/deploy", {**body, "stop_grace_period": "200ms"})
        assert "btrfs" in shell("echo row > /part/rows; grep ' /data ' /proc/mounts")
        assert "quota exceeded" in shell("dd if=/dev/zero of=/data/large bs=1M count=64 2>&1; sync -f /data")
        assert "within its size limit" in wait_until(find_alert, 120, "the alert", errors=NOT_YET)["message"]
        shell("rm /data/large; sync -f /data")

        node.kill9()
        assert shell("cat /data/part/rows").strip() == "row"
        host.kill_host()
        wait_until(lambda: loop_device.find_device(file) is None, 60, "the release of the loop device")
        host.start_host()
        host.start_engine()
        (stopped,) = host.engine.containers({labels.APP: "db"})
        host.docker("start", stopped, check=False)
        assert not host.engine.containers({labels.APP: "db"}, stopped=False)
        host.docker("system", "prune", "--force")
        host.docker("volume", "rm", *host.docker("volume", "ls", "--quiet").split())

        node.start()
        assert shell("cat /part/rows").strip() == "row"
        cluster.wait_ready([1])
        cluster.cli_json(1, "rm", "db")
        cluster.cli_json(1, "volume", "rm", "--force", "data")
        volumes = str(file.with_name("root") / "volumes")
        wait_until(lambda: not host.exec("ls", volumes).strip(), 120, "the removal of the subvolume")
        assert not host.docker("volume", "ls", "--quiet").strip()
