"""Tests that restore tests detect damage in the backup repository, stay within their budget and clean up."""

import random
import time

import pytest
from msgspec.structs import replace

from consensus.apply import stack_clone
from consensus.replica import snapshot
from consensus.replica.backup_restore import convert_backup_snapshot
from consensus.store.tables import TABLES
from hivemind.recovery import missing_resources
from runtime.backups.repository.restic import packs
from tests.consensus.making import CLUSTER
from tests.sim.cluster import test_clones
from tests.sim.cluster.test_clones import ROOMY
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
shop, overlay = test_clones.shop, test_clones.overlay


def corrupt_file(path):
    data = path.read_bytes()
    path.write_bytes(data[:70] + bytes([data[70] ^ 1]) + data[71:])


def list_packs(shop):
    return sorted(shop.target.glob("*/*/restic/shop/data/*/*"), key=lambda path: -path.stat().st_size)


def test_a_restore_test_detects_damaged_data_and_cluster_state_without_spare_capacity(shop):
    shop.find_rows().write_bytes(random.Random(0).randbytes(50_000))
    shop.back_up()
    shop.vitals = replace(ROOMY, disk_available_bytes=1 << 20)
    corrupt_file(pack := list_packs(shop)[0])
    assert f"{pack.name} is damaged" in shop.run("backup", "verify", fails=True)
    shop.run("backup", "run")
    assert "read as a stream" in shop.run("backup", "verify")

    for path in shop.target.glob("*/*/state/2*"):
        corrupt_file(path)
    assert "the cluster state cannot be restored" in shop.run("backup", "verify", fails=True)
    wait_until(lambda: not shop.read("backup", "status")["policy"]["state_pending"], 60)
    shop.run("backup", "verify")


def test_scheduled_restore_tests_cover_all_data_within_the_download_budget(shop, monkeypatch):
    monkeypatch.setattr(packs, "PACK_BYTES", 50_000)
    for number in range(4):
        shop.find_rows().with_name(f"part{number}").write_bytes(random.Random(number).randbytes(60_000))
    assert "a budget of 50 GiB a month" in shop.init()
    shop.run("backup", "run")
    assert "reads all data in 7 days" in shop.run("backup", "status")
    rounds = 31 * 24 * 60
    shop.run("backup", "set", "--verify-schedule", "* * * * *", "--verify-budget", rounds * 70_000)
    assert shop.read("backup", "status")["policy"]["verify_monthly_bytes"] == rounds * 70_000

    def get_tests():
        return shop.state.stack_backups["shop"].tests

    wait_until(lambda: get_tests().last, 200, poll_s=2)
    assert (get_tests().last.status, "the download budget allows" in get_tests().last.message) == (
        "data_verified",
        True,
    )
    # A poll can miss the failure: the next backup repairs the damage, and its test replaces the result.
    results = []
    shop.replicas[-1].add_outcome_listener(lambda *_: results.append(get_tests().last))
    corrupt_file(pack := list_packs(shop)[2])
    failure = wait_until(lambda: next((each for each in results if each.status == "failed"), None), 6 * 60, poll_s=2)
    assert pack.name in failure.message


@pytest.mark.usefixtures("overlay")
def test_a_restored_cluster_has_no_leftovers_of_a_restore_test(shop, monkeypatch):
    shop.back_up()
    states, track = [], stack_clone.delete_emptied_clones

    def record(draft):
        track(draft)
        states.append(draft.state)

    with monkeypatch.context() as patch:
        patch.setattr(stack_clone, "delete_emptied_clones", record)
        shop.run("backup", "verify")
        shop.wait_for_cleanup()
    assert any("verify-" in task.app for state in states for task in state.tasks.values())

    image = snapshot.decode(b"".join(shop.cluster.loop.call(shop.replicas[-1].image)()))
    for state in states:
        new = convert_backup_snapshot(replace(image, state=state), CLUSTER, admin=None, time_s=time.time()).state
        assert [(table, key) for table in TABLES for key in getattr(new, table) if "verify-" in str(key)] == []
        assert (set(new.apps), set(new.volumes)) == ({"shop/db", "shop/web"}, {"shop/rows"})
        assert not new.stack_backups["shop"].tests.namespace
        for lost in (
            missing_resources.list_resources_lost_with_nodes(state, ()),
            missing_resources.list_undecryptable_values(state, ()),
        ):
            assert "verify-" not in str(list(lost))
