"""Tests the retention and selection of recovery points."""

import random
from datetime import UTC, datetime

import pytest

from consensus.clock_steps import ClockJumps
from consensus.commands import SetBackupPolicy
from consensus.model.backup import DirectoryTarget
from consensus.model.recovery_point import (
    NoSuchPoint,
    PointRetention,
    RecoveryPoint,
    RepositoryAccess,
    list_expired_points,
    make_point_id,
    select_point,
)
from hivemind.backups.retention_safeguards import list_points_exempt_from_pruning
from tests.consensus.making import Feed

DAY_S = 86_400
START_S = datetime(2026, 1, 1, 3, tzinfo=UTC).timestamp()


def make_recovery_point(day, *, complete=True):
    at_s = START_S + day * DAY_S + 0.5
    return RecoveryPoint(id=make_point_id(at_s, str(day)), incarnation="i", name="shop", at_s=at_s, complete=complete)


def apply_retention(oldest_first, **keep):
    """Prune after each backup, as the leader does."""
    kept = []
    for point in oldest_first:
        expired = list_expired_points([point, *kept], PointRetention(**keep))
        kept = [each for each in (point, *kept) if each not in expired]
    return kept


def test_nightly_backups_are_thinned_to_daily_weekly_and_monthly_points():
    kept = apply_retention(map(make_recovery_point, range(105)), daily=3, weekly=3, monthly=3)
    assert [each.id[4:8] for each in kept] == ["0415", "0414", "0413", "0412", "0405", "0331", "0228"]


def test_incomplete_recovery_points_do_not_evict_complete_ones():
    rng = random.Random(1)
    points = [make_recovery_point(day / 2, complete=day < 40 and rng.random() < 0.5) for day in range(80)]
    kept = apply_retention(points)
    assert all(each in kept for each in apply_retention(each for each in points if each.complete))
    assert points[-1] in kept
    assert len(kept) < 25


def test_a_recovery_point_is_selected_by_id_time_or_default():
    points = broken, second, first = [
        make_recovery_point(2, complete=False),
        make_recovery_point(1),
        make_recovery_point(0),
    ]
    for wanted, point in {
        None: second,
        "latest": second,
        broken.id: broken,
        first.id[-6:]: first,
        "20260101": first,
        "2026-01-02": second,
        "2026-01-02T03:00:00Z": second,
        "2026-01-02 03:59+01:00": first,
    }.items():
        assert select_point(points, wanted) == point
    for wanted, error in {"2026": "matches 3", "": "no recovery", "2025-12-31": "oldest", "2026-13-01": "time"}.items():
        with pytest.raises(NoSuchPoint, match=error):
            select_point(points, wanted)
    with pytest.raises(NoSuchPoint, match=broken.id):
        select_point([broken], None)


@pytest.mark.parametrize("days", [-400, -40, 40, 400])
def test_a_recovery_point_with_a_wrong_date_evicts_no_other(days):
    feed = Feed()
    feed.accepted(SetBackupPolicy(RepositoryAccess(target=DirectoryTarget(path="/b"), key_sealed=b""), "id"))
    kept, wrong = apply_retention(map(make_recovery_point, range(500))), make_recovery_point(499.01 + days)
    steps, points = ClockJumps().add(wrong.at_s - days * DAY_S, days * DAY_S, wrong.at_s), [wrong, *kept]
    expired = {each.id for each in list_expired_points(points, PointRetention())}
    assert expired - list_points_exempt_from_pruning(feed.state, "shop", points, wrong.at_s)
    assert not expired - list_points_exempt_from_pruning(feed.state, "shop", points, wrong.at_s, steps)
