"""Tests each consistency method of the backup policy, on containers that keep writing."""

import shutil
import time
from functools import partial

import pytest
import trio

from consensus.model.backup import DirectoryTarget
from runtime.backups.repository.repository import Repository
from runtime.stores.location import open_location
from scripts.drill.database import ApiFailed
from tests.e2e.managed_postgres import PASSPHRASE, open_postgres_site, start_postgres
from tests.support.postgres_images import name_image, why_missing
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.soak,
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.skipif(why_missing(15) is not None, reason=why_missing(15) or ""),
]
# The sender logs a line, and waits until the receiver has logged one, too. So the logs never differ by more than one.
RECEIVER = "exec nc -l -p 7000 -e sh -c 'while read line; do echo >> /data/log; echo; done'"
SENDING = "while echo >> /data/log && echo && read line; do usleep 2000; done"
SENDER = f"until nc receiver 7000 -e sh -c '{SENDING}'; do sleep 1; done"


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    return tmp_path_factory.mktemp("target")


@pytest.fixture(scope="module")
def site(tmp_path_factory, target):
    with open_postgres_site(tmp_path_factory.mktemp("site") / "cluster", 15) as opened:
        body = {"target": {"type": "directory", "path": str(target)}, "passphrase": PASSPHRASE}
        opened.call("PUT", "/backups/policy", body)
        yield opened


@pytest.fixture(scope="module")
def key(site, target):
    return trio.run(Repository.unlock, open_location(DirectoryTarget(path=str(target)), None), PASSPHRASE).key


def deploy(site, stack, name, node, *, pooled=False, path="/data", **fields):
    volume = {"name": name, "namespace": stack, "node": site.cluster.node(node).name, "pooled": pooled}
    site.call("POST", "/volumes/create", volume)
    app = {"name": name, "namespace": stack, "image": "busybox:local", "stop_grace_period": "200ms", **fields}
    site.call("POST", "/deploy", app | {"volumes": [{"name": name, "mount_path": path}]})


def wait_for_command(site, stack, app, *command):
    wait_until(lambda: not site.cluster.cli(1, "exec", "-n", stack, app, "--", *command).returncode, 120, app, poll_s=1)


def back_up(site, stack):
    """Return the method of each volume."""
    site.cluster.cli_json(1, "backup", "run", stack)
    point = site.call("GET", f"/backups/points?stack={stack}")["points"][0]
    return {each["name"]: each["consistency"] for each in point["volumes"]}


@pytest.mark.parametrize("node", [2, 3], ids=["one node", "two nodes"])
@pytest.mark.parametrize("pooled", [0, 1, 2], ids=["plain", "mixed", "pooled"])
def test_volumes_are_backed_up_at_one_consistent_instant(site, target, key, tmp_path, pooled, node):
    stack = f"pair-{pooled}-{node}"
    ports = [{"container_port": 7000}]
    deploy(site, stack, "receiver", 2, pooled=pooled > 0, command=["sh", "-c", RECEIVER], ports=ports)
    deploy(site, stack, "sender", node, pooled=pooled > 1, command=["sh", "-c", SENDER])
    wait_for_command(site, stack, "receiver", "test", "-s", "/data/log")

    async def count_lines():
        repository, counts = Repository(open_location(DirectoryTarget(path=str(target)), None), key), []
        point = await repository.find_point(stack)
        for entry in point.volumes:
            (folder := tmp_path / point.id / entry.name).mkdir(parents=True)
            await repository.restore_files(point, entry, folder)
            counts.append((folder / "log").stat().st_size)
        return counts

    earlier = 0
    for _ in range(3):
        assert list(back_up(site, stack).values()) == ["snapshot"] * pooled + ["frozen"] * (2 - pooled)
        received, sent = trio.run(count_lines)
        assert earlier < received <= sent <= received + 1
        earlier = received
    for app in ("sender", "receiver"):
        site.call("DELETE", f"/apps/{app}?namespace={stack}")


def test_a_database_that_exceeds_the_freeze_time_is_dumped(site):
    server = {"image": name_image(15), "env": {"POSTGRES_PASSWORD": "secret"}}
    deploy(site, "busy", "db", 2, path="/var/lib/postgresql/data", **server)
    deploy(site, "busy", "web", 2, command=["sh", "-c", "while usleep 100000; do date > /data/now; done"])
    wait_for_command(site, "busy", "db", "pg_isready", "-h", "127.0.0.1")
    site.cluster.cli_json(1, "backup", "set", "busy", "--max-freeze", "30s")
    assert back_up(site, "busy") == {"db": "frozen", "web": "frozen"}
    site.cluster.cli_json(1, "backup", "set", "busy", "--max-freeze", "1ms")
    assert back_up(site, "busy") == back_up(site, "busy") == {"db": "dump", "web": "live"}

    wait_for_command(site, "busy", "web", "touch", "/data/app.sqlite")
    refused = site.cluster.cli(1, "backup", "run", "busy")
    assert (refused.returncode, "app.sqlite" in refused.stderr) == (1, True), refused.stderr


def test_a_managed_database_is_restored_to_any_point_in_time(site, target, tmp_path):
    database, load = start_postgres(site, 15)
    database.wait_archived(0)
    for _ in range(2):
        load.wait_rows(100)
        at_s = time.time()
        load.wait_rows(100)
        assert back_up(site, database.namespace) == {"data": "snapshot"}
        database.check_restored(at_s, load.writers.acks)
    assert [each["schedule"] for each in database.read()["archives"]] == ["@policy"]
    assert not {"archive-gap", "archive-late", "stack-backup-failed"} & database.list_alerts().keys()

    # A copy of the live repository is complete if it takes the folders in order, but not without its WAL.
    for path in sorted(target.iterdir()):
        copy = partial(shutil.copytree, ignore=shutil.ignore_patterns(".*")) if path.is_dir() else shutil.copy
        copy(path, tmp_path / "copy" / path.name)
    (tmp_path / "passphrase").write_text(PASSPHRASE)
    export = ["backup", "export", tmp_path / "copy", database.namespace, "--passphrase-file", tmp_path / "passphrase"]
    verify = partial(site.cluster.cli, 1, *map(str, export), "--verify")
    assert ((done := verify()).returncode, "complete as of" in done.stderr) == (0, True), done.stderr
    shutil.rmtree(*tmp_path.glob("copy/clusters/*/wal"))
    assert ((done := verify()).returncode, "the WAL archive of volume data" in done.stderr) == (1, True), done.stderr


def test_a_backup_directory_that_is_not_shared_by_all_nodes_is_refused(site, target, tmp_path):
    (own := tmp_path / "own").mkdir()
    site.cluster.node(3).host.exec("mount", "-t", "tmpfs", "own", str(own))
    with pytest.raises(ApiFailed, match=f"{site.cluster.node(3).name}.*must mount the same directory"):
        site.call("PUT", "/backups/policy", {"target": {"type": "directory", "path": str(own)}, "passphrase": "horse"})
    assert site.call("GET", "/backups/policy")["location"] == str(target)
