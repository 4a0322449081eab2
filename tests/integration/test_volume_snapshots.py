"""Tests moving a volume into the storage pool during writes, and reverting volumes to pre-update snapshots."""

import json
import re

import pytest

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.integration.test_volumes import get_from_api, run_cli_json
from tests.support.apps import deploy
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.btrfs, pytest.mark.soak]

OPTIONS = ["--pool-max-size", "512Mi"]
# Each row goes to the volume, and then to the host as its acknowledgement. The last one is written after SIGTERM.
COUNTER = """
write() { echo $1 >> /data/rows && echo $1 >> /acks/rows; }
trap 'write stopped; exit 0' TERM
[ -n "$DAMAGE" ] && echo damaged > /data/rows && touch /acks/damaged && exit 1
grep -q damaged /data/rows && exec sleep 3600
grep ' /data ' /proc/mounts > /acks/mount
while :; do write $RANDOM; sleep 0.02; done
"""


def test_the_documented_snapshot_commands_work(tmp_path):
    given = """
        hivemind volume create data --pooled
        hivemind run --name db -v data:/data hivemind/whoami
        hivemind app update db -e VERSION=2
    """
    words = {
        "data-before-8b8acda57f": "$(hivemind volume snapshots data | grep -o 'data-before-[0-9a-f]*' | head -n 1)"
    }
    (tmp_path / "home").mkdir()
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", options=OPTIONS) as cluster:
        Reader(cluster, tmp_path / "home", words).follow(*pages(["volume-snapshots"]), given)
        snapshots = get_from_api(cluster, 1, "/volumes/data/snapshots")["snapshots"]
        assert [each["labels"].get("hivemind.before-update") for each in snapshots] == ["db", "db"]


@pytest.mark.docker
def test_no_row_is_lost_by_the_move_or_by_a_failed_update(docker_host, tmp_path):
    acks = tmp_path / "acks"
    acks.mkdir()

    def read_rows():
        script = "cat /data/rows > /acks/read"
        job = ("--name", "read", "--image", "busybox:local", "-v", "data:/data", "-v", f"{acks}:/acks", "--wait")
        assert cluster.cli(1, "job", "create", *job, "--", "sh", "-c", script).returncode == 0
        return (acks / "read").read_text()

    def list_snapshots():
        return [each["name"] for each in get_from_api(cluster, 1, "/volumes/data/snapshots")["snapshots"]]

    with Cluster(
        nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host, options=OPTIONS
    ) as cluster:
        body = {"name": "db", "image": "busybox:local", "command": ["sh", "-c", COUNTER], "stop_grace_period": "2s"}
        body["volumes"] = [{"name": "data", "mount_path": "/data"}]
        deploy(cluster, 1, {**body, "replicas": 1, "binds": [{"host_path": str(acks), "mount_path": "/acks"}]})
        wait_until((acks / "rows").exists, 60, "the first row")

        run_cli_json(cluster, 1, "volume", "update", "data", "--pooled")
        wait_until(lambda: "btrfs" in (acks / "mount").read_text(), 120, "the app's start in the pool")
        run_cli_json(cluster, 1, "restart", "db")
        wait_until(lambda: re.search(r"(?s)stopped.*stopped\n\d", (acks / "rows").read_text()), 120, "the restart")
        assert not list_snapshots()

        done = cluster.cli(1, "app", "update", "db", "-e", "DAMAGE=yes", timeout_s=240)
        assert done.returncode != 0, done.stdout
        assert (acks / "damaged").exists()
        wait_until(
            lambda: "rolled_back" in json.dumps(get_from_api(cluster, 1, "/deployments")), 120, "the app's rollback"
        )
        (snapshot,) = list_snapshots()

        run_cli_json(cluster, 1, "stop", "db")
        run_cli_json(cluster, 1, "volume", "rollback", "data", snapshot)
        rows = read_rows()
        assert rows == (acks / "rows").read_text()
        assert (rows.count("stopped"), rows.split()[-1]) == (3, "stopped")
        assert [each["is_undo"] for each in get_from_api(cluster, 1, "/kept-copies")["kept_copies"]] == [True]


def test_a_migration_from_another_node_is_undone_after_the_volume_has_moved(cluster, tmp_path):
    two = cluster(nodes=2, options=OPTIONS)
    idle = {"replicas": 1, "command": ["sleep", "3600"]}
    run_cli_json(two, 1, "volume", "create", "data", "--pooled")
    deploy(two, 1, {"name": "db", "image": "db", "volumes": [{"name": "data", "mount_path": "/data"}], **idle})
    (old,) = two.data_dir.glob("*/pool/root/volumes/*/data")
    (old / "schema").write_text("1")
    former = get_from_api(two, 1, "/volumes/data")["node_id"]
    (other,) = (node.name for node in two.nodes if node.name != former)

    # The hook does not mount the volume. Its write stands for a request to the database.
    hooks = {"pre": {"command": f"printf 2 > {old}/schema"}}
    web = {"name": "web", "image": "web", "depends_on": [{"app": "db"}], **idle}
    web |= {"update_strategy": {"type": "rolling-update", "hooks": hooks}, "node_affinity": f"node.id={other}"}
    deploy(two, 1, web)
    run_cli_json(two, 1, "app", "update", "web", "-e", "VERSION=2")
    assert (old / "schema").read_text() == "2"
    (snapshot,) = get_from_api(two, 1, "/volumes/data/snapshots")["snapshots"]
    assert snapshot["labels"] == {"hivemind.before-update": "web"}

    run_cli_json(two, 1, "volume", "move", "data", other)
    run_cli_json(two, 1, "stop", "db")
    assert [get_from_api(two, 1, f"/volumes/{name}")["node_id"] for name in ("data", snapshot["name"])] == [
        other,
        former,
    ]
    (new,) = (path for path in two.data_dir.glob("*/pool/root/volumes/*/data") if old.parents[2] not in path.parents)
    assert (new / "schema").read_text() == "2"
    run_cli_json(two, 1, "volume", "rollback", "data", snapshot["name"])
    # The data from before the rollback stays where it was, for `volume undo`.
    (rolled_back,) = (path for path in new.parents[1].glob("*/data") if path != new)
    assert [(each / "schema").read_text() for each in (rolled_back, new)] == ["1", "2"]
    assert [each["is_undo"] for each in get_from_api(two, 1, "/kept-copies")["kept_copies"]] == [True]
