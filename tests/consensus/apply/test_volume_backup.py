"""Tests the effects and refusals of each command for scheduled backups."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.alert import AlertKind
from consensus.model.backup import BackupSchedule, BackupSpec, DirectoryTarget, Retention, S3Target
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from tests.consensus.making import Feed


def make_backup_spec(name: str = "nightly", **more: Any) -> BackupSpec:
    given = {"volume": "data", "schedule": "* * * * *", "target": DirectoryTarget(path="/backups"), **more}
    return BackupSpec(name=name, **given)


def feed_with(*specs: BackupSpec, node_id: str | None = "n1", level: int = LEVEL) -> Feed:
    feed = Feed(level=level)
    feed.add_nodes(2)
    feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0, node_id=node_id)))
    for each in specs or (make_backup_spec(),):
        feed.accepted(c.CreateBackupSchedule(each))
    return feed


def get_schedule(feed: Feed, name: str = "nightly") -> BackupSchedule:
    return feed.state.backup_schedules[name]


def list_event_types(feed: Feed) -> list[str]:
    events = feed.fsm.events.read_after(feed.fsm.events.position_before_oldest)
    assert isinstance(events, list)
    return [event.type for event in events if event.type.startswith(("backup_", "alert_"))]


def get_refusal_message(feed: Feed, command: c.AnyCommand) -> str:
    outcome = feed(command)
    assert isinstance(outcome, Refusal)
    return outcome.message


def test_a_volume_has_only_one_running_backup_across_all_schedules() -> None:
    feed = feed_with(make_backup_spec(), make_backup_spec("hourly"))
    feed.accepted(c.BeginBackup("nightly", 1, 1020.0))
    run = get_schedule(feed).running
    assert run is not None
    assert (run.node_id, run.number, get_schedule(feed).scheduled_until_s) == ("n1", 1, 1020.0)
    for command in (c.TriggerBackup("hourly"), c.TriggerBackup("nightly"), c.BeginBackup("hourly", 1, 1020.0)):
        assert "is being backed up by schedule 'nightly'" in get_refusal_message(feed, command)
    feed.accepted(c.EndBackup("nightly", 1, stored="x", size_bytes=5))
    feed.accepted(c.TriggerBackup("hourly"))
    assert get_schedule(feed, "hourly").running is not None
    assert list_event_types(feed) == ["backup_started", "backup_completed", "backup_started"]


def test_a_repeated_begin_command_starts_no_second_backup() -> None:
    feed = feed_with()
    feed.accepted(c.BeginBackup("nightly", 1, 1020.0))
    feed.accepted(c.EndBackup("nightly", 1, stored="x"))
    feed.accepted(c.BeginBackup("nightly", 1, 1020.0))
    feed.accepted(c.BeginBackup("nightly", 2, 1020.0))
    assert get_schedule(feed).running is None
    assert get_schedule(feed).next_number == 2
    assert "is not in progress" in get_refusal_message(feed, c.EndBackup("nightly", 1))


def test_a_failed_backup_raises_an_alert_until_the_next_success() -> None:
    feed = feed_with()
    feed.accepted(c.TriggerBackup("nightly"))
    feed.accepted(c.EndBackup("nightly", 1, error="no room"))
    alert = feed.state.alerts["backup-failed.nightly"]
    assert (alert.resource, "no room" in alert.message) == ("volume/data", True)
    assert get_schedule(feed).failures == 1
    feed.accepted(c.TriggerBackup("nightly"))
    feed.accepted(c.EndBackup("nightly", 2, stored="x"))
    last, good = get_schedule(feed).last, get_schedule(feed).last_good
    assert last == good
    assert (get_schedule(feed).failures, dict(feed.state.alerts)) == (0, {})
    started = ["backup_started", "backup_failed", "alert_created", "backup_started"]
    assert list_event_types(feed) == [*started, "backup_completed", "alert_resolved"]


@pytest.mark.parametrize(
    ("level", "topic"), [(2, (None, "")), *((level, (AlertKind.BACKUP_FAILED, "nightly")) for level in (3, LEVEL))]
)
def test_the_alert_has_a_kind_since_feature_level_3(level: int, topic: tuple[AlertKind | None, str]) -> None:
    feed = feed_with(level=level)
    feed.accepted(c.TriggerBackup("nightly"))
    feed.accepted(c.EndBackup("nightly", 1, error="no room"))
    alert = feed.state.alerts["backup-failed.nightly"]
    assert (alert.kind, alert.subject) == topic


def test_no_backup_starts_without_data_or_while_the_volumes_node_is_lost() -> None:
    feed = feed_with(node_id=None)
    assert "has no data yet" in get_refusal_message(feed, c.TriggerBackup("nightly"))
    feed.accepted(c.BeginBackup("nightly", 1, 1020.0, "no data yet"))
    assert (get_schedule(feed).skipped, get_schedule(feed).running) == ("1970-01-01T00:17:00Z: no data yet", None)
    feed = feed_with()
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST, "n1-1", "gone"))
    assert "node n1 of volume 'data' is lost" in get_refusal_message(feed, c.TriggerBackup("nightly"))


def test_a_changed_schedule_does_not_run_for_earlier_times() -> None:
    feed = feed_with()
    created_s = get_schedule(feed).created_at_s
    feed.accepted(c.UpdateBackupSchedule(make_backup_spec(keep=Retention(count=3))))
    assert get_schedule(feed).scheduled_until_s == created_s
    feed.accepted(c.UpdateBackupSchedule(make_backup_spec(schedule="0 * * * *")))
    assert get_schedule(feed).scheduled_until_s == get_schedule(feed).updated_at_s > created_s


def test_deleting_a_volume_deletes_its_schedules_and_their_alerts() -> None:
    feed = feed_with(make_backup_spec(), make_backup_spec("hourly"))
    feed.accepted(c.TriggerBackup("nightly"))
    feed.accepted(c.EndBackup("nightly", 1, error="no room"))
    feed.accepted(c.DeleteVolume("data"))
    assert (dict(feed.state.backup_schedules), dict(feed.state.alerts)) == ({}, {})


def test_unknown_names_are_refused() -> None:
    feed = feed_with()
    assert "already exists" in get_refusal_message(feed, c.CreateBackupSchedule(make_backup_spec()))
    assert "there is no volume 'x'" in get_refusal_message(feed, c.UpdateBackupSchedule(make_backup_spec(volume="x")))
    feed.accepted(c.CreateVolume(Volume(name="m", type="ephemeral", created_at_s=1.0)))
    assert "expected a local one" in get_refusal_message(
        feed, c.CreateBackupSchedule(make_backup_spec("other", volume="m"))
    )
    feed.accepted(c.DeleteBackupSchedule("nightly"))
    for command in (
        c.UpdateBackupSchedule(make_backup_spec()),
        c.DeleteBackupSchedule("nightly"),
        c.TriggerBackup("nightly"),
    ):
        assert "nightly" in get_refusal_message(feed, command)


@pytest.mark.parametrize(
    ("wrong", "path"),
    [
        ({"schedule": "soon"}, "schedule"),
        ({"time_zone": "Mars/Base"}, "time_zone"),
        ({"timeout": "0s"}, "timeout"),
        ({"keep": Retention(age="0s")}, "keep.age"),
        ({"target": DirectoryTarget(path="backups")}, "target.path"),
        ({"target": DirectoryTarget(path="/a/../etc")}, "target.path"),
        ({"target": S3Target(bucket="a/b")}, "target.bucket"),
        ({"target": S3Target(bucket="abc", prefix="/x")}, "target.prefix"),
        ({"target": S3Target(bucket="abc", endpoint="ftp://x")}, "target.endpoint"),
        ({"target": S3Target(bucket="abc", endpoint="http://user:secret@x")}, "target.endpoint"),
        ({"target": S3Target(bucket="abc", endpoint="http://x:99999")}, "target.endpoint"),
        ({"target": S3Target(bucket="abc", access_key_id="A")}, "target.secret_access_key"),
    ],
)
def test_each_validation_error_names_its_field(wrong: dict[str, Any], path: str) -> None:
    assert [field for field, _ in make_backup_spec(**wrong).problems()] == [path]
    assert list(make_backup_spec(target=S3Target(bucket="abc", endpoint="http://127.0.0.1:9000")).problems()) == []
