"""Tests which deploy a rollback with data returns to, and what it leaves paused, when it uses snapshots."""

import json

import pytest

from tests.sim.cluster.test_migration_records import old_shop as old_shop
from tests.sim.cluster.test_migration_records import shop as shop

pytestmark = pytest.mark.slow
WITH_DATA = ("stack", "rollback", "shop", "--with-data", "--yes")


def rotate_key(shop):
    """Run deploys 1 to 4. Deploys 3 and 4 change only the value of a secret."""
    shop.deploy(1)
    for value in ("key-2", "key-3", "key-4"):
        shop.set("--secret", "--service", "web", f"KEY={value}")
        (shop.servers["db"] / "rows").write_text(value)


@pytest.mark.parametrize(
    ("flags", "undone", "rows"), [((), "deploy 4", "key-3"), (("--to", 2), "deploys 3, 4", "key-2")]
)
def test_a_new_value_of_a_secret_counts_as_a_deploy(shop, flags, undone, rows):
    rotate_key(shop)
    output = shop.run(*WITH_DATA, *flags)
    assert f"this undoes {undone}" in output
    assert "--keep-secrets prevents that in a rollback without data" in output
    assert (shop.servers["db"] / "rows").read_text() == rows


def test_a_new_value_of_a_secret_counts_only_once_all_nodes_are_upgraded(old_shop):
    """The choice also decides which snapshots the state machine keeps, so all nodes must agree on it."""
    rotate_key(old_shop)
    assert "this undoes deploys 2, 3, 4" in old_shop.run(*WITH_DATA, "--dry-run")
    old_shop.upgrade()
    assert "this undoes deploy 4" in old_shop.run(*WITH_DATA, "--dry-run")


@pytest.mark.parametrize(
    ("command", "is_paused"), [(("job", "suspend", "mail", "-n", "shop"), True), (("stack", "stop", "shop"), False)]
)
def test_a_job_stays_suspended_unless_it_was_stopped_with_the_stack(shop, command, is_paused):
    shop.deploy(1)
    shop.run("set", "mail", "-n", "shop", "--extends", "web", "--schedule", "@yearly", "--", "chown", "a")
    shop.deploy(2)
    shop.run(*command)
    shop.run(*WITH_DATA)
    assert json.loads(shop.run("job", "info", "mail", "-n", "shop", "-o", "json"))["suspended"] == is_paused
    assert ("mail is paused" in shop.run("stack", "info", "shop")) == is_paused
