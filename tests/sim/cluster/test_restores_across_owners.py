"""Tests that a tenant can restore an earlier owner's recovery point only if an admin selects or grants it."""

import json
import re
import time

import pytest

from hivemind.recovery import state_backups
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def site(simulate, tmp_path, monkeypatch):
    """The tenant `first` has the stack `shop`, with a backup."""
    monkeypatch.setattr(state_backups, "BATCH_INTERVAL_S", 2.0)
    site = Site(simulate(nodes=1, seed=1), tmp_path)
    site.run("tenant", "create", "first", "shop")
    site.deploy("shop")
    site.write("first")
    time.sleep(30)
    site.run("backup", "run")
    return site


def replace_tenant(site):
    site.run("tenant", "delete", "first", "--cascade", "--volumes")
    site.run("tenant", "create", "second", "shop")
    site.deploy("shop", 2)


def hand_over(site):
    site.run("tenant", "create", "second")
    site.run("tenant", "add-namespace", "second", "shop", "--move")


def list_points(site):
    return json.loads(site.cluster.cli(site.node.number, "backup", "ls", "shop", "-o", "json").stdout)


def wait_for_state_backup():
    time.sleep(state_backups.BATCH_INTERVAL_S + 5)


def test_an_admin_must_select_an_earlier_owners_recovery_point(site):
    replace_tenant(site)
    site.deploy("shop", 3)
    (point,) = list_points(site)
    for words in (
        ("backup", "restore", "shop"),
        ("backup", "restore", "shop", "--point", "2999-01-01"),
        ("stack", "rollback", "shop", "--with-data"),
    ):
        assert f"--point {point['id']}" in site.run(*words, "--yes", status=ExitCode.CONFLICT)
    site.run("backup", "restore", "shop", "--point", point["id"], "--yes")
    assert site.starts[-1] == ("shop 1", ["first"])


def test_a_granted_recovery_point_is_restored_by_default(site):
    replace_tenant(site)
    site.run("tenant", "grant", "second", "shop", list_points(site)[0]["ownership"])
    site.run("backup", "restore", "shop", "--yes")
    assert site.starts[-1] == ("shop 1", ["first"])


def test_a_namespace_transfer_is_followed_by_a_backup_for_the_new_owner(site):
    """Its retention policy does not delete the earlier owner's point."""
    keep = {"keep": {"last": 1, "daily": 0, "weekly": 0, "monthly": 0}, "keep_hours": 0}
    with site.cluster.client(1) as client:
        client.patch("/api/backups/policy", json=keep).raise_for_status()
    hand_over(site)
    wait_until(lambda: len(list_points(site)) == 2, 60, "the new owner's backup")
    site.run("backup", "run")
    assert len(list_points(site)) == 2
    table = site.run("backup", "ls", "shop")
    assert len({each["ownership"] for each in list_points(site) if each["ownership"] in table}) == 2


@pytest.mark.parametrize("is_handed_over", [False, True])
def test_a_disaster_recovery_restores_a_tenants_data(site, is_handed_over):
    if is_handed_over:
        site.run("backup", "set", "shop", "--schedule", "off")
        hand_over(site)
    wait_for_state_backup()
    site.lose()
    site.restore()
    assert site.starts == [("shop 1", ["first"])]


def test_a_disaster_recovery_skips_an_earlier_owners_recovery_point_that_is_dated_later(site):
    Faults(site.cluster).step_clock(1, -25)
    replace_tenant(site)
    wait_for_state_backup()
    site.lose()
    site.restore(status=1)
    assert site.starts == []


def test_a_disaster_recovery_skips_recovery_points_of_an_unknown_owner(site):
    wait_for_state_backup()
    (states,) = (site.folder / "repository").glob("**/clusters/*/state")
    saved = {each: each.read_bytes() for each in states.iterdir()}
    replace_tenant(site)
    site.write("second")
    site.run("backup", "run")
    site.lose()
    for each in states.iterdir():
        each.unlink()
    for each, data in saved.items():
        each.write_bytes(data)

    output = site.restore(status=1)
    assert site.starts == []
    site.run(*re.search(r"another owner.*?`hivemind (backup restore [^`]+)`", output, re.DOTALL)[1].split(), "--yes")
    assert site.starts == [("shop 2", ["second"])]
