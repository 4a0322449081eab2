"""Tests the backup policy in a simulated cluster, through the command line."""

import json
import shutil
import time

import pytest
import trio
import yaml

from consensus.queries.backups.stack_backups import FIRST_DELAY_S
from hivemind.backups.consistent_capture import StackCapture
from runtime.backups.capture.session import CaptureSession
from tests.support.leaders import leader, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SQLITE = b"SQLite format 3\0".ljust(4096, b"\0")


class Owner:
    """Types commands at node `at`."""

    def __init__(self, cluster, home):
        self.cluster, self.home, self.at = cluster, home, 1
        self.target = home / "target"
        self.target.mkdir()
        (home / "passphrase").write_text("correct horse\n")

    def run(self, *words, fails=False):
        done = self.cluster.cli(self.at, *map(str, words))
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout if "json" in words else done.stdout + done.stderr

    def read(self, *words):
        return json.loads(self.run(*words, "-o", "json"))

    def init(self, *options, fails=False):
        return self.run(
            "backup", "init", self.target, "--passphrase-file", self.home / "passphrase", *options, fails=fails
        )

    def deploy(self, stack, *, backup=None, fails=False, **homes):
        """`homes`: the node of each volume, which has a service of its own."""
        services = {
            name: {
                "image": "busybox:local",
                "pull_policy": "never",
                "command": ["sleep", "99999"],
                "volumes": [f"{name}:/data"],
                "deploy": {"placement": {"constraints": [f"node.hostname=={self.cluster.node(number).name}"]}},
            }
            for name, number in homes.items()
        }
        project = {"services": services, "volumes": {name: {} for name in homes}}
        project |= {} if backup is None else {"x-hivemind": {"backup": backup}}
        (file := self.home / "compose.yaml").write_text(yaml.safe_dump(project))
        return self.run("stack", "deploy", "-f", file, stack, fails=fails)

    def locate(self, volume):
        (found,) = (self.home / "cluster").rglob(f"hivemind-*-{volume}-IN-*")
        return found / "data" if (found / "data").exists() else found

    def get_status(self, stack):
        return self.read("backup", "status", stack)["stacks"][0]

    def list_alerts(self):
        return [each["id"] for each in self.read("alert", "ls") if each["kind"] == "stack-backup-failed"]


def test_one_policy_covers_all_stacks_and_reports_what_it_cannot_back_up(simulate, tmp_path):
    owner = Owner(simulate(nodes=1), tmp_path)
    assert "no backup of cache, uploads" in owner.deploy("shop", uploads=1, cache=1)
    (owner.locate("uploads") / "logo").write_bytes(b"x" * 1000)
    assert "shop: no backup of cache, uploads" in owner.run("status")
    assert "backup init" in owner.run("backup", "run", fails=True)
    assert "schedule: expected" in owner.init("--schedule", "often", fails=True)
    assert not list(owner.target.iterdir())

    assert "--restore" in owner.init(
        "--keep-last", 2, "--keep-hours", 0, "--keep-daily", 0, "--keep-weekly", 0, "--keep-monthly", 0
    )
    assert "(cache, uploads)" in owner.run("backup", "set", "shop", "--exclude", "cahce", fails=True)
    owner.run("backup", "set", "shop", "--exclude", "cache")
    made = [owner.read("backup", "run")[0]["point"] for _ in range(3)]
    points = owner.read("backup", "ls")
    assert [each["id"] for each in points] == made[:0:-1]
    assert [(each["name"], each["bytes"]) for each in points[0]["volumes"]] == [("uploads", 1000)]
    assert "no backup" not in owner.run("status")

    # These containers cannot be frozen.
    (owner.locate("uploads") / "state").write_bytes(SQLITE)
    assert "uploads (state) was copied while in use" in owner.run("backup", "run", "shop", fails=True)
    assert [each["complete"] for each in owner.read("backup", "ls")] == [False, True, True]
    assert (owner.get_status("shop")["last_good_point"], owner.list_alerts()) == (
        made[-1],
        ["stack-backup-failed.shop"],
    )
    owner.run("stack", "stop", "shop")
    (stopped,) = owner.read("backup", "run")
    assert (stopped["consistency"], owner.list_alerts()) == ("stopped", [])
    owner.run("backup", "pin", "shop", stopped["point"])
    assert "PINNED" in owner.run("backup", "ls")
    assert "backup unpin shop" in owner.run("backup", "rm", "shop", stopped["point"], fails=True)
    assert owner.get_status("shop")["last_good_point"] == stopped["point"]
    owner.run("backup", "unpin", "shop", stopped["point"])
    owner.run("backup", "rm", "shop", stopped["point"])
    assert owner.get_status("shop")["last_good_point"] is None

    # As if the disk were not mounted.
    shutil.move(owner.target, tmp_path / "away")
    owner.target.mkdir()
    assert str(owner.target) in owner.run("backup", "run", fails=True)
    owner.target.rmdir()
    shutil.move(tmp_path / "away", owner.target)

    assert "x-hivemind.backup.exclude" in owner.deploy("blog", posts=1, backup={"exclude": ["post"]}, fails=True)
    owner.deploy("blog", posts=1, backup={"schedule": "off", "exclude": ["posts"]})
    assert owner.get_status("blog")["status"] == "off"
    assert "no backup" not in owner.deploy("blog", posts=1)
    time.sleep(FIRST_DELAY_S + 30)
    assert [owner.get_status(each)["status"] for each in ("shop", "blog")] == ["succeeded"] * 2
    owner.run("stack", "rm", "blog")
    assert [each["stack"] for each in owner.read("backup", "run")] == ["shop"]
    assert len(owner.read("backup", "ls", "blog")) == 1

    (tmp_path / "passphrase").write_text("battery staple")
    assert "passphrase" in owner.init(fails=True)
    owner.run("backup", "passphrase", "--passphrase-file", tmp_path / "passphrase")
    owner.run("backup", "disable")
    owner.init("--schedule", "off")
    (point,) = owner.read("backup", "ls", "blog")
    assert list(owner.target.glob("**/data/blog/*"))
    owner.run("backup", "rm", "blog", point["id"])
    assert not list(owner.target.glob("**/data/blog/*"))
    assert [
        each.name for each in owner.target.glob("*/*/restic/blog/**/*") if each.is_file() and each.parent.name != "keys"
    ] == ["config"]


def test_a_backup_is_repeated_after_a_leader_failure_and_covers_every_node(simulate, tmp_path, monkeypatch):
    owner = Owner(cluster := simulate(nodes=3), tmp_path)
    wait_all_voting(cluster)
    first = leader(cluster)
    owner.at, other = sorted({1, 2, 3} - {first.number})
    owner.deploy("shop", uploads=owner.at, rows=other)
    owner.init()
    with monkeypatch.context() as patch:
        patch.setattr(StackCapture, "finish_and_list_entries", staticmethod(trio.sleep_forever))
        owner.run("backup", "run", "--detach")
        wait_until(lambda: owner.get_status("shop")["status"] == "running", 30, "the backup")
        first.kill9()
        wait_until(lambda: owner.get_status("shop")["status"] == "failed", 60, "the next leader", poll_s=2)
    assert (owner.read("backup", "ls"), owner.list_alerts()) == ([], [])
    first.start()
    wait_until(lambda: owner.get_status("shop")["status"] == "succeeded", 120, "the retry", poll_s=10)

    wait_all_voting(cluster)
    cluster.node(other).kill9()
    assert cluster.node(other).name in owner.run("backup", "run", fails=True)
    (point,) = owner.read("backup", "ls")
    assert [each["name"] for each in point["volumes"]] == ["rows", "uploads"]


def test_resumed_backups_keep_their_settings_and_their_recovery_points(simulate, tmp_path):
    owner = Owner(simulate(nodes=1), tmp_path)
    owner.deploy("shop", uploads=1)
    owner.init("--schedule", "off", "--time-zone", "Europe/Berlin", "--keep-hours", 0, "--keep-last", 100)
    for _ in range(5):
        owner.run("backup", "run", "shop")
    before = owner.read("backup", "set", "--keep-monthly", 36)

    for options, keep in (((), before["keep"]), (("--keep-daily", 14), before["keep"] | {"daily": 14})):
        owner.run("backup", "disable")
        resumed = json.loads(owner.init(*options, "-o", "json"))
        assert (resumed["schedule"], resumed["time_zone"], resumed["keep_hours"]) == ("off", "Europe/Berlin", 0)
        assert resumed["keep"] == keep
    owner.run("backup", "run", "shop")
    assert len(owner.read("backup", "ls", "shop")) == 6


def test_the_empty_volume_of_a_database_client_does_not_fail_a_backup_without_a_freeze(simulate, tmp_path, monkeypatch):
    make_capture = CaptureSession._make_volume_capture

    async def keep_uploads_busy(session, name, *arguments):
        volume = await make_capture(session, name, *arguments)
        volume.is_quiet &= name != "shop/uploads"
        return volume

    monkeypatch.setattr(CaptureSession, "_make_volume_capture", keep_uploads_busy)
    owner = Owner(simulate(nodes=1), tmp_path)
    client = {"image": "mariadb:local", "command": ["sleep", "99999"], "volumes": ["/var/lib/mysql", "uploads:/data"]}
    (file := tmp_path / "compose.yaml").write_text(
        yaml.safe_dump({"services": {"web": client}, "volumes": {"uploads": {}}})
    )
    owner.run("stack", "deploy", "-f", file, "shop")
    time.sleep(60)  # simulated
    owner.init("--schedule", "off")
    assert owner.run("backup", "run", "shop").count("not captured as one consistent snapshot") == 1
    assert [each["complete"] for each in owner.read("backup", "ls")] == [True]
