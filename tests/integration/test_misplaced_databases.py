"""Tests that an upgrade loses no rows of databases whose `PGDATA` got a secret reference in version 0.7.0."""

import re

import pytest

from tests.support.engine_api import EngineApi
from tests.support.postgres_images import make_archive, name_image, why_missing
from tests.support.upgraded_site import IDLE, open_released_site
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.soak]

MAJOR = 15
VOLUME = "/var/lib/postgresql/data"
HELD = "db is held as it is"
WEB = IDLE | {"environment": {"DB_USER": "${DB_USER:-none}"}}
OWN = {
    "image": name_image(MAJOR),
    "pull_policy": "never",
    "restart": "always",
    "environment": {"PGDATA": f"{VOLUME}/pgdata", "POSTGRES_PASSWORD": "change-me"},
    "volumes": [f"data:{VOLUME}"],
    "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "retries": 100},
}
PROJECTS = {
    "added": {"services": {"web": WEB}},
    "own": {"services": {"web": WEB | {"depends_on": ["db"]}, "db": OWN}, "volumes": {"data": {}}},
}


def query(site, statement, database="postgres"):
    return site.run(f'exec shop/db -- psql -At -U postgres -d {database} -c "{statement}"').split()


def list_misplaced_data_alerts(site):
    return [each for each in site.ask("GET", "/alerts")["alerts"] if each["kind"] == "data-outside-volume"]


def create_shop(site, kind):
    """Deploy a database with one row, and then a secret variable whose value is a part of its path."""
    site.deploy("shop", PROJECTS[kind])
    if kind == "added":
        site.run(f"database add postgres --name db --image {name_image(MAJOR)} -n shop")
    query(site, "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'older')")
    site.run("env set --secret DB_USER=postgres -n shop")
    site.deploy("shop")
    assert "$(HIVEMIND_SECRET_DB_USER)" in site.ask("GET", "/apps/db?namespace=shop")["env"]["PGDATA"]


@pytest.fixture
def site(docker_host, tmp_path):
    if reason := why_missing(MAJOR):
        pytest.skip(reason)
    if not (engine := EngineApi(docker_host)).has_image(name_image(MAJOR)):
        engine.load_image(make_archive(MAJOR))
    with open_released_site(tmp_path, nodes=3, docker_host=docker_host) as opened:
        yield opened


@pytest.mark.parametrize("kind", PROJECTS)
def test_the_suggested_commands_recover_rows_stored_outside_the_volume(site, kind):
    create_shop(site, kind)
    if kind == "added":
        site.run("env set DB_USER=hunter2 -n shop")
    else:
        # In version 0.7.0, `env set` does not move a service of the files.
        (mount,) = site.ask("GET", "/apps/db?namespace=shop")["secrets"]
        site.ask("PUT", f"/security/secrets/{mount['name']}?namespace=shop", {"value": "hunter2"})
    moved = "/var/lib/hunter2ql/data"
    wait_until(lambda: moved in query(site, "SHOW data_directory")[0], 120, "the move", errors=(AssertionError,))
    wait_until(lambda: site.ask("GET", "/apps/db?namespace=shop")["status"] == "running", 120, "the rollout's end")
    query(site, "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'newer')")
    query(site, "CREATE DATABASE other")
    query(site, "CREATE TABLE t AS SELECT 'elsewhere' v", "other")
    damaged, before = site.find_newest_deploy("shop"), site.list_containers()

    site.upgrade(2)
    site.entry = 2
    (alert,) = wait_until(lambda: list_misplaced_data_alerts(site), 60, "the alert in a mixed cluster")
    assert HELD in site.run("env set DB_USER=third -n shop", fails=True)
    assert HELD in site.run("app restart shop/db", fails=True)
    site.upgrade(3, 1)
    assert site.list_restarted(before) == set()

    assert "hunter2" not in alert["message"]
    assert HELD in site.run("env set DB_USER=third -n shop")
    assert HELD in site.deploy("shop")
    site.run(f"stack rollback shop --to {damaged - 1}")
    assert HELD in site.run("stack restart shop", fails=True)
    assert site.list_restarted(before) == {"shop/web"}

    *steps, load = re.findall(r"`(hivemind [^`]+)`", alert["message"])
    for command in steps:
        site.run_in_shell(command)
    site.deploy("shop")
    site.run_in_shell(load)
    assert not list_misplaced_data_alerts(site)

    def check_rows():
        assert query(site, "SHOW data_directory")[0].startswith(VOLUME)
        found = [query(site, "SELECT v FROM t", name) for name in ("postgres", "rescued_postgres", "rescued_other")]
        assert found == [["older"], ["newer"], ["elsewhere"]]

    check_rows()
    site.run(f"stack rollback shop --to {damaged}")
    check_rows()


@pytest.mark.parametrize("kind", PROJECTS)
def test_a_reference_with_its_original_value_restarts_nothing_and_moves_nothing(site, kind):
    create_shop(site, kind)
    before = site.list_containers()
    site.upgrade(1, 2, 3)
    site.deploy("shop")
    assert site.list_restarted(before) == set()

    site.run("env set DB_USER=hunter2 -n shop")
    site.deploy("shop")
    site.run("stack restart shop")
    site.run("wait shop/db")
    assert query(site, "SELECT v FROM t") == ["older"]
    assert site.read_environment("shop/web")["DB_USER"] == "hunter2"
    assert not list_misplaced_data_alerts(site)
