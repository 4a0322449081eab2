"""Today's daemon continues a released cluster, with its stacks, deleted tenants and backup repository.

A cluster only writes and prunes its own part of a repository, so these tests start from the stored data directory.
"""

import json
import time
from functools import partial
from pathlib import Path

import pytest

from consensus.log.feature_levels import LEVEL
from runtime.volumes.archives import encryption
from tests import stored
from tests.integration.test_stored_state import list_changed_paths
from tests.stored import deleted_tenants, exports, mounted_folders, rolled_back_migrations
from tests.stored.docker_site import STACKS
from tests.stored.nouns import data_of
from tests.stored.stack_history import VERSIONS, unpack_repository
from tests.stored.test_repository import read_files
from tests.support.archives import pack_texts
from tests.support.simulated import cluster as simulation
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
each_site_since_0_8 = pytest.mark.parametrize("release", stored.SITES_SINCE_0_8, ids=stored.name_folder)


class UpgradedCluster(simulation.SimulatedCluster):
    def make_node(self, number, address, argv):
        return simulation.SimulatedNode(number, stored.NAME, address, self.data_dir, argv)

    def run(self, *words):
        done = self.cli(1, *words)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def ask(self, method, path, **options):
        with self.client(1, timeout_s=120) as client:
            return data_of(client.request(method, f"/api{path}", **options))

    def reset_volumes(self, stack):
        """Start a stack's volumes empty, because the data directory is stored without them."""
        for volume in self.ask("GET", f"/volumes?namespace={stack}")["volumes"]:
            if not volume.get("snapshot"):
                self.ask("POST", f"/volumes/{volume['name']}/reset?namespace={stack}")


@pytest.fixture
def cluster(release, tmp_path, monkeypatch):
    data_dir = stored.unpack_data_dir(release, tmp_path / "cluster" / stored.NAME)
    stopped_s = max(path.stat().st_mtime for path in (data_dir / "raft").rglob("*"))
    # Pruning pauses for a day after a restore.
    monkeypatch.setattr(simulation, "START_S", stopped_s + 25 * 3600)
    memory_bytes = encryption.MEMORY_BYTES
    cluster = UpgradedCluster(data_dir=data_dir.parent, nodes=1, seed=1)
    cluster.admin_password = stored.PASSWORD
    try:
        cluster.open()
        # The simulation lowers the cost of the key derivation, which is part of the format. It also undoes this.
        encryption.MEMORY_BYTES = memory_bytes
        cluster.node(1).start()
        cluster.wait_ready([1])
        wait_until(lambda: cluster.ask("GET", "/cluster")["feature_level"] == LEVEL, 60, "the new feature level")
        yield cluster
    finally:
        cluster.stop()


def list_points_to_prune_and_pin(exported, stack):
    """Return a stack's recovery points, beginning with the oldest one on which no exported WAL archive is based."""
    names = [each for each in exported if each.startswith(f"{stack} ")]
    points = [each for each in names if ".base." not in each]
    # An archive is named after the time of its oldest base backup, which belongs to the last point begun by then.
    times = (time.gmtime(int(each.split(".")[-3]) // 1000) for each in names if ".base." in each)
    limits = (time.strftime(f"{stack} %Y%m%dT%H%M%SZ", each) for each in times)
    bases = {max(each for each in points if each[: len(limit)] <= limit) for limit in limits}
    pruned = next(each for each in points if each not in bases)
    return [pruned, *(each for each in points if each != pruned)]


def back_up_and_prune(cluster, stack, volume, points):
    """Add recovery points, and prune some of them and `points[0]`. The other `points` are pinned."""
    for point in points[1:]:
        cluster.run("backup", "pin", *point.split())
    cluster.run("backup", "unpin", *points[0].split())
    cluster.run("backup", "rm", *points[0].split())
    cluster.run(
        "backup", "set", "--keep-last=1", *(f"--keep-{each}=0" for each in ("hours", "daily", "weekly", "monthly"))
    )
    added = []
    for number in range(3):
        # The new points share blocks with the released ones.
        files = VERSIONS["second"] | {"index": "Grüße", "new": str(number)}
        cluster.ask("PUT", f"/volumes/{volume}/restore?namespace={stack}", content=pack_texts(files))
        time.sleep(2)
        cluster.run("backup", "run", stack)
        added.append(cluster.ask("GET", f"/backups/stacks/{stack}")["last_good_point"])
    cluster.run("backup", "rm", stack, *added[:2])
    time.sleep(2)
    cluster.run("backup", "run", stack)


@pytest.mark.parametrize("release", [*stored.WITH_REPOSITORY, *stored.SITES], ids=stored.name_folder)
def test_released_points_restore_exactly_after_new_backups_and_prunes(release, cluster, tmp_path):
    repository, expected = unpack_repository(release, tmp_path), stored.read_record(release / exports.FILE)
    objects = set((tmp_path / "repository").glob("clusters/*/data/*/*"))
    volumes = {"forum": "removed-data", "kiosk": "pages"} if release in stored.SITES else {"diary": "pages"}
    for stack in volumes:
        cluster.run("stack", "stop", stack)
        cluster.reset_volumes(stack)
        for path in cluster.ask("GET", f"/backups/stacks/{stack}")["settings"].get("include", ()):
            cluster.run("backup", "set", stack, "--no-include", path)
    cluster.run("backup", "init", *repository)
    for stack, volume in volumes.items():
        points = list_points_to_prune_and_pin(expected, stack)
        back_up_and_prune(cluster, stack, volume, points)
        del expected[points[0]]
        assert any(not path.exists() for path in objects if path.parent.name == stack), "released data was pruned"

    export = partial(cluster.run, "backup", "export", *repository)
    assert set(exports.list_points(export, "--verify")) > set(expected)
    for point, files in expected.items():
        assert exports.describe_point(export, point) == files, point
    if "diary" in volumes:
        cluster.run("backup", "restore", "diary", "--point", points[-1].split()[1], "--yes")
        cluster.run("stack", "stop", "diary-copy")
        cluster.run("stack", "start", "diary")
        (writer,) = (each for each in cluster.list_running() if "/pages" in each.volumes)
        assert (writer.env["VERSION"], read_files(writer.volumes["/pages"])) == ("second", VERSIONS["second"])


@pytest.mark.parametrize("release", stored.SITES, ids=stored.name_folder)
def test_settings_histories_and_volumes_are_read_as_in_the_released_version(release, cluster):
    for path, before in json.loads((release / "answers.json").read_text()).items():
        now = cluster.ask("GET", path)
        if path.endswith("/settings") and release not in stored.SITES_SINCE_0_8:
            # Since version 0.8.0, an added database also provides stack variables.
            now["variables"] = [it for it in now["variables"] if (it["service"], it["source"]) != (None, "database")]
        assert list(list_changed_paths(before, now, path)) == []
    for stack in STACKS:
        body = {"services": {"added": {"variables": {"NEW": "1"}}}, "dry_run": True}
        plan = cluster.ask("PATCH", f"/stacks/{stack}/settings", json=body)
        assert [(each["kind"], each["name"]) for each in plan["objects"] if each["change"] != "none"] == [
            ("app", "added")
        ]


def export_newest_point(cluster, release, stack, folder):
    cluster.run("backup", "export", *unpack_repository(release, folder), stack, "--to", str(folder / "export"))
    return folder / "export"


@each_site_since_0_8
def test_folder_volumes_and_host_paths_are_intact(release, cluster, tmp_path):
    def find_web():
        return next((each for each in cluster.list_running() if "/theme" in each.volumes), None)

    # The data directory is stored without volumes, so the node unpacks the folder from the released registry.
    assert (
        read_files(wait_until(find_web, 120, "the replica with the folder").volumes["/theme"]) == mounted_folders.THEME
    )
    photos = cluster.ask("GET", f"/apps/photos?namespace={mounted_folders.STACK}")
    albums = cluster.ask("GET", f"/volumes/albums?namespace={mounted_folders.STACK}")
    (bind,) = photos["binds"]
    assert (bind["mount_path"], albums["type"]) == ("/originals", "hostpath")
    assert bind["host_path"] == str(Path(albums["path"]).with_name("originals"))

    exported = export_newest_point(cluster, release, mounted_folders.STACK, tmp_path)
    assert read_files(exported / "volumes/theme.ro") == mounted_folders.THEME
    assert read_files(exported / "volumes/font.file.ro") == {"font": mounted_folders.FONT}
    (originals,) = (exported / "host-paths").iterdir()
    assert read_files(originals) == {"photo": mounted_folders.ON_HOST["originals/photo"]}


@each_site_since_0_8
def test_an_admin_still_reads_what_remains_of_deleted_tenants(release, cluster, tmp_path):
    reused, abandoned = deleted_tenants.REUSED, deleted_tenants.ABANDONED
    assert [(it["id"], it["namespaces"]) for it in cluster.ask("GET", "/tenants")["tenants"]] == [("second", [reused])]
    assert [it["name"] for it in cluster.ask("GET", f"/volumes?namespace={abandoned}")["volumes"]] == ["boxes"]
    newest, *_ = cluster.ask("GET", f"/deployments?namespace={reused}")["deployments"]
    assert deleted_tenants.VARIABLE in json.dumps(cluster.ask("GET", f"/deployments/{newest['id']}"))
    exported = export_newest_point(cluster, release, reused, tmp_path)
    assert read_files(exported / "volumes/files") == {"note": f"{deleted_tenants.FILE}\n"}


@each_site_since_0_8
@pytest.mark.parametrize(
    ("stack", "status"),
    [(rolled_back_migrations.MANUAL, "succeeded"), (rolled_back_migrations.AUTOMATIC, "rolled_back")],
)
def test_a_stack_that_was_rolled_back_after_a_migration_has_old_code_and_new_data(
    release, cluster, tmp_path, stack, status
):
    assert cluster.ask("GET", f"/stacks/{stack}/deploys")["deploys"][0]["status"] == status
    migrate, web = (cluster.ask("GET", f"/apps/{name}?namespace={stack}") for name in ("migrate", "web"))
    assert (migrate["env"]["VERSION"], web["env"]["VERSION"]) == ("1", "1")
    assert migrate["args"] == rolled_back_migrations.describe_migration(1)
    assert read_files(export_newest_point(cluster, release, stack, tmp_path) / "volumes/data") == {"schema": "2\n"}

    # The upgrade has recorded that version 2 migrated the data.
    (warning,) = cluster.ask("POST", f"/stacks/{stack}/restart")["warnings"]
    assert warning.startswith("migrate counts as completed without running, because a newer version")
