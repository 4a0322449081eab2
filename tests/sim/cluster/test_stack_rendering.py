"""Tests that stack settings can be applied in any order, and change only the services that refer to them."""

import itertools
import time

import pytest

from api.formats.compose.loader.loading import load
from tests.sim.cluster import test_added_databases
from tests.sim.cluster.test_added_databases import cluster as cluster
from tests.sim.cluster.test_added_databases import git as git
from tests.sim.cluster.test_added_databases import shop as shop
from tests.sim.cluster.test_stack_settings import STARTS

pytestmark = pytest.mark.slow
REPAIRS = {
    "database": ("database", "add", "mariadb"),
    "variable": ("env", "set", "BROKEN="),
    "secret": ("env", "set", "--secret", "KEY=the-key"),
}


def redeploy_changes_nothing(shop, version, **options):
    started = [name for name, _ in STARTS if name != "migrate"]
    output = shop.deploy(version, **options)
    assert [name for name, _ in STARTS if name != "migrate"] == started, output
    assert "reverts manual changes" not in output


@pytest.mark.parametrize(
    "order",
    [pytest.param(each, marks=[pytest.mark.soak] * bool(i)) for i, each in enumerate(itertools.permutations(REPAIRS))],
)
def test_settings_repair_a_failed_first_deploy_in_any_order(shop, order):
    environment = {"NEEDS": "1", "CRASH": "${BROKEN-1}", "KEY": "${KEY:-}"}
    shop.deploy(1, environment=environment, fails=True)
    for index, name in enumerate(order):
        shop.run(*REPAIRS[name], "-n", shop.name, fails=not {"database", "variable"} <= {*order[: index + 1]})
        assert shop.request("GET", f"/stacks/{shop.name}")["manual_changes"] == []
    assert shop.read("KEY", "CRASH") == ["the-key", ""]
    assert test_added_databases.read_server_password(shop.name, "mariadb") in shop.read_url()
    assert shop.request("GET", f"/stacks/{shop.name}")["unapplied"] == []
    redeploy_changes_nothing(shop, 1, environment=environment)


@pytest.mark.soak
def test_a_secret_variable_does_not_replace_identical_literal_text(shop):
    environment = {"USER": "${DB_USER:-}", "DRIVER": "postgres"}
    shop.deploy(1, environment=environment)
    shop.database("add", "postgres")
    server = shop.app("postgres")
    shop.env("set", "--secret", "DB_USER=postgres")
    assert "web: env: shows the secret variable DB_USER" in shop.deploy(2, environment=environment)
    shop.env("set", "DB_USER=shop")
    assert shop.read("USER", "DRIVER") == ["shop", "postgres"]
    assert (shop.app("postgres")["revision"], shop.app("postgres")["env"]) == (server["revision"], server["env"])


def test_a_rejected_secret_value_reaches_no_service_and_causes_no_restart(shop):
    shop.deploy(1, environment={"KEY": "${KEY:-}", "CRASH": "${BROKEN:-}"})
    shop.env("set", "--secret", "KEY=the-first")
    shop.env("set", "KEY=the-second", "BROKEN=1", fails=True)
    time.sleep(60)  # simulated: the leader would have replaced the containers by now
    assert [each["KEY"] for name, each in STARTS if name == "web"].count("the-first") == 1
    redeploy_changes_nothing(shop, 1, environment={"KEY": "${KEY:-}", "CRASH": "${BROKEN:-}"})
    # Like a job, a manual update takes the newest version of each secret.
    shop.run("app", "update", "web", "-n", shop.name, "--env", "MORE=1")
    assert shop.read("KEY", "MORE") == ["the-first", "1"]

    shop.env("set", "KEY=the-third")
    shop.run("stack", "rollback", shop.name)
    started = len(STARTS)
    time.sleep(60)  # simulated: the leader would have replaced the containers by now
    assert (shop.read("KEY"), len(STARTS)) == (["the-first"], started)
    shop.run("app", "update", "web", "-n", shop.name, "--env", "MORE=2")
    assert shop.read("KEY", "MORE") == ["the-first", "2"]


def test_a_change_of_settings_keeps_manual_changes_except_in_the_fields_that_it_sets(shop):
    shop.deploy(1)
    shop.env("set", "GREETING=hi")
    shop.run("app", "update", "web", "-n", shop.name, "--env", "DEBUG=1", "--env", "MODE=z", "--env", "GREETING=z")
    shop.env("set", "--service", "web", "MODE=a")
    assert shop.read("DEBUG", "MODE", "GREETING") == ["1", "a", "z"]
    shop.env("set", "GREETING=hi")
    assert shop.read("DEBUG", "GREETING") == ["1", "hi"]
    manual = shop.request("GET", f"/stacks/{shop.name}")["manual_changes"]
    assert manual == [{"service": "web", "fields": ["env.DEBUG"]}]
    assert "reverts manual changes of env.DEBUG;" in shop.deploy(1)


@pytest.mark.soak
def test_a_failed_deploy_keeps_the_settings_of_the_one_that_it_supersedes(shop):
    shop.deploy(1)
    change = {"variables": {"GREETING": "hi", "KEY": {"value": "the-key", "secret": True}}}
    shop.request("PATCH", f"/stacks/{shop.name}/settings", change)
    shop.deploy(2, environment={"CRASH": "1"}, fails=True)
    unapplied = shop.request("GET", f"/stacks/{shop.name}")["unapplied"]
    assert [(each["kind"], each["name"]) for each in unapplied] == [("setting", "GREETING"), ("setting", "KEY")]
    shop.env("set", "--service", "web", "MORE=1")
    assert shop.read("VERSION", "GREETING", "KEY") == ["1", "hi", "the-key"]
    assert shop.request("GET", f"/stacks/{shop.name}")["unapplied"] == []


@pytest.mark.soak
def test_a_change_of_settings_starts_no_stopped_service(shop):
    shop.deploy(1, deploy={"replicas": "${COUNT:-1}"})
    shop.run("stack", "stop", shop.name)
    shop.env("set", "COUNT=2", "GREETING=hi")
    assert (shop.app()["replicas"], shop.app()["env"]["GREETING"]) == (0, "hi")


@pytest.mark.soak
def test_a_rollback_restores_the_variables_although_the_files_are_gone(shop):
    shop.deploy(1)
    shop.env("set", "GREETING=hi")
    shop.write(2)
    shop.request("PUT", f"/stacks/{shop.name}", {"compose": load([shop.file], name=shop.name).document, "atomic": True})
    shop.run("stack", "wait", shop.name)
    shop.run("stack", "rollback", shop.name, "--to", 2)
    assert shop.read("VERSION", "GREETING") == ["1", "hi"]
    shop.env("set", "--service", "web", "MORE=1")
    assert shop.read("GREETING", "MORE") == ["hi", "1"]


@pytest.mark.soak
def test_a_rollback_across_a_rename_keeps_serving_the_saved_domain(shop):
    shop.deploy(1)
    shop.save_domain()
    shop.deploy(2, name="front")
    shop.patch(front={"routes": [{"domain": shop.domain, "port": 80, "allow_from": ["10.0.0.0/8"]}]})
    for number, service in ((2, "web"), (4, "front")):
        shop.run("stack", "rollback", shop.name, "--to", number)
        (route,) = shop.app(service)["routes"]
        assert (route["domain"], route["allow_from"]) == (shop.domain, ["10.0.0.0/8"])
        assert shop.request("GET", f"/stacks/{shop.name}")["unapplied"] == []


@pytest.mark.soak
def test_a_failed_update_of_a_service_that_exits_is_no_manual_change(shop):
    shop.deploy(1, restart="no", environment={"CRASH": "${BROKEN-1}"}, fails=True)
    shop.database("add", "mariadb", fails=True)
    assert shop.request("GET", f"/stacks/{shop.name}")["manual_changes"] == []
    shop.env("set", "BROKEN=")
    assert shop.request("GET", f"/stacks/{shop.name}")["summary"]["status"] == "running"


@pytest.mark.soak
def test_a_successful_change_clears_the_previous_failure(shop):
    shop.deploy(1)
    shop.env("set", "--service", "web", "CRASH=1", fails=True)
    shop.env("set", "UNUSED=1")
    assert shop.request("GET", f"/stacks/{shop.name}")["summary"]["status"] == "running"
