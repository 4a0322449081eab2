"""Added PostgreSQL, MariaDB and Redis servers on real hosts, which clients reach with nothing but their URLs."""

from __future__ import annotations

import json

import pytest

from tests.e2e.copied_databases import WAIT_S, open_site
from tests.support.images import image_archive, image_config
from tests.support.postgres import find_postgres
from tests.support.postgres_images import make_archive, name_image
from tests.support.program_images import (
    MARIADB,
    MARIADB_IMAGE,
    REDIS_IMAGE,
    mariadb_archive,
    missing_programs,
    program_layer,
    redis_archive,
)
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]
ENGINES = ("postgres", "mariadb", "redis")
_CLIENT = """#!/bin/sh
set -e
export PGCONNECT_TIMEOUT=5
on_postgres() { psql -XqAt "$DATABASE_URL" -c "$1"; }
on_mariadb() {
  set -- "$1" $(echo "${MYSQL_URL#mysql://}" | tr ':@/' '   ')
  mariadb --connect-timeout=5 -N -u "$2" "-p$3" -h "$4" -P "$5" "$6" -e "$1"
}
on_redis() { timeout 10 redis-cli -e --no-auth-warning -u "$REDIS_URL" "$@"; }
case $1 in
  migrate)
    [ -z "$DATABASE_URL" ] || on_postgres 'CREATE TABLE IF NOT EXISTS notes (n int)'
    [ -z "$MYSQL_URL" ] || on_mariadb 'CREATE TABLE IF NOT EXISTS notes (n int)'
    [ -z "$REDIS_URL" ] || on_redis PING ;;
  write) on_postgres 'INSERT INTO notes VALUES (1)'; on_mariadb 'INSERT INTO notes VALUES (1)'; on_redis INCR notes ;;
  read) on_postgres 'SELECT count(*) FROM notes'; on_mariadb 'SELECT count(*) FROM notes'; on_redis GET notes ;;
  serve) trap exit TERM; sleep 9999 & wait ;;
esac
"""


def make_client_archive():
    programs = find_postgres() / "bin"
    layer = program_layer([programs / "psql", "/usr/bin/mariadb", "/usr/bin/redis-cli"], texts={"bin/notes": _CLIENT})
    return image_archive("notes:local", layer, image_config(layer, {"Env": [f"PATH={programs}:/usr/bin:/bin"]}))


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("hosts", [1, 3])
def test_the_data_survives_a_failover_a_clone_a_restore_and_the_removal_of_its_database(tmp_path, hosts):
    if missing := missing_programs() or (not MARIADB.exists() and "mariadb-server"):
        pytest.skip(f"not installed: {missing}")
    major = int(find_postgres().name)
    archives = [make_archive(major), mariadb_archive(), redis_archive(), make_client_archive()]
    with open_site(tmp_path, archives=archives, hosts=hosts) as site:

        def run(*words):
            done = site.cluster.cli(site.door, *map(str, words), timeout_s=2 * WAIT_S)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        def use(verb, stack="shop"):
            return site.cluster.cli(site.door, "exec", "-n", stack, "web", "--", "notes", verb)

        def expect_rows(count, stack="shop"):
            def has_rows():
                return use("read", stack).stdout.split() == [str(count)] * 3

            wait_until(has_rows, WAIT_S, lambda: f"{count} rows, got {use('read', stack)}", poll_s=2)

        def find_protected_writer(engine):
            found = site.call("GET", f"/volumes/{engine}-data?namespace=shop")["replication"]
            return found["ready"] >= 2 and found["auto_failover"] and site.cluster.number_of(found["writer"])

        def add(engine):
            run("database", "add", engine, "-n", "shop", *["--variable", "MYSQL_URL"] * (engine == "mariadb"))

        for engine, image in zip(ENGINES, (name_image(major), MARIADB_IMAGE, REDIS_IMAGE), strict=True):
            run("admin", "config", "set", f"databases.{engine}_image", image)
        migrate = {"image": "notes:local", "command": ["notes", "migrate"], "networks": ["back"]}
        web = migrate | {"command": ["notes", "serve"], "restart": "always"}
        web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        file = tmp_path / "compose.yaml"
        file.write_text(json.dumps({"services": {"migrate": migrate, "web": web}, "networks": {"back": {}}}))
        run("stack", "deploy", "shop", "-f", file)
        for engine in ENGINES:
            add(engine)
        assert use("write").returncode == 0
        run("stack", "rollback", "shop", "--to", 1)
        expect_rows(1)

        (tmp_path / "passphrase").write_text("correct horse")
        (tmp_path / "target").mkdir()
        run("backup", "init", tmp_path / "target", "--passphrase-file", tmp_path / "passphrase")
        assert "warning" not in run("backup", "run", "shop")
        run("stack", "clone", "shop", "copy")
        expect_rows(1, "copy")
        run("stack", "rm", "copy", "--volumes")
        assert use("write").returncode == 0

        for engine in ENGINES:
            run("database", "rm", engine, "-n", "shop")
            add(engine)
        expect_rows(2)
        run("backup", "restore", "shop", "--yes")
        expect_rows(1)

        remaining = set(ENGINES) if hosts > 1 else set()
        while remaining:
            homes = {
                each: wait_until(lambda each=each: find_protected_writer(each), WAIT_S, f"the copy of {each}", poll_s=1)
                for each in ENGINES
            }
            victim = homes[min(remaining)]
            site.cut_power(victim)
            expect_rows(1)
            site.power_on(victim)
            remaining -= {each for each, number in homes.items() if number == victim}
