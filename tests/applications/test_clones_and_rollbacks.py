"""Tests rollbacks with data, clones and restore tests of real applications."""

import io
import json
import re
import tarfile
from unittest.mock import patch

import pytest

from tests.applications import images
from tests.applications.gitea import Gitea
from tests.applications.miniflux import Miniflux
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S
from tests.support.images import image_archive, image_config
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak]
MIGRATE_AND_CRASH = (
    'PGPASSWORD="$GITEA__database__PASSWD" psql -h db -U "$GITEA__database__USER" gitea'
    " -c 'UPDATE version SET version = 999'; mv /data/gitea/attachments /data/gitea/moved; exit 1"
)


@pytest.fixture
def platform(request, tmp_path):
    with open_platform(Hivemind, tmp_path, hosts=getattr(request, "param", 1)) as running:
        yield running


def build_psql_image():
    """PostgreSQL's image without the files on which Gitea's template mounts volumes."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(images.IMAGES["postgres:18"]())) as archive:
        config = json.load(archive.extractfile(json.load(archive.extractfile("manifest.json"))[0]["Config"]))
        with (
            tarfile.open(fileobj=archive.extractfile("layer.tar")) as old,
            tarfile.open(fileobj=layer, mode="w") as new,
        ):
            for entry in old:
                if not entry.name.endswith(("etc/localtime", "etc/timezone")):
                    new.addfile(entry, old.extractfile(entry) if entry.isreg() else None)
    return image_archive("psql", layer.getvalue(), image_config(layer.getvalue(), {"Env": config["config"]["Env"]}))


@pytest.mark.parametrize("platform", [1, 3], indirect=True, ids=["one-node", "three-nodes"])
def test_gitea_is_rolled_back_with_one_command_after_a_failed_migration(platform):
    """The new release is psql under Gitea's name. The real Gitea then refuses the newer schema."""
    git = platform.install(Gitea)
    git.set_up()
    git.write()
    with patch.dict(images.IMAGES, {"gitea:latest": build_psql_image}):
        images.push(platform.registry, "gitea:latest", 2, Entrypoint=["sh", "-c", MIGRATE_AND_CRASH])
    with git.keep_writing():
        failure = platform.run("catalog", "upgrade", "gitea", status=1)
        assert "the site is down" in failure
        command = re.search(r"`hivemind (stack rollback gitea --with-data)`", failure)[1]
        assert "Writes to database, files since" in platform.run(*command.split())
    git.check_data()
    git.run_journey()
    assert platform.list_running_releases() == {1}
    platform.wait_until_healthy()


def run_sql(platform, stack, sql):
    script = 'psql -U "$POSTGRES_USER" -d "$POSTGRES_DB" -qAtc "$0"'
    return platform.run("exec", f"{stack}/db", "--", "sh", "-c", script, sql).strip()


def test_miniflux_is_cloned_in_isolation_and_its_restore_test_finds_a_damaged_table(platform):
    feeds = platform.install(Miniflux)
    feeds.set_up()
    feeds.write()
    run_sql(platform, "miniflux", "CREATE TABLE notes AS SELECT generate_series(1, 1000) AS n; CHECKPOINT")
    platform.run("stack", "clone", "miniflux", "staging")
    assert run_sql(platform, "staging", "DELETE FROM notes WHERE n > 5; SELECT count(*) FROM notes") == "5"
    assert run_sql(platform, "miniflux", "SELECT count(*) FROM notes") == "1000"

    containers = platform.get("/containers", namespace="miniflux")["containers"]
    database = next(each["ip_address"] for each in containers if "postgres" in each["image"])
    places = ["db:5432", f"{database}:5432", f"{platform.lab.host(1).address}:443"]
    probe = 'for place; do nc -w 3 "${place%:*}" "${place#*:}" -e true 2>/dev/null && echo "$place"; done; true'
    for stack, reached in (("miniflux", places), ("staging", places[:1])):
        assert platform.run("exec", f"{stack}/web", "--", "sh", "-c", probe, "sh", *places).split() == reached
    platform.run("stack", "rm", "staging", "--volumes")

    (target := platform.folder / "backups").mkdir()
    (passphrase := platform.folder / "passphrase").write_text("correct horse\n")
    platform.run("backup", "init", str(target), "--passphrase-file", str(passphrase))
    platform.run("backup", "run")
    assert re.search(r"miniflux +passed", platform.run("backup", "verify"))

    # Production keeps serving this table from its cache.
    file = run_sql(platform, "miniflux", "CHECKPOINT; SELECT pg_relation_filepath('notes')")
    damage = f'yes | dd of="$PGDATA/{file}" bs=64 count=1 conv=notrunc'
    platform.run("exec", "miniflux/db", "--", "sh", "-c", damage)
    platform.run("backup", "run")
    assert "invalid page" in platform.run("backup", "verify", status=1)
    assert "restore-test-failed" in [each["kind"] for each in platform.get("/alerts")["alerts"]]
    host = platform.lab.host(1)
    wait_until(lambda: "verify-" not in host.docker("ps", "-a") + host.docker("volume", "ls"), WAIT_S, poll_s=2)
    feeds.check_data()
