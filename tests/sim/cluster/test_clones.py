"""Tests clones, restore tests and rollbacks to a backup in a simulated cluster, through the command line."""

import time

import pytest
import yaml
from msgspec.structs import replace

from consensus.store.state import State
from hivemind.backups.restore_test_driver import RestoreTestDriver
from hivemind.backups.restore_test_run import RestoreTestRun
from runtime.node.resource_sample import NodeResourceSample
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SERVICE = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"]}
ROOMY = NodeResourceSample(memory_available_bytes=8 << 30, disk_total_bytes=100 << 30, disk_available_bytes=90 << 30)


class Shop(Owner):
    vitals = ROOMY

    def release(self, version, stack="shop", **web):
        (self.home / "password").write_text(version)
        route = {"x-hivemind": {"routes": [{"domain": "shop.example.com", "redirect": "https://www.example.com"}]}}
        services = {
            "web": SERVICE | route | {"environment": {"VERSION": version}, "depends_on": ["db"]} | web,
            "db": SERVICE | {"volumes": ["rows:/data"], "secrets": ["password"]},
            "mail": SERVICE | {"x-hivemind": {"schedule": "@yearly"}},
        }
        compose = {"services": services, "volumes": {"rows": {}}, "secrets": {"password": {"file": "password"}}}
        (file := self.home / "compose.yaml").write_text(yaml.safe_dump(compose))
        return self.run("stack", "deploy", "-f", file, stack)

    @property
    def state(self):
        return self.replicas[-1].state

    def find_rows(self, stack="shop"):
        name = self.state.live_copies[f"{stack}/rows@{self.cluster.node(1).name}"].engine_name
        (found,) = (self.home / "cluster").rglob(name)
        return (found / "data" if (found / "data").exists() else found) / "rows"

    def allow_unguarded(self):
        self.run("node", "label", self.cluster.node(1).name, "hivemind.unguarded=*")

    def back_up(self):
        self.init()
        self.run("backup", "run")

    def get_test(self):
        return self.get_status("shop")["restore_test"]

    def wait_for_cleanup(self):
        def list_remains():
            tables = ("clones", "restores", "apps", "jobs", "volumes", "secrets", "services", "kept_copies", "alerts")
            keys = [key for table in tables for key in getattr(self.state, table) if "verify-" in key]
            return keys + list((self.home / "cluster").rglob("*rows-IN-verify-*"))

        wait_until(lambda: not list_remains(), 200, lambda: f"the end of {list_remains()}", poll_s=2)


async def crash(_process):
    return 1


@pytest.fixture
def shop(simulate, tmp_path, monkeypatch):
    replicas, run = [], RestoreTestDriver.run

    async def note_replica(driver):
        replicas.append(driver._fsm)
        await run(driver)

    monkeypatch.setattr(RestoreTestDriver, "run", note_replica)
    shop = Shop(simulate(nodes=1), tmp_path)
    shop.replicas = replicas
    monkeypatch.setattr(RestoreTestRun, "_read_node_metrics", lambda _: {shop.cluster.node(1).name: shop.vitals})
    shop.release("1")
    shop.find_rows().write_text("monday")
    return shop


@pytest.fixture
def overlay(shop, monkeypatch):
    """Lets restore tests start containers, although simulated nodes have no packet rules."""
    shop.allow_unguarded()
    monkeypatch.setattr(State, "filters_packets", lambda *_: True)


def test_a_clone_has_the_data_and_stays_a_clone_until_it_is_deleted(shop):
    assert "needs the overlay" in shop.run("stack", "clone", "shop", "staging", fails=True)
    shop.allow_unguarded()
    assert "no stack 'shpo'" in shop.run("stack", "clone", "shpo", "staging", fails=True)
    shop.run("stack", "clone", "shop", "staging", "--dry-run")
    assert not shop.state.clones
    output = shop.run("stack", "clone", "shop", "staging")
    assert all(text in output for text in ("may be inconsistent", "not isolated", "does not serve shop.example.com"))
    assert shop.find_rows("staging").read_text() == "monday"
    clone = shop.read("stack", "info", "staging")
    assert (clone["clone_of"], clone["blocks_outbound"]) == ("shop", True)
    assert "is in use" in shop.run("stack", "clone", "staging", "shop", fails=True)
    shop.run("volume", "create", "old", "-n", "other")
    assert "`hivemind volume rm old -n other`" in shop.run("stack", "clone", "shop", "other", fails=True)
    shop.run("volume", "rm", "old", "-n", "other")

    assert "stays isolated" in shop.release("2", "staging")
    assert not shop.state.apps["staging/web"].spec.routes
    assert [shop.state.jobs[f"{name}/mail"].spec.suspended for name in ("shop", "staging")] == [False, True]
    shop.back_up()
    assert [each["stack"] for each in shop.read("backup", "ls")] == ["shop"]

    shop.find_rows().write_text("tuesday")
    shop.run("stack", "rm", "staging", "--volumes")
    assert "recovery point" in shop.run("stack", "clone", "shop", "staging")
    assert (shop.find_rows("staging").read_text(), shop.find_rows().read_text()) == ("monday", "tuesday")
    shop.run("stack", "rm", "staging", "--volumes")
    wait_until(lambda: not shop.state.clones, 60)


def test_deploying_the_file_of_production_to_a_clone_keeps_its_data(shop):
    shop.allow_unguarded()
    for source, clone in (("shop", "staging"), ("staging", "review")):
        shop.run("stack", "clone", source, clone)
        for version in ("2", "3"):
            assert "does not serve shop.example.com" in shop.release(version, clone)
            mounted = {each.name for app in shop.state.apps.values() for each in app.spec.volumes}
            assert {name for name in mounted if name.startswith(f"{clone}/")} == {f"{clone}/rows"}
        assert shop.find_rows(clone).read_text() == "monday"


def test_deleting_a_clone_removes_the_objects_created_for_it(shop):
    def list_left():
        tables = ("apps", "jobs", "volumes", "secrets", "config_files", "services")
        return {key for table in tables for key in getattr(shop.state, table) if key.startswith("staging/")}

    shop.allow_unguarded()
    with shop.cluster.client(1) as client:

        def create(path, namespace, **body):
            client.post(f"/api/{path}?namespace={namespace}", json=body).raise_for_status()

        create("security/secrets/create", "shop", name="key", value="production")
        create("volumes/create", "shop", name="pg")
        create("services", "shop", name="outside")
        mounts = {"volumes": [{"name": "pg", "mount_path": "/data"}], "secrets": [{"name": "key"}]}
        create("deploy", "shop", name="pg", **SERVICE, **mounts)
        wait_until(lambda: shop.state.list_app_tasks("shop/pg")[0].serving, 30)
        shop.run("stack", "clone", "shop", "staging")
        create("deploy", "staging", name="mine", **SERVICE)
    shop.run("stack", "rm", "staging")
    assert [key for key in shop.state.apps if key.startswith("staging/")] == ["staging/mine"]
    assert {"staging/pg", "staging/rows", "staging/key", "staging/password"} <= list_left()
    assert "only the volumes" in shop.run("stack", "rm", "staging", fails=True)
    shop.run("stack", "rm", "staging", "--volumes")
    assert list_left() == {"staging/mine"}

    shop.run("stack", "rm", "shop", "--volumes")
    assert [key for key in shop.state.secrets if key.startswith("shop/")] == ["shop/key"]
    assert "shop/pg" in shop.state.apps


def test_without_snapshots_a_rollback_uses_the_last_backup_before_the_deploy(shop):
    assert "backups are not set up" in shop.run("stack", "rollback", "shop", "--with-data", fails=True)
    shop.back_up()
    shop.release("2")
    shop.find_rows().write_text("migrated")
    shop.run(
        "backup", "set", "--keep-last", 1, "--keep-hours", 0, "--keep-daily", 0, "--keep-weekly", 0, "--keep-monthly", 0
    )
    shop.run("backup", "run")
    assert "Writes to rows since" in shop.run("stack", "rollback", "shop", "--with-data")
    assert (shop.find_rows().read_text(), shop.state.apps["shop/web"].spec.env["VERSION"]) == ("monday", "1")
    shop.run("backup", "undo", "shop")
    assert (shop.find_rows().read_text(), shop.state.apps["shop/web"].spec.env["VERSION"]) == ("migrated", "2")


def test_a_damaged_backup_fails_restore_tests_and_clones_without_leftovers(shop):
    shop.allow_unguarded()
    shop.back_up()
    files = list(shop.target.glob("*/*/restic/shop/data/*/*"))
    intact = {path: path.read_bytes() for path in files}
    for path, data in intact.items():
        path.write_bytes(bytes(20) + data[20:])
    assert "volume rows" in shop.run("backup", "verify", fails=True)
    assert "restore-test-failed" in shop.run("alert", "ls")
    shop.run("stack", "clone", "shop", "staging", fails=True)
    assert "staging" not in shop.state.clones

    for path, data in intact.items():
        path.write_bytes(data)
    assert "data verified, not started: no node has the overlay" in shop.run("backup", "verify")
    assert "restore-test-failed" not in shop.run("alert", "ls")
    assert shop.get_test()["last_passed_at"] is None
    shop.wait_for_cleanup()


@pytest.mark.usefixtures("overlay")
def test_scheduled_restore_tests_start_the_stack_only_with_enough_capacity(shop):
    shop.back_up()
    production = set(shop.state.tasks)
    assert "verify_schedule" in shop.run("backup", "set", "--verify-schedule", "often", fails=True)
    shop.run("backup", "set", "--verify-schedule", "* * * * *")
    wait_until(lambda: shop.state.stack_backups["shop"].tests.last, 200, poll_s=2)
    assert shop.get_test()["last_passed_at"], shop.get_test()["message"]
    shop.run("backup", "set", "--verify-schedule", "off")
    shop.vitals = replace(ROOMY, memory_available_bytes=200 << 20)
    assert "of memory available" in shop.run("backup", "verify")
    shop.vitals = replace(ROOMY, disk_available_bytes=1 << 20)
    assert "read as a stream, and not started: no node has" in shop.run("backup", "verify")
    shop.wait_for_cleanup()
    assert set(shop.state.tasks) == production


@pytest.mark.usefixtures("overlay")
@pytest.mark.parametrize("event", ["no internet", "crash", "low memory"])
def test_a_restore_test_that_cannot_finish_raises_no_alert_and_is_deleted(shop, event):
    shop.cluster.programs["serve"] = shop.cluster.programs["sleep"]
    shop.release("1", command=["serve", "99999"], restart="always")
    shop.back_up()
    shop.cluster.programs["serve"] = crash
    shop.run("backup", "verify", "--detach")
    wait_until(lambda: any("verify-" in task.app for task in shop.state.tasks.values()), 60)
    if event == "crash":
        shop.cluster.node(1).kill9()
        shop.cluster.node(1).start()
    elif event == "low memory":
        shop.vitals = replace(ROOMY, memory_available_bytes=50 << 20)
    wait_until(lambda: shop.state.stack_backups["shop"].tests.last, 900, poll_s=5)
    expected = {"no internet": "without outbound traffic", "crash": "leader restarted", "low memory": "low on memory"}
    assert expected[event] in shop.get_test()["message"]
    assert "restore-test-failed" not in shop.run("alert", "ls")
    shop.wait_for_cleanup()


def test_a_clone_of_a_redeployed_stack_names_the_recovery_point_of_the_earlier_data(shop):
    shop.allow_unguarded()
    shop.back_up()
    earlier = shop.read("backup", "ls")[0]["id"]
    shop.run("stack", "rm", "shop", "--volumes")
    time.sleep(60)  # simulated
    shop.release("2")
    shop.run("backup", "run", "shop")
    assert f"`--point {earlier}`" in shop.run("stack", "clone", "shop", "staging", "--dry-run")
    assert f"`--point {earlier}`" in shop.run("stack", "clone", "shop", "staging")
    newest = shop.read("backup", "ls")[0]["id"]
    assert "empty volumes" not in shop.run("stack", "clone", "shop", "chosen", "--point", newest, "--dry-run")
    shop.run("stack", "clone", "shop", "review", "--point", earlier)
    assert shop.find_rows("review").read_text() == "monday"


def test_backup_commands_say_that_a_clone_has_no_backups(shop):
    shop.allow_unguarded()
    shop.back_up()
    shop.run("stack", "clone", "shop", "staging")
    for words in (("run", "staging"), ("set", "staging", "--max-freeze", "5s")):
        assert "'staging' is a clone, and clones are not backed up" in shop.run("backup", *words, fails=True)
    assert "no stack 'shpo'" in shop.run("backup", "run", "shpo", fails=True)
