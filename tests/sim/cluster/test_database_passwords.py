"""Tests that a database password change reaches the server and all clients, and who may read the password."""

import json
import time

import pytest

from consensus.queries.rollouts.secret_and_config_rollouts import PASSWORD_ATTEMPTS
from tests.sim.cluster.test_added_databases import cluster as cluster
from tests.sim.cluster.test_added_databases import git as git
from tests.sim.cluster.test_added_databases import read_server_password
from tests.sim.cluster.test_added_databases import shop as shop
from tests.sim.cluster.test_stack_settings import PASSWORD, STARTS
from tests.support.simulated.programs import PROGRAMS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
NEW = "new-password"


def read_login(shop, name="mariadb"):
    return shop.request("GET", f"/databases/{name}/login?namespace={shop.name}")


def update_secret(shop, value=NEW, **options):
    return shop.run("secret", "update", "mariadb.password", "-", "-n", shop.name, stdin=value, **options)


def expect_password(shop, password, name="mariadb"):
    wait_until(lambda: not read_login(shop, name)["outdated_apps"], 900, "the new password", poll_s=2)
    assert read_server_password(shop.name, name) == password
    assert f":{password}@" in shop.read_url(variable=shop.list_databases()[name]["variable"])


@pytest.mark.parametrize(
    "engine", ["postgres", *(pytest.param(it, marks=pytest.mark.soak) for it in ("mariadb", "redis"))]
)
def test_the_command_changes_the_password_and_no_rollback_restores_the_old_one(shop, engine):
    shop.deploy(1)
    shop.database("add", engine)
    shop.deploy(2)
    old, revision = read_server_password(shop.name, engine), shop.app()["revision"]
    STARTS.clear()
    assert "Password changed" in shop.database("password", engine)
    new = read_server_password(shop.name, engine)
    assert new != old
    expect_password(shop, new, engine)
    # A client that started before the server would have failed.
    assert shop.count_starts("web") == 1

    shop.run("stack", "rollback", shop.name, "--to", 2)
    assert (shop.read("VERSION"), read_login(shop, engine)["outdated_apps"]) == (["1"], [])
    expect_password(shop, new, engine)
    shop.deploy(3, environment={"CRASH": "1"}, fails=True)
    expect_password(shop, new, engine)
    assert shop.app()["revision"] > revision


@pytest.mark.soak
def test_a_secret_update_is_completed_after_a_crash_of_the_node(shop):
    shop.deploy(1)
    shop.database("add", "mariadb")
    assert "database mariadb restarts with this password" in update_secret(shop)
    wait_until(lambda: read_server_password(shop.name, "mariadb") is None, 60, "the server's restart")
    shop.cluster.node(1).kill9()
    time.sleep(700)
    shop.cluster.node(1).start()
    shop.cluster.wait_ready([1])
    expect_password(shop, NEW)


@pytest.mark.soak
def test_clients_keep_their_password_if_the_server_cannot_take_the_new_one(shop, monkeypatch):
    async def refuse_new(process):
        return 1 if process.read_environment().get("MYSQL_PASSWORD") == NEW else await PROGRAMS["sh"](process)

    shop.deploy(1)
    shop.database("add", "mariadb")
    old, starts = read_server_password(shop.name, "mariadb"), shop.count_starts("web")
    monkeypatch.setitem(shop.cluster.programs, "sh", refuse_new)
    said = shop.database("password", "mariadb", "--file", "-", "--timeout", 3600, stdin=NEW, fails=True)
    assert "these apps keep an older one: mariadb, migrate, web" in said
    time.sleep(600)
    attempts = shop.request("GET", f"/deployments?namespace={shop.name}")["deployments"]
    assert [each["status"] for each in attempts].count("rolled_back") == PASSWORD_ATTEMPTS
    assert (read_server_password(shop.name, "mariadb"), shop.count_starts("web")) == (old, starts)
    assert old in shop.database("info", "mariadb", "--show-url")
    shop.database("password", "mariadb", "--file", "-", stdin="another")
    expect_password(shop, "another")


@pytest.mark.soak
def test_a_server_without_the_password_step_warns_until_the_command_adds_it(shop):
    """Its spec is that of version 0.7.0."""
    shop.deploy(1)
    shop.cluster.programs["custom"] = shop.cluster.programs["mariadb"]
    shop.database("add", "mariadb", "--image", "custom:1")
    old = read_server_password(shop.name, "mariadb")
    assert f"`hivemind database password mariadb -n {shop.name}` changes it" in update_secret(shop)
    time.sleep(300)
    assert read_server_password(shop.name, "mariadb") == old
    shop.database("password", "mariadb", "--file", "-", stdin="another")
    shop.deploy(2)
    expect_password(shop, "another")


def test_only_a_user_who_may_exec_reveals_the_url_and_the_audit_log_records_it(shop):
    shop.deploy(1)
    shop.database("add", "mariadb")
    password, path = read_server_password(shop.name, "mariadb"), f"/databases/mariadb/url?namespace={shop.name}"
    shown = shop.database("info", "mariadb")
    assert f"hivemind port-forward mariadb -n {shop.name} 13306:3306" in shown
    assert password not in shown
    revealed = json.loads(shop.database("info", "mariadb", "--show-url", "-o", "json"))
    assert revealed["url"] == shop.read_url()
    assert revealed["local_url"] == f"mysql://app:{password}@127.0.0.1:13306/app"
    for value in ("a/b", "-a", "it's", "a b"):
        assert "the URL of database mariadb contains this password" in update_secret(shop, value, fails=True)
    assert "web is not a database" in shop.database("info", "web", "--show-url", fails=True)

    with shop.cluster.client(1) as admin:
        admin.post("/api/users", json={"username": "vera", "password": PASSWORD, "role": "viewer"}).raise_for_status()
        assert admin.get(f"/api{path}".replace("/url", "/login"), auth=("vera", PASSWORD)).status_code == 200
        assert admin.get(f"/api{path}", auth=("vera", PASSWORD)).status_code == 403

    def list_records():
        rows = json.loads(shop.admin("audit", "-o", "json"))
        assert password not in json.dumps(rows)
        return {(each["user_id"], each["outcome"]) for each in rows if each["action"].endswith("/url")}

    wait_until(
        lambda: list_records() >= {("olga", "done"), ("vera", "permission_denied")}, 60, lambda: str(list_records())
    )
