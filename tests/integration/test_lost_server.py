"""Tests recovering a lost server from its bucket, with real daemons that run in sequence and then concurrently."""

import json
import shutil
import time
from datetime import datetime
from pathlib import Path

import pytest

from runtime.volumes.backups.dump_format import unpack_dump
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.outside import serve_s3
from tests.hivemind.manual.reader import Reader
from tests.integration.test_volumes import WRITER, get_from_api
from tests.support.apps import deploy
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

LOGO = bytes(range(256)) * 40


class Server:
    """A cluster of one node with the project `shop`, whose schedules write to `store`."""

    def __init__(self, cluster: Cluster, home: Path, store: str) -> None:
        self.cluster, self.node, self.try_run = cluster, cluster.node(1), command_line(cluster, 1)
        self._target = ["--s3-bucket", "backups", "--s3-endpoint", store, "--s3-access-key-id", "ID"]
        self._target += ["--s3-secret-key-file", f"{home}/key.txt", "--passphrase-file", f"{home}/passphrase.txt"]

    def run(self, *words: str) -> str:
        done = self.try_run(*words)
        assert done.exit_code == 0, done.output
        return done.output

    def deploy(self) -> Path:
        """Return the directory of the volume `uploads`."""
        web = {"name": "web", "namespace": "shop", "image": "sh", "command": WRITER, "stop_grace_period": "1s"}
        deploy(self.cluster, 1, {**web, "volumes": [{"name": "uploads", "mount_path": "/data"}]}, running=False)
        self.run("wait", "web", "-n", "shop")
        (directory,) = self.node.data_dir.glob("engine/volumes/*uploads*/data")
        return directory

    def schedule(self, name: str, *options: str) -> str:
        """Create a schedule and run it, as the guide does. Returns what the creation has printed."""
        create = "volume", "backup-schedule", "create", name, "-n", "shop", "--volume", "uploads", "--keep-count", "3"
        said = self.run(*create, "--schedule", "@yearly", *self._target, *options)
        self.back_up(name)
        return said

    def back_up(self, name: str) -> None:
        self.run("volume", "backup-schedule", "run", name, "-n", "shop", "--wait")

    def list_alerts(self) -> list[str]:
        return [
            each["id"] for each in get_from_api(self.cluster, 1, "/alerts")["alerts"] if each["kind"] == "target-shared"
        ]


def download_bucket(store: str, folder: Path) -> None:
    import boto3

    client = boto3.client("s3", "us-east-1", endpoint_url=store, aws_access_key_id="id", aws_secret_access_key="s")
    for each in client.list_objects_v2(Bucket="backups")["Contents"]:
        (folder / each["Key"]).parent.mkdir(parents=True, exist_ok=True)
        client.download_file("backups", each["Key"], str(folder / each["Key"]))


@pytest.mark.slow
def test_the_data_is_exported_and_restored_and_the_returning_server_is_noticed(tmp_path: Path) -> None:
    (home := tmp_path / "home").mkdir()
    (home / "key.txt").write_text("secret\n")
    (home / "passphrase.txt").write_text("correct horse\n")
    with serve_s3() as store, Cluster(nodes=1, data_dir=tmp_path / "old") as lost:
        old = Server(lost, home, store)
        (old.deploy() / "logo.png").write_bytes(LOGO)
        assert "another cluster" not in old.schedule("files", "--incremental")
        old.back_up("files")
        began_s = time.time()
        old.schedule("dumps", "--dump-command", "echo rows", "--restore-command", "cat")
        old.run("admin", "backup", state := str(tmp_path / "cluster.backup"))
        old.node.kill9()

        date = json.loads(old.run("admin", "inspect", shutil.copy(state, f"{state}.copy"), "-o", "json"))["date"]
        assert began_s < datetime.fromisoformat(date).timestamp() < time.time()
        said = old.run("admin", "restore", state, "--data-dir", str(tmp_path / "restored"))
        assert f"The backup is from {date[:16].replace('T', ' ')} UTC" in said

        download_bucket(store, home / "backups")
        words = {"https://s3.example.com": store, "postgres dump": "custom dump"}
        Reader(lost, home, words).follow(*pages(["backup-export"]))
        assert [(home / each).read_bytes() for each in ("shop.sql", "logo.png", "uploads/logo.png")] == [
            b"rows\n",
            LOGO,
            LOGO,
        ]
        with (home / "shop.sql.zst").open("rb") as decrypted:
            assert b"".join(unpack_dump(decrypted)) == b"rows\n"

        with Cluster(nodes=1, data_dir=tmp_path / "new") as fresh:
            new = Server(fresh, home, store)
            new.deploy()
            _, command, _ = new.schedule("files", "--incremental").split("`")
            new.run("stop", "web", "-n", "shop")
            refused = new.try_run("volume", "backup-schedule", "restore", "files", "-n", "shop")
            assert (refused.exit_code != 0, "may be of an empty volume" in refused.output) == (True, True)
            downloaded = new.run("volume", "backup-schedule", "download", "files", str(tmp_path / "file"), "-n", "shop")
            assert "may be of an empty volume" in downloaded
            new.run(*command.split()[1:])
            assert [each.read_bytes() for each in new.node.data_dir.glob("engine/volumes/*/data/logo.png")] == [LOGO]
            next(new.node.data_dir.glob("engine/volumes/*/data/logo.png")).write_bytes(b"smaller")
            new.back_up("files")
            assert "may be of an empty" not in new.run("volume", "backup-schedule", "restore", "files", "-n", "shop")
            assert not new.list_alerts(), "the lost server's backups are from before"

            old.node.start()
            lost.wait_ready([1])
            assert wait_until(old.list_alerts, 60, "the old server's alert") == ["target-shared.files-IN-shop"]
            old.back_up("files")
            new.back_up("files")
            assert wait_until(new.list_alerts, 60, "the new server's alert") == ["target-shared.files-IN-shop"]
