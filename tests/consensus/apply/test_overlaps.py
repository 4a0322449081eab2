"""Tests each step of every long-running operation against each stage of the others, per the conflict table."""

import re
import typing
from graphlib import TopologicalSorter

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.alert import AlertKind
from consensus.model.deployment import Change
from consensus.model.node import NodeStatus
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.restore import RestoreStatus
from consensus.model.task import TaskState, TaskStatus
from consensus.outcomes import Refusal
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.operations.operation_claims import CLUSTER, list_claims
from consensus.queries.operations.operation_conflicts import RULES
from consensus.queries.operations.waiting_operations import list_waiting_operations
from hivemind.orchestrator.apps import rolling_replacement
from hivemind.orchestrator.scheduled import runs
from hivemind.orchestrator.scheduled.backups import BackupPlanner
from hivemind.orchestrator.stacks.queued_operations import LONG_WAIT_S, QueuedOperationWatch
from scripts import conflict_table
from tests.consensus.apply import overlaps
from tests.consensus.apply.overlaps import ATTEMPTS, REFUSED, RUNS, STACK, STAGES, WAITS, Blocked, make_cluster

STEP_OF = {
    c.BeginStackBackup: OperationStep.STACK_BACKUP,
    c.BeginBackup: OperationStep.VOLUME_BACKUP,
    c.TriggerBackup: OperationStep.VOLUME_BACKUP,
    c.BeginStackDeploy: OperationStep.DEPLOY,
    c.BeginRestore: OperationStep.RESTORE,
    c.BindVolume: OperationStep.VOLUME_RESTORE,
    c.RenewCopy: OperationStep.VOLUME_RESTORE,
    c.RestoreKeptCopy: OperationStep.VOLUME_RESTORE,
    c.RestoreDatabase: OperationStep.UNDO,
    c.UndoVolume: OperationStep.UNDO,
    c.BeginMajorUpgrade: OperationStep.UPGRADE,
    c.StopForHandover: OperationStep.MOVE,
    c.BeginReboot: OperationStep.CLUSTER_MAINTENANCE,
}
NO_STEP = {
    "healing": (c.BeginFailover, c.PromoteCopy, c.ResetVolume),
    "a person's order to stop": (c.StopApp,),
    "it names its step": (c.BeginOperation,),
    "part of a stage that has its claim": (c.BeginFetch, c.BeginSwap, c.PromoteDeployment),
    "part of a deploy whose stack has no data yet": (c.StopAdoptedProject, c.BindAdoptedVolumes),
    "it only copies or reads data": (c.BeginHandover, c.BeginVerification, c.BeginRestoreTest),
    "its tasks or its deploy are checked when they start": (c.TriggerJob, c.TriggerPipeline),
    "it changes no data, and only the next deploy reads it": (c.BindSource,),
    "it concerns no stack": (c.BeginSecondFactor, c.RenewCertificate),
}
OPEN_RESTORE = "restore, (fetching|stopping|loading|starting)"
UNREACHABLE = {
    OperationStep.VOLUME_BACKUP: "volume backup",
    OperationStep.RESTORE: OPEN_RESTORE,
    OperationStep.RESTORE_STOP: f"{OPEN_RESTORE}|dump, .*|upgrade.*",
    OperationStep.UPGRADE_CONVERSION: f"{OPEN_RESTORE}|dump, .*|upgrade.*|(file|point-in-time) .*|move, stopping",
    OperationStep.MOVE: "move, stopping",
}
"""The stages in which a step cannot be due: there is only one such operation, or neither begins during the other."""


def look_up(step, activities):
    rule = RULES[step]
    return REFUSED if activities & set(rule.refused) else WAITS if activities & set(rule.waits) else RUNS


def list_activities(site):
    return {claim.activity for stack in (STACK, CLUSTER) for claim in list_claims(site.state, stack)}


def try_overlap(step, stage):
    """Return the step's result; None if neither order lets both operations get that far."""
    (reach, activities), attempt = STAGES[stage], ATTEMPTS[step]
    for first, second in ((reach, attempt.prepare), (attempt.prepare, reach)):
        site = make_cluster()
        try:
            first(site)
            second(site)
            if list_activities(site) >= activities:
                return attempt.run(site)
        except Blocked:
            continue
    return None


def test_every_operation_is_classified():
    assert set(ATTEMPTS) == set(RULES) == set(OperationStep)
    assert {each for _, activities in STAGES.values() for each in activities} == set(OperationStage)
    verbs = re.compile("Begin|Bind|Promote|Renew|Reset|Restore|Stop|Trigger|Undo")
    starting = {kind for kind in typing.get_args(c.AnyCommand) if verbs.match(kind.__name__)}
    classified = {*STEP_OF, *(kind for kinds in NO_STEP.values() for kind in kinds)}
    assert starting == classified, "give the command a Step in the table of conflicts, or a reason in NO_STEP"


@pytest.mark.parametrize("stage", STAGES)
def test_each_stage_holds_the_expected_claims(stage):
    site = make_cluster()
    STAGES[stage][0](site)
    assert list_activities(site) == STAGES[stage][1]


@pytest.mark.slow
@pytest.mark.parametrize("step", OperationStep)
def test_each_step_conflicts_with_each_stage_as_the_table_says(step):
    found = {stage: try_overlap(step, stage) for stage in STAGES}
    expected = {stage: look_up(step, activities) for stage, (_, activities) in STAGES.items()}
    for stage in STAGES:
        if re.fullmatch(UNREACHABLE.get(step, ""), stage):
            expected[stage] = None
    wrong = [f"{stage}: {found[stage]}, not {expected[stage]}" for stage in STAGES if found[stage] != expected[stage]]
    assert not wrong, "; ".join(wrong)


def test_waits_form_no_cycle():
    """Only an operation that keeps a claim while it waits can be part of a deadlock."""
    held = {attempt.holds: RULES[step].waits for step, attempt in ATTEMPTS.items() if attempt.holds}
    held[OperationStage.DEPLOY] = (
        *RULES[OperationStep.DEPLOY].waits,
        *RULES[OperationStep.ROLLOUT].waits,
        *RULES[OperationStep.MIGRATION].waits,
    )
    held[OperationStage.HELM_CHANGE] = (*RULES[OperationStep.ROLLOUT].waits, *RULES[OperationStep.MIGRATION].waits)
    held[OperationStage.RESTORE_START] = RULES[OperationStep.MIGRATION].waits
    held[OperationStage.REBOOT] = (*RULES[OperationStep.DRAIN].waits, *RULES[OperationStep.MOVE].waits)
    held[OperationStage.CLUSTER_UPGRADE] = RULES[OperationStep.DAEMON_RESTART].waits
    assert len(list(TopologicalSorter(held).static_order())) > len(held)


@pytest.mark.parametrize("stage", ["restore, fetching", "upgrade, checking", "migration", "move, stopping"])
def test_no_command_switches_a_volume_during_another_operation(stage):
    site = make_cluster()
    kept = site.upgrade(16, "")
    site.accepted(c.StartApp("db"))
    overlaps.start_database(site)
    site.arrange("n2", "n3")
    STAGES[stage][0](site)
    load = overlaps.DumpLoad(backup="monday", app="db")
    for command in (
        c.UndoVolume("data", kept),
        site.make_restore(),
        c.RenewCopy("data", "n1", site.live.engine_name, load),
    ):
        assert re.search("wait for that, or run `hivemind ", site.refused(command)), command


def test_waiting_operations_name_the_migration_and_start_after_it():
    site, watch = make_cluster(), QueuedOperationWatch()
    overlaps.check_upgrade(site)
    overlaps.run_migration(site)
    overlaps.begin_move(site)
    assert overlaps.pass_check(site) == WAITS
    awaited = "the migration migrate (`hivemind stop migrate -n default` ends it)"
    waiters = {each.title: each.awaited for each in list_waiting_operations(site.state, STACK, 0.0)}
    assert waiters["the upgrade of database db"] == awaited

    assert watch.plan(site.state, 10.0) == []
    [raised] = watch.plan(site.state, 10.0 + LONG_WAIT_S)
    assert raised.alert.kind is AlertKind.OPERATION_WAITS
    assert f"the upgrade of database db is waiting for {awaited}" in raised.alert.message
    site.accepted(raised)
    assert QueuedOperationWatch().plan(site.state, 20.0 + LONG_WAIT_S) == [], "a new leader keeps the alert"

    site.accepted(c.StopApp("migrate"), c.CancelHandover("data", site.group.handover.since_s, ""))
    site.accepted(c.RemoveTasks([task.id for task in site.tasks("migrate")]))
    site.accepted(*watch.plan(site.state, 30.0 + LONG_WAIT_S))
    assert (site.row.upgrade.stage, site.runs[2]) == ("converting", 0)
    assert site.state.list_alerts(AlertKind.OPERATION_WAITS) == []


def test_an_upgrade_during_a_restore_checks_the_restored_data():
    site = make_cluster()
    overlaps.fetch(site)
    assert overlaps.upgrade(site) == WAITS
    site.accepted(overlaps.advance_restore(site, RestoreStatus.STOPPING))
    overlaps.stop_tasks(site)
    row = overlaps.get_restore(site)
    site.accepted(c.Batch([c.BeginSwap(row.id, row.version), c.FinishSwap(row.id)]))
    site.accepted(overlaps.advance_restore(site, RestoreStatus.SUCCEEDED))
    assert QueuedOperationWatch().plan(site.state, 0.0) == []
    site.accepted(c.ReportCopies("n1", present=(overlaps.CopyName("data", site.live.engine_name),)))
    overlaps.start_database(site)
    site.accepted(*QueuedOperationWatch().plan(site.state, 0.0))
    assert (site.row.upgrade.stage, site.row.upgrade.waits) == ("checking", "")


def test_requests_are_serialized_and_end_with_their_daemon():
    site = make_cluster()
    results = [overlaps.record(site, OperationStep.UNDO, OperationStage.POINT_RESTORE) for _ in range(3)]
    assert results == [RUNS, WAITS, WAITS]
    first, second, third = sorted(site.state.operations.values(), key=lambda row: row.since_s)
    site.accepted(c.EndOperation(first.id))
    site.accepted(*QueuedOperationWatch().plan(site.state, 0.0))
    assert [site.state.operations[row.id].is_waiting for row in (second, third)] == [False, True]
    site.accepted(c.StartNode("n2", boot_id="n2-2", facts=site.state.nodes["n2"].facts))
    assert list_activities(site) == set()
    site.accepted(*QueuedOperationWatch().plan(site.state, 0.0))
    assert not site.state.operations


def test_a_requested_backup_follows_the_load_even_if_its_schedule_is_suspended():
    site = make_cluster()
    site.accepted(c.UpdateBackupSchedule(replace(site.state.backup_schedules["nightly"].spec, suspended=True)))
    overlaps.load_dump(site)
    assert site.accepted(c.TriggerBackup("nightly")).number == 1
    assert BackupPlanner().plan(site.state, 2000.0) == []
    before_first_backup_s = site.state.backup_policy.created_at_s - 1
    assert [each.title for each in list_waiting_operations(site.state, STACK, before_first_backup_s)] == [
        "the backup of volume data"
    ]
    site.accepted(c.EndDumpLoad("data", "n1", site.live.engine_name, True))
    site.accepted(*BackupPlanner().plan(site.state, 2000.0))
    assert site.state.backup_schedules["nightly"].running.number == 1


@pytest.mark.parametrize("stage", [name for name in STAGES if "restore, " not in name or name.endswith("fetching")])
def test_a_failover_never_waits(stage):
    site = make_cluster()
    STAGES[stage][0](site)
    if site.group is None or not site.group.mirrors:
        site.arrange("n2", "n3")
    site.lose_writer()
    site.accepted(c.PromoteCopy("data", "n3"))
    site.accepted(site.make_failover("n3"))
    assert site.state.volumes["data"].node_id == "n3"


def test_a_shutdown_or_a_reboot_that_accepts_downtime_moves_a_volume_during_a_migration():
    for commands in (
        [c.BeginHandover("data", "n2", "shutdown")],
        [c.BeginReboot(("n1",), True, 60.0), c.BeginHandover("data", "n2", "drain")],
    ):
        site = make_cluster()
        overlaps.run_migration(site)
        site.accepted(*commands)
        assert overlaps.move(site) == RUNS


def test_the_restore_of_lost_data_interrupts_a_migration_and_says_so():
    site = make_cluster()
    overlaps.run_migration(site)
    overlaps.fetch(site)
    site.accepted(c.SetNodeStatus(node_id="n1", expected=NodeStatus.READY, status=NodeStatus.LOST))
    assert overlaps.stop_stack(site) == RUNS
    assert "the migration migrate was interrupted" in overlaps.get_restore(site).warnings[0]


@pytest.mark.parametrize("stage", ["job of a stack", "Helm hook", "pre hook"])
def test_a_drain_lets_a_hook_finish(stage):
    site = make_cluster()
    STAGES[stage][0](site)
    site.accepted(c.SetMaintenance(node_id="n2", enable=True, drain=True))
    assert runs.plan_run_attempts(site.state, site.state.run_ids_by_owner, 1000.0) == []
    [remaining] = measure_drain_progress(site.state, site.state.nodes["n2"]).remaining
    assert re.fullmatch(r"it is a migration, which runs to completion \(`hivemind .*` ends it\)", remaining.message)


@pytest.mark.parametrize("stage", ["upgrade, converting", "restore, stopping", "move, stopping"])
def test_force_overrides_the_protection_of_a_volume_and_its_node(stage):
    site = make_cluster()
    STAGES[stage][0](site)
    assert isinstance(site(c.DeleteVolume("data")), Refusal)
    assert isinstance(site(c.RemoveNode("n1")), Refusal)
    site.accepted(c.DeleteVolume("data", force=True), c.RemoveNode("n1", force=True))


def test_a_node_with_undo_data_is_removed_only_by_force():
    site = make_cluster()
    overlaps.finish_restore(site)
    site.accepted(c.StopApp("db"))
    overlaps.stop_tasks(site)
    site.accepted(c.SetVolumePolicy(replace(site.state.volume_policies["data"], copies=1)))
    [kept] = site.state.kept_copies
    assert f"`hivemind volume kept delete {kept} -n default`" in site(c.RemoveNode("n1")).message
    site.accepted(c.DeleteKeptCopy(kept), c.RemoveNode("n1"))


def test_the_manual_has_the_current_conflict_table():
    assert conflict_table.render() in conflict_table.PAGE.read_text(), "run `python -m scripts.conflict_table`"


def test_an_upgrade_that_began_before_a_drain_finishes_first():
    site = make_cluster()
    overlaps.check_upgrade(site)
    assert overlaps.drain(site) == WAITS
    assert overlaps.pass_check(site) == RUNS
    assert site.row.upgrade.stage == "converting"


def test_the_rollback_of_a_database_waits_for_a_migration():
    site = make_cluster()
    rollout = site.deploy(Change(image="postgres:15.1"))
    overlaps.stop_tasks(site)
    overlaps.start_database(site)
    overlaps.run_migration(site)
    site.accepted(c.RollbackDeployment(rollout))
    assert rolling_replacement.plan(site.state, ["db"]) == []
    assert "the rollback of db" in [each.title for each in list_waiting_operations(site.state, STACK, 0.0)]
    site.report(TaskStatus(state=TaskState.COMPLETED, exit_code=0, final=True), site.tasks("migrate")[0].id)
    assert "db" in rolling_replacement.list_rollouts_awaiting_others(site.state)
    assert rolling_replacement.plan(site.state, ["db"])
