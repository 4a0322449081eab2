"""Tests a WAL archive on a real S3 server that has damaged objects or hangs."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.e2e.archived_shop import Shop, find_commands, open_shop_lab
from tests.e2e.lab_cluster import LabCluster
from tests.support.garage import BUCKET, why_no_garage
from tests.support.postgres_images import why_missing

_MISSING = why_missing(15) or why_no_garage()
pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(_MISSING is not None, reason=_MISSING or ""),
]
VERIFY = "hivemind volume backup-schedule verify nightly -n shop"
RESTORE = "hivemind database restore db -n shop --to latest"


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with open_shop_lab(tmp_path, 1) as (lab, garage), LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        made = Shop(cluster, garage, tmp_path / "home")
        made.type("hivemind stack deploy")
        made.add_orders(1)
        made.schedule("nightly")
        made.wait_archived()
        yield made


def list_keys(shop: Shop, part: str) -> list[str]:
    objects = shop.garage.open_client().list_objects_v2(Bucket=BUCKET)["Contents"]
    return sorted(each["Key"] for each in objects if part in each["Key"] and each["Key"].startswith("nightly"))


def corrupt_object(shop: Shop, key: str) -> None:
    client = shop.garage.open_client()
    data = client.get_object(Bucket=BUCKET, Key=key)["Body"].read()
    client.put_object(Bucket=BUCKET, Key=key, Body=data[:-80] + bytes(64) + data[-16:])


def archive_order(shop: Shop) -> int:
    """A dry run sends the WAL at once."""
    count = shop.add_orders(1)
    time.sleep(1)  # Ranges have whole seconds.
    shop.type(f"{RESTORE} --dry-run")
    return count


def count_restored(shop: Shop, command: str = RESTORE) -> tuple[int, str]:
    """Return the number of orders, and what the restore has printed."""
    printed, count = shop.type(command), shop.count_orders("db-restored")
    shop.type("hivemind rm db-restored -n shop")
    shop.wait_for(lambda: shop.attempt("hivemind volume delete db-restored -n shop").returncode == 0, "the deletion")
    return count, printed


def test_damaged_objects_are_detected_and_skipped(shop: Shop) -> None:
    def read_schedule() -> dict:
        return shop.read("/backup-schedules/nightly")

    shop.type(VERIFY)
    for fault in ("overwritten", "deleted"):
        before, backup = archive_order(shop), read_schedule()["last_stored"]
        archive_order(shop)
        key = list_keys(shop, ".wal.")[-1]
        count = archive_order(shop)
        if fault == "overwritten":
            corrupt_object(shop, key)
            (command,) = find_commands(refusal := shop.type(RESTORE, fails=True))
            assert key.rpartition("/")[2] in refusal
            assert before <= count_restored(shop, command)[0] < count
        else:
            shop.garage.open_client().delete_object(Bucket=BUCKET, Key=key)
        assert "the WAL archive is incomplete" in shop.type(VERIFY, fails=True)
        assert {"backup-unreadable", "archive-gap"} <= shop.map_alerts().keys()
        shop.wait_for(lambda: read_schedule()["last_stored"] != backup, "a new base backup")  # noqa: B023
        shop.type(VERIFY)
        assert count_restored(shop)[0] == count

    count, newest = archive_order(shop), list_keys(shop, ".tar.")[-1]
    corrupt_object(shop, newest)
    restored, printed = count_restored(shop)
    assert restored == count
    assert f"{newest.rpartition('/')[2]} is damaged" in printed

    shop.schedule("weekly")
    shop.wait_archived()
    shop.type("hivemind volume backup-schedule run nightly -n shop --wait")
    count = archive_order(shop)
    for key in list_keys(shop, ".tar."):
        corrupt_object(shop, key)
    # For a given time, the newest base backup is tried first.
    restored, printed = count_restored(shop, RESTORE.replace("latest", datetime.now(UTC).isoformat()))
    assert restored == count
    assert "of schedule weekly was used instead" in printed


def test_a_hanging_target_is_reported_as_lagging(shop: Shop) -> None:
    def read_archive() -> dict:
        return shop.read("/databases/db")["archives"][0]

    with shop.garage.suspended():
        shop.add_orders(1)
        late = shop.wait_for(lambda: (found := read_archive())["state"] != "current" and found, "another state")
        # No request has failed yet.
        assert (late["state"], late["problem"], late["pending_bytes"] > 0) == ("late", "", True)
        print(f"late at {late['lag_s']} s", flush=True)
        alert = shop.wait_for(lambda: shop.map_alerts().get("archive-late"), "the alert")
        print(f"the alert at {read_archive()['lag_s']} s: {alert}", flush=True)
        assert "does not respond" in alert
        shop.wait_for(lambda: shop.read("/volumes/data")["recovery"]["data_at"], "the possible loss")
        shop.type("hivemind volume info data -n shop")
        assert "present" in shop.type("hivemind database info db -n shop")
    shop.wait_archived()
    shop.wait_for(lambda: "archive-late" not in shop.map_alerts(), "the end of the alert")
    shop.wait_for(lambda: shop.read("/volumes/data")["recovery"]["data_at"] is None, "the record")
