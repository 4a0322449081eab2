"""Tests disaster recovery of real applications that were backed up during writes, after losing all machines and the
registry.
"""

import shutil
import time
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.applications import images
from tests.applications.gitea import Gitea
from tests.applications.guestbook import Guestbook
from tests.applications.miniflux import Miniflux
from tests.applications.ntfy import Ntfy
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S
from tests.applications.wordpress import WordPress
from tests.support.garage import BUCKET, serve_garage, why_no_garage
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.timeout(3000)]
ON_GARAGE = [pytest.mark.soak, pytest.mark.skipif(why_no_garage() is not None, reason=why_no_garage() or "")]


@contextmanager
def open_directory(platform):
    (platform.folder / "backups").mkdir()
    yield [str(platform.folder / "backups")]


@contextmanager
def open_bucket(platform):
    with serve_garage(platform.folder / "s3", platform.lab.place.observer) as garage:
        (key := platform.folder / "key.txt").write_text(f"{garage.secret}\n")
        login = ["--s3-access-key-id", garage.key_id, "--s3-secret-key-file", str(key)]
        yield [f"s3://{BUCKET}/prod", "--s3-endpoint", garage.url, *login]


def start_backups(platform, location):
    """Return the arguments with all that the owner keeps outside the cluster."""
    (passphrase := platform.folder / "passphrase.txt").write_text("correct horse battery staple\n")
    kept = [*location, "--passphrase-file", str(passphrase)]
    platform.run("backup", "init", *kept)
    return kept


def start_on_empty_host(platform, *arguments):
    """Return the options that name the new node's directory, and the output of the restore."""
    platform.destroy()
    node = platform.cluster.node(1)
    place = ("--data-dir", str(node.data_dir))
    output = platform.run("admin", "restore", *arguments, *place, "--name", node.name)
    assert "the data of volume" not in output
    with platform.trust_registry():
        platform.cluster.restart_host(1)
    return place, output


def wait_until_served(platform, application, place):
    visitor = application.visitor
    visitor.ca.write_text(platform.run("admin", "ca", *place))
    visitor.tls.load_verify_locations(visitor.ca)
    application.wait_until_served()


def restore_on_empty_host(platform, applications, *arguments):
    """Run the steps of `install --restore`, which tests/e2e/test_install_restore.py runs under systemd."""
    began_s = time.monotonic()
    place, _ = start_on_empty_host(platform, *arguments)
    output = platform.run("admin", "wait-restored", *place)
    print(f"restored in {time.monotonic() - began_s:.0f} s")
    for application in applications:
        (restore,) = platform.get(f"/stacks/{application.name}/restores")["restores"]
        assert restore["status"] == "succeeded", restore
        wait_until_served(platform, application, place)
    return output


@pytest.mark.parametrize(
    ("kinds", "hosts", "open_location"),
    [
        pytest.param([Miniflux], 1, open_directory, id="miniflux"),
        pytest.param([Miniflux, Ntfy, Gitea, WordPress, Guestbook], 1, open_bucket, id="all", marks=ON_GARAGE),
        pytest.param([Gitea, Guestbook], 3, open_bucket, id="three-onto-one", marks=ON_GARAGE),
    ],
)
@pytest.mark.guarantee
def test_an_application_is_restored_from_a_recovery_point(kinds, hosts, open_location, tmp_path):
    with open_platform(Hivemind, tmp_path, hosts) as platform, open_location(platform) as location:
        kept = start_backups(platform, location)
        applications = [platform.install(kind) for kind in kinds]
        for application in applications:
            application.set_up()
            application.run_journey()
        with ExitStack() as writers:
            failures = [writers.enter_context(each.keep_writing(0.3)) for each in applications]
            wait_until(lambda: all(len(each.acknowledged) > 3 for each in applications), WAIT_S, "the first writes")
            saved = [list(each.acknowledged) for each in applications]
            platform.run("backup", "run")
            point = datetime.now(UTC).isoformat()
        assert not any(failures), "a backup must not interrupt the applications"
        later = [each.write() for each in applications]
        for application in applications:
            shutil.rmtree(tmp_path / application.name)
        platform.registry.stop()

        restore_on_empty_host(platform, applications, *kept, "--point", point)
        for application, keys, key in zip(applications, saved, later, strict=True):
            application.acknowledged = keys
            application.check_data()
            assert key not in application.read_keys()
            application.run_journey()
        platform.wait_until_healthy()
        assert "no backup of" not in platform.run("backup", "run")
        platform.run("status")


def is_saved(platform, written):
    """Return whether the repository has the WAL up to `written`, and the state after the last deploy."""
    (database,) = platform.get("/databases")["databases"]
    (archive,) = platform.get(f"/databases/{database['name']}", namespace="miniflux")["archives"]
    deployed = max(each["finished_at"] for each in platform.get("/stacks/miniflux/deploys")["deploys"])
    has_state = (platform.get("/backups/policy")["state_stored_at"] or "") > deployed
    return has_state and archive["archived_until"] and datetime.fromisoformat(archive["archived_until"]) > written


@pytest.mark.soak
def test_the_default_restore_recovers_the_latest_commits_and_the_matching_code(tmp_path):
    with open_platform(Hivemind, tmp_path) as platform, open_directory(platform) as location:
        kept = start_backups(platform, location)
        miniflux = platform.install(Miniflux)
        miniflux.set_up()
        miniflux.write()
        platform.run("backup", "run")
        platform.publish(miniflux, 2)
        platform.update(miniflux)
        # The second loss comes before the restored cluster's first scheduled backup.
        for _ in range(2):
            miniflux.write()
            written = datetime.now(UTC)
            wait_until(partial(is_saved, platform, written), WAIT_S, "the upload of the WAL and the state", poll_s=3)
            assert "database" in restore_on_empty_host(platform, [miniflux], *kept)
            miniflux.check_data()
            assert platform.list_running_releases() == {2}


@pytest.mark.soak
@pytest.mark.parametrize("option", ["--pull", "--image"])
def test_the_suggested_fix_for_an_image_missing_from_the_backup_keeps_the_latest_commits(option, tmp_path):
    with open_platform(Hivemind, tmp_path) as platform, open_directory(platform) as location:
        miniflux = platform.install(Miniflux)
        miniflux.set_up()
        # Before the policy: a restore would find the image in the database's automatic first backup.
        platform.run("backup", "set", "miniflux", "--no-images")
        kept = start_backups(platform, location)
        assert "postgres:18 (excluded)" in platform.run("backup", "run")
        miniflux.write()
        wait_until(partial(is_saved, platform, datetime.now(UTC)), WAIT_S, "the upload of the WAL", poll_s=3)
        (dropped,) = (tmp_path / "registry").glob("data/**/postgres/_manifests/revisions/sha256/*")
        images.push(platform.registry, "postgres:18", 2)
        shutil.rmtree(dropped)

        place, output = start_on_empty_host(platform, *kept)
        assert "postgres:18 (excluded)" in output
        output = platform.run("admin", "wait-restored", *place, status=1)
        assert "stack deploy" not in output
        assert "`hivemind backup restore miniflux --pull`" in output
        assert "repeating the restore with `--pull`" in platform.run("backup", "restore", "miniflux", "--yes", status=1)
        other = [f"db={platform.registry.host}/library/postgres:18"] if option == "--image" else []
        output = platform.run("backup", "restore", "miniflux", "--yes", option, *other)
        assert "has all commits" in output
        assert "web gets" not in output
        wait_until_served(platform, miniflux, place)
        miniflux.check_data()
