"""Tests when the leader starts, retries or skips a scheduled backup."""

from consensus import commands as c
from consensus.model.backup import BackupSpec
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.store.tables import TABLES
from hivemind.orchestrator.scheduled.backup_verifications import VerificationPlanner
from hivemind.orchestrator.scheduled.backups import BackupPlanner, compute_next_action_s
from hivemind.orchestrator.scheduled.schedule_rewind import ScheduleRewinder
from tests.consensus import making
from tests.consensus.apply.test_volume_backup import feed_with, get_schedule, make_backup_spec
from tests.consensus.making import Feed
from tests.hivemind.orchestrator.test_volume_groups import Cluster


def test_missed_schedule_times_cause_only_one_backup() -> None:
    feed, watch = feed_with(), BackupPlanner()
    assert (watch.plan(feed.state, 1019.0), watch.due_at_s) == ([], 1020.0)
    assert watch.plan(feed.state, 1320.0 + 59) == [c.BeginBackup("nightly", 1, 1320.0)]
    assert watch.plan(feed.state, 1320.0 + 59) == [c.BeginBackup("nightly", 1, 1320.0)], "until it has begun"
    feed.accepted(c.BeginBackup("nightly", 1, 1320.0))
    assert watch.plan(feed.state, 1320.0 + 59) == []


def test_schedules_of_one_volume_run_one_at_a_time() -> None:
    feed, watch = feed_with(make_backup_spec("a"), make_backup_spec("b")), BackupPlanner()
    assert watch.plan(feed.state, 1020.0) == [c.BeginBackup("a", 1, 1020.0)]
    feed.accepted(c.BeginBackup("a", 1, 1020.0))
    assert watch.plan(feed.state, 1021.0) == []
    feed.accepted(c.EndBackup("a", 1, stored="x"))
    assert watch.plan(feed.state, 1022.0) == [c.BeginBackup("b", 1, 1020.0)]


def test_failed_backups_are_retried_with_backoff() -> None:
    feed, watch = feed_with(make_backup_spec(schedule="@yearly")), BackupPlanner()
    feed.accepted(c.TriggerBackup("nightly"))
    for number, pause_s in ((1, 60.0), (2, 120.0), (3, 240.0)):
        feed.accepted(c.EndBackup("nightly", number, error="no room"))
        last = get_schedule(feed).last
        assert last is not None
        assert watch.plan(feed.state, last.ended_at_s + pause_s - 1) == []
        assert watch.due_at_s == last.ended_at_s + pause_s
        (again,) = watch.plan(feed.state, last.ended_at_s + pause_s)
        assert again == c.BeginBackup("nightly", number + 1)
        feed.accepted(again)


def test_a_backup_on_a_lost_node_ends_and_waits_for_the_node() -> None:
    feed, watch = feed_with(), BackupPlanner()
    feed.accepted(c.BeginBackup("nightly", 1, 1020.0))
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST, "n1-1", "gone"))
    (ended,) = watch.plan(feed.state, 1021.0)
    assert ended == c.EndBackup("nightly", 1, error="node n1 was lost during the backup")
    feed.accepted(ended)
    assert watch.plan(feed.state, 2000.0) == []
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.LOST, NodeStatus.READY, "n1-1"))
    assert watch.plan(feed.state, 2001.0) == [c.BeginBackup("nightly", 2, 1980.0)]


def test_a_backup_without_a_report_ends_after_its_timeout() -> None:
    feed, watch = feed_with(make_backup_spec(timeout="10m")), BackupPlanner()
    feed.accepted(c.BeginBackup("nightly", 1, 1020.0))
    run = get_schedule(feed).running
    assert run is not None
    assert watch.plan(feed.state, run.started_at_s + 659) == []
    assert watch.due_at_s == run.started_at_s + 660
    (ended,) = watch.plan(feed.state, run.started_at_s + 660)
    assert "timed out after 10m" in ended.error


def test_volumes_without_data_and_suspended_schedules_are_skipped() -> None:
    feed, watch = feed_with(node_id=None), BackupPlanner()
    (left_out,) = watch.plan(feed.state, 1020.0)
    assert isinstance(left_out, c.BeginBackup)
    assert "no data yet" in left_out.skip
    feed.accepted(left_out)
    assert watch.plan(feed.state, 1021.0) == []
    feed.accepted(c.UpdateBackupSchedule(make_backup_spec(suspended=True)))
    assert (watch.plan(feed.state, 9999.0), compute_next_action_s(get_schedule(feed))) == ([], float("inf"))


def test_a_schedule_says_that_its_volumes_node_was_removed() -> None:
    feed, watch = feed_with(), BackupPlanner()
    feed.accepted(c.RemoveNode("n1", force=True))
    (left_out,) = watch.plan(feed.state, 1020.0)
    feed.accepted(left_out)
    assert "node n1 of volume 'data' is gone" in get_schedule(feed).skipped
    assert watch.plan(feed.state, 1021.0) == []


def feed_at_level(*specs: BackupSpec) -> Feed:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0, node_id="n1")))
    feed.accepted(*map(c.CreateBackupSchedule, specs))
    return feed


def test_a_schedule_advanced_by_a_wrong_clock_recovers() -> None:
    feed, watch, rewinding, ahead_s = (
        feed_at_level(make_backup_spec()),
        BackupPlanner(),
        ScheduleRewinder(),
        365 * 86_400.0,
    )
    feed.accepted(*watch.plan(feed.state, ahead_s), c.EndBackup("nightly", 1, stored="x"))
    assert (watch.plan(feed.state, 1200.0), rewinding.plan(feed.state, ahead_s - 30)) == ([], [])
    feed.accepted(*rewinding.plan(feed.state, 1100.0))
    assert rewinding.plan(feed.state, 1100.0) == []
    assert watch.plan(feed.state, 1200.0) == [c.BeginBackup("nightly", 2, 1200.0)]


def test_a_clock_rewind_covers_every_table_with_schedules() -> None:
    tables = {each.name for each in TABLES.values() if "scheduled_until_s" in each.row.__struct_fields__}
    assert tables == {"backup_schedules", "jobs", "pipelines"}


def test_a_verification_waits_for_a_backup_and_its_failure_is_an_alert() -> None:
    feed, watch = feed_at_level(make_backup_spec(schedule="@yearly", verify_schedule="@hourly")), VerificationPlanner()
    assert watch.plan(feed.state, 3600.0) == []
    feed.accepted(c.TriggerBackup("nightly"), c.EndBackup("nightly", 1, stored="x"))
    for hour, error in ((1, "x is damaged"), (2, "")):
        assert (watch.plan(feed.state, hour * 3600 - 1.0), watch.due_at_s) == ([], hour * 3600)
        feed.accepted(*watch.plan(feed.state, hour * 3600.0))
        feed.accepted(c.EndVerification("nightly", get_schedule(feed).verifying.number, error, stored="x"))
        alerts = [alert.message for alert in feed.state.alerts.values() if alert.kind == "backup-unreadable"]
        assert [error in message for message in alerts] == [True] * bool(error)


def test_an_immediate_first_backup_waits_for_the_app_and_runs_once() -> None:
    feed, watch = Cluster(), BackupPlanner()
    feed.create()
    feed.settle()
    feed.accepted(c.DeployApp(making.spec("db", volumes=[VolumeMount("data", "/data")])))
    feed.accepted(c.CreateBackupSchedule(make_backup_spec(schedule="@yearly", volume="data"), run_now=True))
    assert watch.plan(feed.state, 5000.0) == []
    feed.settle()
    assert watch.plan(feed.state, 5000.0) == [c.BeginBackup("nightly", 1)]
    feed.accepted(c.BeginBackup("nightly", 1), c.EndBackup("nightly", 1, stored="x"))
    assert watch.plan(feed.state, 6000.0) == []
