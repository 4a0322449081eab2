"""Tests `stack deploy --adopt` with real engines. `tests/sim/cluster/test_adoption_faults.py` interrupts each step."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.e2e.adopted_site import AdoptedSite
from tests.e2e.copied_databases import remove_pools
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.lab import Lab
from tests.support.cluster import clean_environment
from tests.support.images import busybox_archive
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab
PLACES = ("/data", "/cache", "/uploads")


def find_mount_directory(site, container, place):
    """Return the directory of a container's mount, as this machine sees it."""
    mounts = site.cluster.node(1).inspect(container)["Mounts"]
    source = next(each["Source"] for each in mounts if each["Destination"] == place)
    return Path(f"/proc/{site.host.init_pid()}/root{source}")


def add_unusual_files(top):
    (top / "private").mkdir()
    with (sparse := top / "private/sparse").open("wb") as file:
        file.seek(64 << 20)
        file.write(b"end")
    os.link(sparse, top / "second name")
    (top / "link").symlink_to("/etc/passwd")
    os.setxattr(sparse, "user.origin", b"old")
    for path, mode in ((sparse, 0o4640), (top / "private", 0o2750), (top, 0o751)):
        os.chown(path, 999, 998)
        path.chmod(mode)


def describe_unusual_files(top):
    paths = [top, top / "private", top / "private/sparse", top / "second name", top / "link"]
    sparse = paths[2]
    return (
        [(each.st_mode, each.st_uid, each.st_gid) for each in map(Path.lstat, paths)],
        (sparse.samefile(paths[3]), paths[4].readlink(), os.getxattr(sparse, "user.origin")),
        (sparse.stat().st_size, sparse.stat().st_mtime_ns, sparse.stat().st_blocks < 1000),
    )


@pytest.mark.guarantee
def test_a_project_is_reverted_after_a_failure_and_then_adopted_with_all_its_data(cluster, tmp_path):
    site = AdoptedSite(cluster, "moving", tmp_path, 18431)
    try:
        old = [find_mount_directory(site, site.container, place) for place in PLACES]
        for top in old:
            add_unusual_files(top)
        before = list(map(describe_unusual_files, old))
        with site.keep_posting():
            command, site.service["command"] = site.service["command"], ["false"]
            done = site.adopt()
            assert (done.returncode, "runs as before" in done.stderr) == (1, True), done.stderr
            site.check(is_adopted=False)

            site.service["command"] = command
            done = site.adopt()
            assert done.returncode == 0, done.stderr
        site.check(is_adopted=True)
        new = [find_mount_directory(site, site.list_new()[0], place) for place in PLACES]
        assert list(map(describe_unusual_files, new)) == list(map(describe_unusual_files, old)) == before
        assert site.acknowledged[-1] not in (old[0] / "posts").read_text().split()
    finally:
        site.host.docker("rm", "--force", "--volumes", site.container)
        site.host.docker("volume", "rm", "moving_data")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """One host, whose Docker volumes are on a disk of 100 MiB."""
    folder = tmp_path_factory.mktemp("cluster")
    with Lab(1, engines=False) as lab:
        host, disk = lab.host(1), tmp_path_factory.mktemp("disk") / "volumes.img"
        host.exec("sh", "-c", f"truncate -s 100M {disk} && mkfs.ext4 -q {disk}")

        def boot():
            host.exec("sh", "-c", f"mkdir -p /var/lib/docker/volumes && mount -o loop {disk} /var/lib/docker/volumes")
            host.start_engine()

        boot()
        host.engine.load_image(busybox_archive())
        with LabCluster(lab, data_dir=folder) as cluster:
            yield cluster, boot
            print(cluster.log_tails())
    remove_pools(folder)


def wait_for_stage(site, *stages):
    """Return the site's deploy once it has ended, or its adoption is in one of `stages`."""

    def find():
        with site.cluster.client(1) as client:
            deploy = client.get(f"/api/stacks/{site.name}/deploys/1").json().get("data")
        return deploy if deploy and (deploy["is_final"] or deploy["adoption"]["stage"] in stages) else None

    return wait_until(find, 300, f"one of {stages}", errors=NOT_YET, poll_s=0.02)


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["client", "daemon", "host"])
def test_one_version_serves_after_a_kill_in_any_stage(server, tmp_path, fault):
    (cluster, boot), stages = server, ["copying", "stopping", "starting", "switched"]
    node = cluster.node(1)
    for number, stage in enumerate(stages):
        port = 18440 + number + 10 * ["client", "daemon", "host"].index(fault)
        site = AdoptedSite(cluster, f"{fault}-{stage}", tmp_path, port, at_stop="sleep 1")
        environment = clean_environment() | cluster.login_variables(1)
        # The host's page cache survives its end, so no acknowledged post may be lost.
        with (
            site.keep_posting(),
            subprocess.Popen([*cluster.program, *site.list_arguments()], env=environment) as client,
        ):
            reached = wait_for_stage(site, *stages[number:])["adoption"]["stage"]
            client.kill()
            if fault == "daemon":
                node.kill9()
            elif fault == "host":
                node.host.kill_host()
                node.host.start_host()
                boot()
            if fault != "client":
                node.start()
            deploy = wait_for_stage(site)
        print(f"{fault} killed while {reached}: {deploy['status']} {deploy['message']}")
        assert deploy["status"] in (["succeeded"] if fault == "client" else ["succeeded", "rolled_back"])
        site.check(is_adopted=deploy["status"] == "succeeded")


@pytest.mark.soak
@pytest.mark.parametrize(("name", "port"), [("before-stop", 18480), ("at-stop", 18481)])
def test_a_full_disk_leaves_the_project_serving(server, tmp_path, name, port):
    cluster, fill = server[0], "dd if=/dev/zero of=/data/large bs=1M count=55"
    site = AdoptedSite(cluster, name, tmp_path, port, at_stop=fill if name == "at-stop" else "")
    if name == "before-stop":
        site.host.docker("exec", site.container, "sh", "-c", fill)
    with site.keep_posting():
        done = site.adopt()
    print(done.stderr)
    assert (done.returncode, "would be full" in done.stderr or "No space left" in done.stderr) == (1, True)
    site.check(is_adopted=False)
    assert int(site.host.exec("df", "-m", "--output=used", "/var/lib/docker/volumes").split()[-1]) < 60
    site.host.docker("exec", site.container, "rm", "/data/large")


@pytest.mark.soak
@pytest.mark.btrfs
def test_pooled_volumes_are_copied_straight_into_the_pool(server, tmp_path):
    cluster = server[0]
    site = AdoptedSite(cluster, "pooled", tmp_path, 18482)
    site.settings["x-hivemind"] = {"pooled": True}
    add_unusual_files(old := find_mount_directory(site, site.container, "/data"))
    (site.file.parent / "uploads/page").write_text("old")
    with site.keep_posting():
        done = site.adopt()
    assert done.returncode == 0, done.stderr
    site.check(is_adopted=True)
    (container,) = site.list_new()
    assert describe_unusual_files(find_mount_directory(site, container, "/data")) == describe_unusual_files(old)
    for place in ("/data", "/uploads"):
        assert site.host.docker("exec", container, "stat", "-f", "-c", "%t", place).strip() == "9123683e"

    (site.file.parent / "uploads/page").write_text("edited")
    assert cluster.cli(1, "stack", "deploy", "--file", str(site.file)).returncode == 0
    assert site.host.docker("exec", container, "cat", "/uploads/page").strip() == "edited"
