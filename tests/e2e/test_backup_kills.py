"""Tests SIGKILL at 30 random moments of backups, prunes and restores, with a real daemon on Docker."""

import hashlib
import random
import shutil
import time
from collections import Counter
from pathlib import Path

import pytest
import trio
import yaml

from consensus.model.stack_backup_contents import decode_contents
from runtime.backups.repository.repository import Repository
from runtime.stores.location import DirectoryLocation
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]
KILLS = 10
VOLUMES = ("rows", "uploads")
# Each start logs what it finds, outside of the volumes.
START = "echo $$VERSION $$(cat /run/secrets/token /rows/v /uploads/v) >> /log/starts; exec sleep 99999"


class Site(Owner):
    def __init__(self, cluster, home, rng):
        super().__init__(cluster, home)
        self.rng, self.round, self.moments = rng, 0, Counter()
        for folder in ("log", "project"):
            (home / folder).mkdir()
        self.init(
            "--schedule",
            "off",
            "--keep-last",
            2,
            "--keep-hours",
            0,
            "--keep-daily",
            0,
            "--keep-weekly",
            0,
            "--keep-monthly",
            0,
        )
        self.repository = trio.run(Repository.unlock, DirectoryLocation(self.target), "correct horse")

    def shell(self, script):
        return self.run("exec", "-n", "shop", "web", "--", "sh", "-ec", script)

    def release(self, version):
        web = {
            "image": BUSYBOX_IMAGE,
            "command": ["sh", "-c", START],
            "environment": {"VERSION": version},
            "secrets": ["token"],
            "stop_grace_period": "1s",
            "volumes": [*(f"{name}:/{name}" for name in VOLUMES), f"{self.home}/log:/log"],
        }
        project = {"services": {"web": web}, "volumes": dict.fromkeys(VOLUMES), "secrets": {"token": {"file": "token"}}}
        (self.home / "project/token").write_text(f"{version}\n")
        (self.home / "project/compose.yaml").write_text(yaml.safe_dump(project))
        self.run("stack", "deploy", "-f", self.home / "project/compose.yaml", "shop")
        self.write()

    def write(self):
        """Replace half of the files, so that points share some objects, and a prune has others to delete."""
        self.round += 1
        fill = f"for i in $(seq 100); do head -c 80000 /dev/urandom > f{self.round % 2}-$i; done"
        self.shell(f"for v in {' '.join(VOLUMES)}; do cd /$v; {fill}; echo $VERSION > v; md5sum f* v > sums; done")

    def kill(self, moment, most_s):
        time.sleep(self.rng.uniform(0, most_s))
        self.cluster.node(1).kill9()
        self.moments[moment] += 1
        self.cluster.node(1).start()
        self.cluster.wait_ready([1])

    def wait_backup(self):
        busy = ("queued", "running")
        wait_until(lambda: self.cluster.get(1, "/backups/stacks/shop")["status"] not in busy, 120, "the backup")

    def list_manifests(self):
        return set(self.target.glob("*/*/points/shop.*"))

    async def check_points(self):
        """Read back all listed points, and return the version of each."""
        listing, versions = await self.repository.list_points("shop"), {}
        assert not listing.damaged
        for point in listing.points:
            versions[point.id] = decode_contents(await self.repository.read_contents(point)).apps["web"].env["VERSION"]
            assert tuple(each.name for each in point.volumes) == VOLUMES
            for entry in point.volumes:
                (folder := self.home / "check").mkdir()
                await self.repository.restore_files(point, entry, folder)
                check_files(folder, versions[point.id])
                shutil.rmtree(folder)
        assert versions
        return versions

    def wait_restore(self, number, stage):
        def find():
            row = self.cluster.get(1, f"/stacks/shop/restores/{number}")
            return row if row["is_final"] or row["status"] == stage else None

        return wait_until(find, 180, f"restore {number}", poll_s=0.05)


def check_files(folder: Path, version):
    assert (folder / "v").read_text() == f"{version}\n"
    for digest, name in map(str.split, (folder / "sums").read_text().splitlines()):
        assert hashlib.md5((folder / name).read_bytes()).hexdigest() == digest


def kill_backups(site):
    began_s = time.monotonic()
    site.cluster.post(1, "/backups/run", {"stacks": ["shop"]})
    wait_until(site.list_manifests, 120, "the first point", poll_s=0.01)
    backup_s = time.monotonic() - began_s
    site.wait_backup()
    site.run("backup", "run", "shop")
    for moment in ("backup", "prune") * KILLS:
        site.write()
        before = site.list_manifests()
        site.cluster.post(1, "/backups/run", {"stacks": ["shop"]})
        if moment == "prune":
            # A prune deletes the manifests first, and then their data.
            wait_until(lambda before=before: before - site.list_manifests(), 120, "the prune", poll_s=0.001)
        site.kill(moment, backup_s if moment == "backup" else 0.005)
        site.wait_backup()
        site.moments["interrupted runs"] += site.cluster.get(1, "/backups/stacks/shop")["last"]["status"] == "failed"
        trio.run(site.check_points)


def kill_restores(site):
    versions = trio.run(site.check_points)
    assert set(versions.values()) == {"old", "new"}
    (site.home / "log/starts").write_text("")
    for turn in range(KILLS):
        point = list(versions)[turn % len(versions)]
        number = site.cluster.post(1, "/stacks/shop/restores", {"point": point})["number"]
        stage = site.wait_restore(number, ("fetching", "stopping", "fetching", "starting")[turn % 4])["status"]
        site.kill(stage, 1.5 if stage == "stopping" else 0.6)
        assert (row := site.wait_restore(number, None))["status"] == "succeeded", row["message"]
        found = site.shell(f"echo $VERSION; for v in {' '.join(VOLUMES)}; do cd /$v; md5sum -cs sums; cat v; done")
        assert found.split() == [versions[point]] * 3
    assert set((site.home / "log/starts").read_text().splitlines()) == {"old old old old", "new new new new"}


def test_every_listed_recovery_point_restores_and_no_stack_is_half_restored(tmp_path):
    print("seed", seed := random.randrange(1 << 32))
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        site = Site(cluster, tmp_path, random.Random(seed))
        site.release("old")
        kill_backups(site)
        site.release("new")
        site.run("backup", "run", "shop")
        kill_restores(site)
        print(dict(site.moments))
        assert site.moments["interrupted runs"] >= KILLS

        def has_no_leftovers():
            kept = site.read("volume", "kept", "ls")
            on_engine = [name for name in lab.host(1).docker("volume", "ls", "-q").split() if "-IN-shop" in name]
            return len(on_engine) == len(VOLUMES) + len(kept) and all(each["expires_at"] for each in kept)

        wait_until(has_no_leftovers, 90, "the removal of unfinished copies", poll_s=2)
