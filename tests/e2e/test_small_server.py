"""Tests that encrypted backups fit the smallest supported server, and that an OOM kill raises an alert."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from runtime.engine.cgroups import Cgroups
from tests.e2e.lab_cluster import LabCluster
from tests.hivemind.manual.outside import serve_s3
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]
HOST_BYTES, APP_MIB = 1000 << 20, 320
VOLUMES = [f"data-{number}" for number in range(10)]


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabCluster]:
    with Lab(1) as lab, pytest.MonkeyPatch.context() as patch:
        # A forked daemon would share its memory with a process outside the host.
        patch.delenv("PYTEST_XDIST_WORKER", raising=False)
        Cgroups().write_limit("memory", f"{lab.place.prefix}/{lab.host(1).name}", HOST_BYTES)
        with LabCluster(lab, data_dir=tmp_path_factory.mktemp("small")) as cluster:
            deploy_app(cluster)
            yield cluster
            print(cluster.log_tails())


def deploy_app(cluster: LabCluster) -> None:
    """The app fills each volume with more than one part of an upload, and then holds its memory."""
    fill = "[ -e /data-9/file ] || for each in /data-*; do head -c 17m /dev/urandom > $each/file; done"
    hold = f"dd if=/dev/zero bs={APP_MIB}M count=1 | {{ head -c 1 > /tmp/held; sleep 3600; }}"
    mounts = [{"name": name, "mount_path": f"/{name}"} for name in VOLUMES]
    # The score ranks the app above the daemon also where the daemon may not lower its own.
    (app,) = cluster.deploy(1, "app", 1, command=["sh", "-c", f"{fill}; {hold}"], volumes=mounts, oom_score_adj=500)
    host = cluster.node(1).host
    wait_until(lambda: host.docker("exec", app["engine_id"], "cat", "/tmp/held", check=False), 300, poll_s=0.5)


def read_peak_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


def list_alerts(cluster: LabCluster) -> dict[str, str]:
    return {each["kind"]: each["message"] for each in cluster.get(1, "/alerts")["alerts"]}


def run_all(cluster: LabCluster, action: str, field: str) -> list[str]:
    """Start `action` for all schedules at once, and return the messages of the results."""

    def read_results() -> list[Any]:
        assert cluster.node(1).is_running(), "the daemon was killed"
        results = [cluster.get(1, f"/backup-schedules/{name}")[field] for name in VOLUMES]
        return results if all(results) else []

    for name in VOLUMES:
        cluster.post(1, f"/backup-schedules/{name}/{action}")
    return [each["message"] for each in wait_until(read_results, 600, f"the end of each {action}", poll_s=1)]


@pytest.mark.soak
def test_ten_volumes_are_backed_up_and_verified_without_an_oom_kill(small: LabCluster) -> None:
    """With a schedule for each volume. CI has the next test, with the backup policy."""
    node = small.node(1)
    (holder,), idle_mib = node.host.pids("dd"), read_peak_mib(node.pid)
    with serve_s3(small.lab.place.observer) as url:
        target = {"type": "s3", "bucket": "backups", "endpoint": url, "access_key_id": "id", "secret_access_key": "s"}
        for number, name in enumerate(VOLUMES):
            schedule = {"name": name, "volume": name, "schedule": "@yearly", "incremental": number % 2 == 1}
            small.post(1, "/backup-schedules", schedule | {"target": target, "passphrase": f"horse {number // 5}"})
        assert run_all(small, "run", "last") == [""] * len(VOLUMES)
        assert run_all(small, "verify", "last_verification") == [""] * len(VOLUMES)
    print(f"the daemon's peak: {idle_mib} MiB before, {read_peak_mib(node.pid)} MiB with the backups")
    assert node.host.pids("dd") == [holder], "the app was killed"
    assert "out-of-memory" not in list_alerts(small)


def test_the_policy_backs_up_ten_volumes_without_an_oom_kill(small: LabCluster, tmp_path: Path) -> None:
    node = small.node(1)
    (holder,) = node.host.pids("dd")
    (secret := tmp_path / "secret").write_text("correct horse")
    with serve_s3(small.lab.place.observer) as url:
        s3 = "--s3-endpoint", url, "--s3-access-key-id", "id", "--s3-secret-key-file", str(secret)
        small.cli_json(1, "backup", "init", "s3://backups/policy", *s3, "--passphrase-file", str(secret))
        (result,) = small.cli_json(1, "backup", "run")
        small.cli_json(1, "backup", "disable")
    print(f"the daemon's peak: {read_peak_mib(node.pid)} MiB; {result}")
    assert result["bytes"] == len(VOLUMES) * 17 << 20
    assert node.host.pids("dd") == [holder], "the app was killed"
    assert "out-of-memory" not in list_alerts(small)


def test_a_system_wide_oom_kill_raises_an_alert(small: LabCluster) -> None:
    node = small.node(1)
    hog = "open('/proc/self/oom_score_adj', 'w').write('1000'); b'x' * (2 << 30)"
    node.host.exec(sys.executable, "-c", hog, check=False)
    message = wait_until(lambda: list_alerts(small).get("out-of-memory"), 60, "the alert", poll_s=0.5)
    assert message.startswith(f"node {node.name} ran out of memory")
    small.cli_json(1, "alert", "ack", f"out-of-memory.{node.name}")
    assert "out-of-memory" not in list_alerts(small)
