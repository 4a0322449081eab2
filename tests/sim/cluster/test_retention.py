"""Tests that retention does not delete the last good copy."""

import random
from types import SimpleNamespace

import pytest

from hivemind.backups.retention_safeguards import list_recent_points
from tests.sim.cluster.test_restores import open_shop  # noqa: F401

HOUR_S = 3600


def list_kept(hours_ago, hours):
    points = [SimpleNamespace(id=each, at_s=-each * HOUR_S) for each in hours_ago]
    return list(list_recent_points(points, hours))


def test_recent_recovery_points_are_kept_despite_a_wrong_clock():
    assert list_kept(range(100), 48) == list(range(1, 48))
    assert list_kept(range(100), 0) == []
    assert list_kept([-9000, *range(100)], 48) == list(range(24))


@pytest.mark.slow
def test_backups_of_an_emptied_volume_do_not_expire_its_data(open_shop):  # noqa: F811
    shop = open_shop()
    shop.release("one")
    file = next(each.volumes["/data"] for each in shop.cluster.list_running()) / "photos"
    file.write_bytes(random.Random(1).randbytes(100_000))
    good = shop.back_up()
    file.unlink()
    assert f"--point {good}" in shop.run("backup", "run", "shop")
    made = [shop.back_up() for _ in range(3)]
    assert len(shop.read("backup", "ls")) == 5

    shop.run("backup", "set", "--keep-hours", 0)
    made.append(shop.back_up())
    assert [each["id"] for each in shop.read("backup", "ls")] == [*made[:0:-1], good]
