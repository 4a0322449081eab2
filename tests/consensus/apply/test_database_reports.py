"""Tests the commands for managed databases: WAL streams, failover guards, restores, major upgrades and deletion."""

import random

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.apply.database_reports import confirm_wal_stream, open_stream
from consensus.apply.draft import Draft
from consensus.commands.volume_group import GroupPlan
from consensus.log.entry import CommandId
from consensus.log.feature_levels import ANNOUNCED_SERVERS, LEVEL
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.database import Database, DataFacts, ServerImage, guess_postgres_major
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.task import TaskState, TaskStatus
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, copy_id, make_unique_engine_name
from consensus.model.volume_group import Promotion, StoragePoolReport, VolumePolicy
from consensus.outcomes import Refusal
from consensus.queries.apps.dependency_restarts import has_pending_dependency_restart
from consensus.queries.backups.undo_copies import find_undo_copy
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.databases import (
    find_current_data_facts,
    find_line_migrations,
    find_synchronous_standby_node,
    find_wal_stream,
    must_report_before_starting,
)
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.index_rebuild import rebuild_indexes
from tests.consensus.making import Feed, running, spec
from tests.consensus.random_commands import database_command, random_command
from tests.support.migration_records import make_records

OLD_PATH, NEW_PATH = "/var/lib/postgresql/data", "/var/lib/postgresql"
SPEC = replace(spec("db", database="postgres", volumes=[VolumeMount("data", OLD_PATH)]), image="postgres:15")


class DatabaseCluster(Feed):
    """Plays the users, the leader and the nodes of a cluster whose nodes have pools."""

    def __init__(self, nodes=3, level=LEVEL):
        super().__init__(level=level)
        for name in self.add_nodes(nodes):
            self.accepted(c.ReportPool(StoragePoolReport(node_id=name, kind="file")))

    @property
    def row(self):
        return self.state.databases["db"]

    @property
    def group(self):
        return find_volume_group(self.state, "data")

    @property
    def live(self):
        return find_live_copy(self.state, "data", self.state.volumes["data"].node_id)

    @property
    def confirmer(self):
        return find_synchronous_standby_node(self.state, self.row)

    @property
    def runs(self):
        """The image, the mount path and the replicas of the app."""
        own = self.state.apps["db"].spec
        return own.image, own.volumes[0].mount_path, own.replicas

    def refused(self, command):
        """Return the message of the refusal, which must have changed nothing of the database."""
        before = self.state
        outcome = self(command)
        assert isinstance(outcome, Refusal), command
        for table in ("databases", "apps", "live_copies", "kept_copies", "volume_groups"):
            assert getattr(self.state, table) == getattr(before, table)
        return outcome.message

    def deploy(self, change):
        """Begin a deployment, and take it as far as its watch."""
        deployment = self.accepted(c.CreateDeployment("db", change, execute=True)).deployment_id
        self.accepted(
            c.AdvanceDeployment(deployment, self.state.deployments[deployment].version, DeploymentAction.PROMOTE)
        )
        return deployment

    def describe_data(self, major=15):
        return DataFacts(volume="data", major=major, line=self.live.line, superuser="postgres")

    def arrange(self, *mirrors, writer="n1"):
        known = {} if self.group is None else {self.group.id: self.group.epoch}
        self.accepted(c.ArrangeGroups(writer, known, (GroupPlan(("data",), mirrors, ""),)))
        self.accepted(c.ReportFence(self.group.id, self.group.epoch))
        self.accepted(*(c.ReportMirror(self.group.id, self.group.epoch, node_id) for node_id in mirrors))

    def confirm(self, node_id="n2"):
        self.accepted(c.OpenWalStream("db", "n1", node_id))
        self.accepted(c.ConfirmWalStream("db", self.row.stream.id))

    def place_successor(self):
        self.accepted(c.RestartApp("db"), c.CreateTasks("db", [1]))
        [task] = [each for each in self.tasks("db") if each.node_id is None]
        self.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
        return task.id

    def lose_writer(self):
        self.accepted(c.SetNodeStatus(node_id="n1", expected=NodeStatus.READY, status=NodeStatus.LOST))
        self.accepted(c.BeginFailover(self.group.id, self.group.epoch))

    def make_failover(self, to):
        failover = self.group.failover
        promotion = Promotion(former="n1", node_id=to, data_at_s=1.0, lag_s=1.0, most_lost_s=11.0)
        return c.FinishFailover(
            self.group.id, failover.id, failover.ordered, {"data": self.choose_copy_name(to)}, promotion
        )

    def choose_copy_name(self, node_id="n1"):
        return make_unique_engine_name("c1", node_id, "data", str(self.number), pooled=True)

    def make_restore(self, **changes):
        names = {"app": "db", "volume": "data", "node_id": "n1", "engine_name": self.choose_copy_name()}
        return c.RestoreDatabase(**names | changes, cause="the restore")

    def begin_upgrade(self, major=18, *, is_trial=False):
        self.accepted(c.BeginMajorUpgrade("db", ServerImage(image=f"postgres:{major}"), is_trial))
        return self.row.upgrade.id

    def make_finish(self, major=18, mount_path=NEW_PATH):
        return c.FinishMajorUpgrade(
            app="db",
            upgrade=self.row.upgrade.id,
            node_id="n1",
            source=self.live.engine_name,
            engine_name=self.choose_copy_name(),
            mount_path=mount_path,
            directory=f"{major}/docker",
            major=major,
        )

    def upgrade(self, major=18, mount_path=NEW_PATH):
        """Return the id of the kept copy with the data from before."""
        before = self.live.engine_name
        self.accepted(c.PassUpgradeCheck("db", self.begin_upgrade(major), "fit"))
        self.accepted(self.make_finish(major, mount_path))
        return self.report_kept(before)

    def undo(self, kept):
        before = self.live.engine_name
        self.accepted(c.UndoVolume("data", kept))
        return self.report_kept(before)

    def report_kept(self, engine_name):
        names = (CopyName("data", name) for name in (engine_name, self.live.engine_name))
        self.accepted(c.ReportCopies("n1", present=tuple(names)))
        return copy_id(engine_name)


def make_database_cluster(level=LEVEL, app=SPEC):
    """A database of version 15 runs on n1, with current mirrors on n2 and n3, and without a stream."""
    site = DatabaseCluster(level=level)
    site.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0), policy=VolumePolicy(volume="", copies=3)))
    [task_id] = site.accepted(c.DeployApp(app)).task_ids
    site.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
    site.accepted(c.ReportCopies("n1", present=(CopyName("data", site.live.engine_name),)))
    site.report(running(), task_id)
    site.arrange("n2", "n3")
    site.accepted(c.ReportDatabase("db", "n1", site.describe_data()))
    return site


@pytest.fixture
def site():
    return make_database_cluster()


@pytest.mark.parametrize(
    ("image", "major"),
    [
        ("postgres:17", 17),
        ("postgres:17.2-alpine3.20", 17),
        ("postgres:18beta1", 18),
        ("registry.example:5000/library/postgres:14-bookworm@sha256:" + "1" * 64, 14),
        ("postgis/postgis:16-3.4", 16),
        ("pgvector/pgvector:0.8.0-pg17", 17),
        ("timescale/timescaledb:2.17.2-pg16-oss", 16),
        ("postgres", None),
        ("postgres:latest", None),
        ("postgres:2024.1", None),
        ("registry.example:15/postgres", None),
        ("postgres@sha256:" + "1" * 64, None),
        ("shop/db:17", None),
    ],
)
def test_the_major_version_is_inferred_only_from_tags_that_contain_it(image, major):
    assert guess_postgres_major(image) == major


# -- policies


@pytest.mark.parametrize(("nodes", "copies"), [(1, 1), (2, 1), (3, 2)])
def test_a_database_volume_is_pooled_and_gets_a_failover_replica(nodes, copies):
    site = DatabaseCluster(nodes)
    site.accepted(c.DeployApp(replace(SPEC, volumes=[*SPEC.volumes, VolumeMount("seed", "/seed", read_only=True)])))
    policy = site.state.volume_policies["data"]
    assert (policy.pooled, policy.copies) == (True, copies)
    assert "seed" not in site.state.volume_policies
    assert site.row == Database(app="db", namespace="default")


def test_a_user_defined_policy_is_kept():
    site = DatabaseCluster()
    policy = VolumePolicy(volume="", copies=1, pooled=True)
    site.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0), policy=policy), c.DeployApp(SPEC))
    assert site.state.volume_policies["data"].copies == 1


def test_a_database_has_one_replica(site):
    assert "is a database" in site.refused(c.ScaleApp("db", 2))


# -- streams and failovers


def test_only_the_volumes_node_may_report_and_only_about_the_current_data(site):
    assert "other data" in site.refused(c.ReportDatabase("db", "n2", site.describe_data(16)))
    assert "other data" in site.refused(c.ReportDatabase("db", "n1", replace(site.describe_data(), line="0123456789")))


@pytest.mark.parametrize(("change", "confirmer"), [({"preloaded": "x"}, "n2"), ({"directory": "other"}, "")])
def test_a_wal_stream_belongs_to_one_data_directory(site, change, confirmer):
    site.confirm()
    site.accepted(c.ReportDatabase("db", "n1", replace(site.describe_data(), **change)))
    assert site.confirmer == confirmer


def test_a_stale_standby_confirmation_is_not_applied_to_a_newer_wal_stream(site):
    site.accepted(c.OpenWalStream("db", "n1", "n2"))
    late = c.ConfirmWalStream("db", site.row.stream.id)
    for node_id in ("", "n2"):
        site.accepted(c.OpenWalStream("db", "n1", node_id))
        assert "ended" in site.refused(late)


def test_only_the_writer_opens_a_wal_stream_and_only_to_a_replica(site):
    assert "no longer writes" in site.refused(c.OpenWalStream("db", "n2", "n3"))
    assert "no longer assigned a replica" in site.refused(c.OpenWalStream("db", "n1", "n1"))


def test_a_writer_that_is_marked_lost_cannot_continue_without_its_standby(site):
    site.confirm()
    site.lose_writer()
    assert "is marked as lost" in site.refused(c.OpenWalStream("db", "n1"))


def test_a_wal_stream_ends_when_its_replica_is_removed(site):
    site.confirm()
    site.arrange("n3")
    assert find_wal_stream(site.state, site.row) is None


def test_only_the_synchronous_standby_is_promoted_automatically(site):
    site.confirm("n3")
    site.lose_writer()
    assert "only node n3" in site.refused(site.make_failover("n2"))
    site.accepted(site.make_failover("n3"))
    assert (site.group.writer, site.confirmer) == ("n3", "")
    assert find_current_data_facts(site.state, site.row) is not None


@pytest.mark.parametrize("node_id", ["", "n2"])
def test_without_a_synchronous_standby_promotion_is_manual(site, node_id):
    site.confirm()
    site.accepted(c.OpenWalStream("db", "n1", node_id))
    site.lose_writer()
    assert "no replica is known" in site.refused(site.make_failover("n2"))
    site.accepted(c.PromoteCopy("data"))
    site.accepted(site.make_failover("n2"))
    assert find_current_data_facts(site.state, site.row) is None


@pytest.mark.parametrize(
    ("is_ordered", "to", "claimed", "lossless"),
    [(False, "n2", (), ("db",)), (True, "n2", ("db",), ("db",)), (True, "n2", (), ()), (True, "n3", ("db",), ())],
)
def test_a_failover_is_lossless_only_if_the_synchronous_standby_has_the_wal(site, is_ordered, to, claimed, lossless):
    site.confirm()
    site.lose_writer()
    if is_ordered:
        site.accepted(c.PromoteCopy("data"))
    site.accepted(replace(site.make_failover(to), whole_databases=claimed))
    assert site.group.lossless_databases == lossless


def test_synchronous_replication_ends_before_another_replica_starts(site):
    site.confirm()
    [former] = site.tasks("db")
    site.report(running(restart_count=1), former.id)
    assert site.confirmer == "n2"
    site.accepted(c.ScaleApp("db", 0))
    site.report(TaskStatus(state=TaskState.STOPPED, restart_count=1), former.id)
    assert site.confirmer == "n2"
    site.accepted(c.ScaleApp("db", 1))
    [task] = [each for each in site.tasks("db") if each.wanted]
    site.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
    assert must_report_before_starting(site.state, site.state.tasks[task.id])
    site.report(TaskStatus(state=TaskState.STARTING), task.id)
    assert not site.confirmer
    assert not must_report_before_starting(site.state, site.state.tasks[task.id])
    site.accepted(c.OpenWalStream("db", "n1", "n2"))
    site.report(running(), task.id)
    assert "another replica" in site.refused(c.ConfirmWalStream("db", site.row.stream.id))
    site.confirm()
    assert site.confirmer == "n2"


@pytest.mark.parametrize("reached", [TaskState.ASSIGNED, TaskState.PREPARING])
def test_a_successor_that_is_not_yet_starting_does_not_prevent_a_failover(site, reached):
    site.confirm()
    site.report(TaskStatus(state=reached), site.place_successor())
    site.lose_writer()
    site.accepted(site.make_failover("n2"))
    assert site.group.lossless_databases == ("db",)


@pytest.mark.parametrize(("level", "is_confirmed"), [(ANNOUNCED_SERVERS - 1, False), (ANNOUNCED_SERVERS, True)])
def test_placing_a_successor_ends_synchronous_replication_if_nodes_may_not_announce_starts(level, is_confirmed):
    site = make_database_cluster(level)
    site.confirm()
    site.place_successor()
    assert site.row.stream.is_confirmed is is_confirmed


def test_a_wal_stream_can_become_asynchronous_until_the_writer_is_lost(site):
    site.confirm()
    stream = site.row.stream
    site.accepted(c.UnconfirmWalStream("db", "n1"))
    assert site.row.stream == replace(stream, is_confirmed=False)
    site.accepted(c.ConfirmWalStream("db", stream.id))
    site.lose_writer()
    assert "is marked as lost" in site.refused(c.UnconfirmWalStream("db", "n1"))


@pytest.mark.parametrize(
    "args",
    [
        ["postgres", "-c", "wal_level=minimal", "-c", "max_wal_senders=0"],
        ["--wal-level=MINIMAL"],
        ["-cmax_replication_slots=0"],
        ["sh", "-c", "exec postgres -c 'wal_level=minimal'"],
    ],
)
@pytest.mark.parametrize("database", ["postgres", None])
def test_options_that_conflict_with_the_replication_slots_are_refused(site, args, database):
    change = Change(spec=replace(SPEC, args=args, database=database))
    assert "--database off" in site.refused(c.CreateDeployment("db", change, execute=True))


def test_other_server_options_are_accepted(site):
    site.deploy(Change(spec=replace(SPEC, args=["-c", "wal_level=minimal", "-c", "wal_level=logical"])))
    assert site.state.apps["db"].spec.args[-1] == "wal_level=logical"


def test_confirming_a_synchronous_standby_resolves_the_alert(site):
    kind = AlertKind.COMMITS_UNCONFIRMED
    about = {"resource": "app/db", "message": "m", "created_at_s": 1.0, "kind": kind, "subject": "db"}
    site.accepted(c.RaiseAlert(Alert(id=kind.get_lifecycle_id("db"), severity=Severity.WARNING, **about)))
    assert kind.get_lifecycle_id("db") in site.state.alerts
    site.confirm()
    assert kind.get_lifecycle_id("db") not in site.state.alerts


# -- restores


def test_a_restore_restarts_the_app_ends_the_stream_and_can_be_undone(site):
    site.confirm()
    before, [task] = site.live.engine_name, site.tasks("db")
    restore = site.make_restore()
    site.accepted(restore)
    assert (site.live.engine_name, site.confirmer) == (restore.engine_name, "")
    assert not site.state.tasks[task.id].wanted
    site.undo(site.report_kept(before))
    assert site.live.engine_name == before


def test_a_refused_restore_does_not_switch_the_image(site):
    site.accepted(c.SetNodeStatus(node_id="n2", expected=NodeStatus.READY, status=NodeStatus.LOST))
    assert "is unreachable" in site.refused(site.make_restore(node_id="n2", image=ServerImage(image="postgres:14")))
    assert "no longer a database with that volume" in site.refused(site.make_restore(volume="other"))


# -- upgrades


@pytest.mark.parametrize(("image", "advice"), [("postgres:18", "database upgrade db"), ("postgres:14", "undo db")])
def test_a_deployment_of_another_major_version_is_refused(site, image, advice):
    assert advice in site.refused(c.CreateDeployment("db", Change(image=image), execute=True))


@pytest.mark.parametrize("image", ["postgres:15.8", "shop/db:18"])
def test_images_without_a_conflicting_major_version_are_accepted(site, image):
    site.deploy(Change(image=image))
    assert site.runs[0] == image


def test_a_queued_deployment_does_not_restore_the_old_version(site):
    waiting = site.accepted(c.CreateDeployment("db", Change(image="postgres:15.8"))).deployment_id
    site.upgrade()
    assert "is of version 18" in site.refused(c.ExecuteDeployment(waiting))


def test_an_upgrade_waits_for_a_deployment(site):
    site.accepted(c.CreateDeployment("db", Change(image="postgres:15.8"), execute=True))
    assert "goes on" in site.refused(c.BeginMajorUpgrade("db", ServerImage(image="postgres:18")))


def test_no_rollback_restores_the_old_major_version(site):
    watched = site.deploy(Change(image="postgres:15.8"))
    site.upgrade()
    site.refused(c.RollbackDeployment(watched))
    assert site.runs[0] == "postgres:18"


def test_a_trial_upgrade_never_stops_the_app(site):
    site.accepted(c.PassUpgradeCheck("db", site.begin_upgrade(is_trial=True), "fit"))
    assert (site.row.upgrade.stage, site.runs) == ("checked", ("postgres:15", OLD_PATH, 1))
    assert "has ended" in site.refused(site.make_finish())


def test_an_upgrade_switches_data_image_and_mount_atomically(site):
    site.confirm()
    upgrade = site.begin_upgrade()
    assert "not been stopped" in site.refused(site.make_finish())
    # The node repeats a command whose answer it has not got.
    site.accepted(*[c.PassUpgradeCheck("db", upgrade, "fit")] * 2)
    assert site.runs == ("postgres:15", OLD_PATH, 0)
    assert "data was replaced" in site.refused(replace(site.make_finish(), source="another"))
    site.accepted(site.make_finish())
    assert (site.row.upgrade.stage, site.runs, site.confirmer) == ("completed", ("postgres:18", NEW_PATH, 1), "")
    assert find_current_data_facts(site.state, site.row).major == 18


def test_a_stopped_app_stays_stopped_after_its_upgrade(site):
    site.accepted(c.StopApp("db"))
    site.upgrade()
    assert site.runs == ("postgres:18", NEW_PATH, 0)


def test_nothing_starts_or_changes_the_app_during_the_conversion(site):
    site.accepted(c.PassUpgradeCheck("db", site.begin_upgrade(), "fit"))
    for command in (
        c.StartApp("db"),
        c.ScaleApp("db", 1),
        c.CreateDeployment("db", Change(image="postgres:15.8"), execute=True),
        c.BeginMajorUpgrade("db", ServerImage(image="postgres:17")),
        c.UndoVolume("data", "any"),
        site.make_restore(),
    ):
        assert "is being upgraded" in site.refused(command)


def test_an_aborted_upgrade_starts_the_app_unchanged(site):
    upgrade, before = site.begin_upgrade(), site.live
    site.accepted(c.PassUpgradeCheck("db", upgrade, "fit"))
    assert "no such upgrade" in site.refused(c.AbortMajorUpgrade("db", "other", "no room"))
    site.accepted(c.AbortMajorUpgrade("db", upgrade, "no room"))
    assert (site.row.upgrade.message, site.runs, site.live) == ("no room", ("postgres:15", OLD_PATH, 1), before)
    assert "has ended" in site.refused(site.make_finish())


def start_new_version(site):
    """Return the upgrade, and the engine's name of the data from before."""
    upgrade, before = site.begin_upgrade(), site.live.engine_name
    site.accepted(c.PassUpgradeCheck("db", upgrade, "fit", ("slots",)))
    assert site.row.upgrade.warnings == ("slots",)
    assert "not been converted" in site.refused(c.CompleteMajorUpgrade("db", upgrade))
    site.accepted(*[replace(site.make_finish(), control_digest="abc", warnings=("more slots",))] * 2)
    assert (site.row.upgrade.stage, site.runs) == ("starting", ("postgres:18", NEW_PATH, 1))
    return upgrade, before


def test_the_old_data_stays_until_the_new_version_has_started(site):
    upgrade, before = start_new_version(site)
    kept = site.report_kept(before)
    site.refused(c.ExpireKeptCopy(kept))
    assert "is being upgraded" in site.refused(c.CreateDeployment("db", Change(image="postgres:18.1"), execute=True))
    site.accepted(c.CompleteMajorUpgrade("db", upgrade, "unhealthy"))
    assert (site.row.upgrade.stage, site.row.upgrade.warnings) == ("completed", ("more slots", "unhealthy"))
    assert "has ended" in site.refused(c.AbortMajorUpgrade("db", upgrade, "late"))
    site.accepted(c.ExpireKeptCopy(kept))


def test_a_failed_start_restores_the_old_data_and_image(site):
    upgrade, before = start_new_version(site)
    converted, abort = site.live.engine_name, c.AbortMajorUpgrade("db", upgrade, "It did not start")
    site.accepted(abort)
    assert (site.row.upgrade.stage, site.runs, site.live.engine_name) == (
        "failed",
        ("postgres:15", OLD_PATH, 1),
        before,
    )
    assert site.row.upgrade.message == "It did not start. Rolled back to version 15 and its data"
    assert copy_id(converted) in site.state.kept_copies
    assert find_undo_copy(site.state, site.state.volumes["data"]) is None


def test_a_start_on_a_lost_node_can_be_cancelled(site):
    upgrade, _ = start_new_version(site)
    site.accepted(c.SetNodeStatus(node_id="n1", expected=NodeStatus.READY, status=NodeStatus.LOST))
    site.accepted(c.AbortMajorUpgrade("db", upgrade, "It was cancelled"))
    assert "not rolled back: run `hivemind database undo db" in site.row.upgrade.message
    assert site.runs == ("postgres:18", NEW_PATH, 1)


def test_the_upgrade_of_a_stopped_app_awaits_no_start(site):
    site.accepted(c.StopApp("db"))
    site.accepted(c.PassUpgradeCheck("db", site.begin_upgrade(), "fit"))
    site.accepted(replace(site.make_finish(), control_digest="abc"))
    assert (site.row.upgrade.stage, site.runs) == ("completed", ("postgres:18", NEW_PATH, 0))


@pytest.mark.parametrize(
    ("major", "is_changed", "expected"), [(18, False, True), (17, False, False), (18, True, False)]
)
def test_only_a_trial_of_the_same_upgrade_counts_as_a_rehearsal(site, major, is_changed, expected):
    site.accepted(c.PassUpgradeCheck("db", site.begin_upgrade(is_trial=True), "fit"))
    if is_changed:
        site.deploy(Change(image="postgres:15.8"))
    site.begin_upgrade(major)
    assert site.row.upgrade.is_rehearsed == expected


@pytest.mark.parametrize("follows", [True, False])
def test_dependent_apps_restart_after_a_restore_and_its_undo(site, follows):
    site.accepted(c.DeployApp(spec("web", depends_on=[Dependency(app="db", restart=follows)])))
    before = site.live.engine_name
    site.accepted(site.make_restore())
    assert has_pending_dependency_restart(site.state, site.state.apps["web"]) == follows
    site.undo(site.report_kept(before))
    assert site.state.apps["db"].generation == 1 + 2 * follows


def test_each_undo_restores_the_image_of_its_data(site):
    of_15 = site.upgrade(17, "")
    of_17 = site.upgrade(18)
    of_18 = site.undo(of_15)
    assert site.runs == ("postgres:15", OLD_PATH, 1)
    of_15 = site.undo(of_18)
    assert site.runs == ("postgres:18", NEW_PATH, 1)
    site.undo(of_17)
    assert site.runs == ("postgres:17", OLD_PATH, 1)
    site.undo(of_15)
    assert site.runs == ("postgres:15", OLD_PATH, 1)


def test_data_from_before_a_restore_keeps_its_image_through_an_upgrade(site):
    before = site.live.engine_name
    site.accepted(site.make_restore())
    kept = site.report_kept(before)
    assert "has not run" in site.refused(c.BeginMajorUpgrade("db", ServerImage(image="postgres:18")))
    site.accepted(c.ReportDatabase("db", "n1", site.describe_data()))
    site.upgrade()
    site.undo(kept)
    assert site.runs == ("postgres:15", OLD_PATH, 1)


# -- deletions


def test_the_database_row_is_deleted_with_the_app(site):
    site.accepted(c.DeleteApp("db"))
    assert not site.state.databases


def test_the_data_facts_are_cleared_when_the_volume_is_deleted(site):
    site.confirm()
    site.accepted(c.DeleteVolume("data", force=True))
    assert site.row == Database(app="db", namespace="default")


def test_the_row_of_a_former_database_stays_until_its_node_has_released_the_data(site):
    assert "is a database again" in site.refused(c.ForgetDatabase("db"))
    site.deploy(Change(spec=replace(SPEC, database=None)))
    assert site.row.data is not None
    site.accepted(c.ForgetDatabase("db"))
    assert not site.state.databases


# -- any order


@pytest.mark.parametrize("seed", range(20))
def test_rows_and_apps_agree_after_any_commands(site, seed):
    rng = random.Random(seed)
    for _ in range(200):
        command = (database_command if rng.random() < 0.6 else random_command)(rng, site.state)
        site(command)
        state = site.state
        assert {name for name, app in state.apps.items() if app.spec.database} <= {*state.databases} <= {*state.apps}
        for row in state.databases.values():
            assert row.data is None or row.data.volume in state.volumes, command
            if row.upgrade is not None and row.upgrade.stage == "converting":
                assert state.apps[row.app].spec.replicas == 0, command
    assert rebuild_indexes(site.state) == site.state


def test_a_replica_without_the_database_setting_ends_the_stream_although_the_app_still_has_it(site):
    """Its rollout may be taken back, and what it has committed must not be lost by a failover."""
    site.confirm()
    deployment = site.accepted(c.CreateDeployment("db", Change(spec=replace(SPEC, database=None)), execute=True))
    assert site.confirmer == "n2"
    draft = Draft(site.state, index=0, time_s=0.0, command_id=CommandId("test", 0))
    [old] = site.state.list_app_tasks("db")
    revision = site.state.deployments[deployment.deployment_id].new_revision
    draft.put_task(replace(old, id="new", revision=revision, node_id="n1"))
    assert draft.state.apps["db"].spec.database
    assert draft.state.databases["db"].stream is None
    open_stream(draft, c.OpenWalStream("db", "n1", "n2"))
    assert isinstance(
        confirm_wal_stream(draft, c.ConfirmWalStream("db", draft.state.databases["db"].stream.id)), Refusal
    )


@pytest.fixture
def migrated_cluster(site):
    site.accepted(site.make_restore(migrations=make_records(1, 2)))
    site.accepted(c.CreateTasks("db", [1]))
    site.accepted(c.ReportDatabase("db", "n1", site.describe_data()))
    assert site.state.volumes["data"].migrations == make_records(1, 2)
    return site


def test_migration_records_follow_the_data_through_a_restore_and_its_undo(migrated_cluster):
    before = migrated_cluster.live
    migrated_cluster.accepted(migrated_cluster.make_restore(migrations=make_records(1)))
    assert migrated_cluster.state.volumes["data"].migrations == make_records(1)
    assert find_line_migrations(migrated_cluster.state, "data", before.line) == make_records(1, 2)
    migrated_cluster.undo(migrated_cluster.report_kept(before.engine_name))
    assert migrated_cluster.state.volumes["data"].migrations == make_records(1, 2)


def test_the_migration_records_of_missing_data_survive_a_reset(migrated_cluster):
    before = migrated_cluster.live
    migrated_cluster.accepted(
        c.ReportCopies("n1", absent=(CopyName("data", before.engine_name),)), c.ResetVolume("data")
    )
    assert migrated_cluster.state.volumes["data"].migrations == ()
    assert find_line_migrations(migrated_cluster.state, "data", before.line) == make_records(1, 2)


def test_a_major_upgrade_keeps_the_migration_records(migrated_cluster):
    migrated_cluster.upgrade()
    assert migrated_cluster.state.volumes["data"].migrations == make_records(1, 2)


def test_a_failover_keeps_the_migration_records(migrated_cluster):
    migrated_cluster.arrange("n2", "n3")
    migrated_cluster.confirm("n3")
    migrated_cluster.lose_writer()
    migrated_cluster.accepted(migrated_cluster.make_failover("n3"))
    assert (migrated_cluster.live.node_id, migrated_cluster.state.volumes["data"].migrations) == (
        "n3",
        make_records(1, 2),
    )


def test_a_move_keeps_the_migration_records():
    site = DatabaseCluster()
    volume = Volume(name="data", created_at_s=1.0, node_id="n1", migrations=make_records(1))
    site.accepted(c.CreateVolume(volume, engine_name=site.choose_copy_name()))
    site.accepted(c.BindVolume("data", "n1", "n2", site.choose_copy_name("n2"), moved=True))
    assert (site.live.node_id, site.state.volumes["data"].migrations) == ("n2", make_records(1))
