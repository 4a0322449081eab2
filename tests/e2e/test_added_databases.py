"""Tests added PostgreSQL, MariaDB and Redis databases on real hosts, reached through their URLs alone."""

import json
import re
import shlex
import subprocess

import pytest

from tests.e2e.copied_databases import WAIT_S, open_site
from tests.support.cluster import clean_environment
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
_QUERIES = {"postgres": "-c 'TABLE notes'", "mariadb": "-e 'SELECT n FROM notes'", "redis": "GET notes"}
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

        for engine in ENGINES:
            run("database", "password", engine, "-n", "shop")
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


@pytest.mark.timeout(900)
def test_the_printed_commands_work_and_a_new_password_reaches_the_real_server(tmp_path):
    if missing := missing_programs() or (not MARIADB.exists() and "mariadb-server"):
        pytest.skip(f"not installed: {missing}")
    major = int(find_postgres().name)
    archives = [make_archive(major), mariadb_archive(), redis_archive(), make_client_archive()]
    with open_site(tmp_path, archives=archives, hosts=1) as site:
        environment = clean_environment() | site.cluster.login_variables(site.door) | {"PGCONNECT_TIMEOUT": "5"}
        prelude = f'hivemind() {{ exec {shlex.join(site.cluster.program)} "$@"; }}; '

        def start(line, **options):
            return subprocess.Popen(["sh", "-c", prelude + line], env=environment, cwd=tmp_path, text=True, **options)

        def run(line, stdin=""):
            # Without a terminal of their own, the clients read the password from standard input.
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            with start(line, start_new_session=True, **pipes) as process:
                output = process.communicate(stdin, timeout=2 * WAIT_S)[0]
            assert process.returncode == 0, f"{line}: {output}"
            return output

        def describe(engine):
            return json.loads(run(f"hivemind database info {engine} -n shop --show-url -o json"))

        def check_login(engine, commands, old):
            client, query = commands["then connect a local client"], _QUERIES[engine]
            with start(commands["forward a local port"], stdout=subprocess.PIPE) as forwarder:
                try:
                    assert forwarder.stdout.readline()
                    assert "42" in run(f"{client} {query}", describe(engine)["password"] + "\n")
                    refusal = run(f"{client} {query} || true", f"{old}\n")
                    assert re.search("authentication failed|Access denied|WRONGPASS", refusal), refusal
                finally:
                    forwarder.terminate()

        web = {"image": "notes:local", "command": ["notes", "serve"], "restart": "always"}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        (tmp_path / "dump.sql").write_text("CREATE TABLE notes (n int);\nINSERT INTO notes VALUES (42);\n")
        (tmp_path / "dump.redis").write_text("SET notes 42\r\n")
        run("hivemind stack deploy shop -f compose.yaml")
        for engine, image in zip(ENGINES, (name_image(major), MARIADB_IMAGE, REDIS_IMAGE), strict=True):
            run(
                f"hivemind database add {engine} -n shop --image {image}"
                + " --variable MYSQL_URL" * (engine == "mariadb")
            )
            before = describe(engine)
            commands = {each["purpose"]: each["command"] for each in before["commands"]}
            if engine == "redis":
                run(commands["import a file of commands"])
            else:
                (reset,) = (line for purpose, line in commands.items() if "delete ALL data" in purpose)
                migration = "CREATE TABLE notes (n int PRIMARY KEY); CREATE VIEW newer AS SELECT n FROM notes;"
                migration += " CREATE SCHEMA audit;" * (engine == "postgres")
                for _ in range(2):  # The migration works again only if the reset has left nothing behind.
                    run(
                        commands["open a console"].replace("-it", "-i")
                        + " -v ON_ERROR_STOP=1" * (engine == "postgres"),
                        migration,
                    )
                    assert "already exists" in run(f"! ({commands['import an SQL dump']})")
                    run(reset)
                run(commands["import an SQL dump"])
            if engine == "postgres":
                run("hivemind exec postgres -n shop -- pg_dump -U postgres -Fc > dump.pgdump")
                assert "already exists" in run(f"! ({commands['import a pg_dump -Fc archive']})")
                run(reset)
                run(commands["import a pg_dump -Fc archive"])
            run(commands["change the password"])
            check_login(engine, commands, before["password"])

        # The data then has an older password than the secret, as after its restore.
        for engine in ENGINES:
            run(f"hivemind database rm {engine} -n shop")
            run(f"hivemind secret update {engine}.password - -n shop", "new.$&;pass")
            run(f"hivemind database add {engine} -n shop" + " --variable MYSQL_URL" * (engine == "mariadb"))
        assert run("hivemind exec -n shop web -- notes read").split() == ["1", "1", "42"]
