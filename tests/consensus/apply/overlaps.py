"""Brings each long operation into each of its stages, and tries each step, with the real commands of the log.

A step's result is read from the rows that it changes, not from the table of conflicts.
"""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from consensus import commands as c
from consensus.commands.reboot import RebootPosition
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import HOOK_LABEL, RELEASE_LABEL, STACK_LABEL
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.database import ServerImage
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.job import JobSpec
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.restart_policy import RestartPolicy
from consensus.model.restore import Restore, RestoreSource, RestoreStatus, VolumeRestore
from consensus.model.secret import RELEASE_PREFIX, Secret
from consensus.model.stack_backup_contents import StackContents, encrypt_confidential_fields
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeploySource, StackDeploy, StackDeployStatus
from consensus.model.update_strategy import RollingUpdate
from consensus.model.volume_copies import CopyName, DumpLoad, copy_id
from consensus.outcomes import Refusal
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.backups.restores import find_newest_restore
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.operations.operation_conflicts import explain_backup_delay, list_node_conflicts
from consensus.queries.stacks.restore_progress import SYSTEM
from consensus.replica.operation_lock import make_operation_row
from tests.consensus.apply.test_database_reports import SPEC, make_database_cluster
from tests.consensus.making import running, spec
from tests.consensus.random_commands import _SEALED, _authorship_fields

STACK = "default"
MEMBER = {STACK_LABEL: STACK}
RUNS, WAITS, REFUSED = "runs", "waits", "refused"
A = OperationStage


class Blocked(Exception):
    """The operation cannot reach this stage in the present state."""


def require(condition):
    if not condition:
        raise Blocked


def send(site, *commands):
    for command in commands:
        require(not isinstance(outcome := site(command), Refusal))
    return outcome


def make_cluster():
    """A replicated managed PostgreSQL runs on n1, and its volume has a backup schedule."""
    # The reference lets an alert hold it.
    site = make_database_cluster(app=replace(SPEC, env={"PGDATA": "/var/lib/$(HIVEMIND_SECRET_USER)ql/data"}))
    target = DirectoryTarget(path="/backups")
    for name in ("nightly", "weekly"):
        site.accepted(c.CreateBackupSchedule(BackupSpec(name=name, volume="data", schedule="0 0 * * *", target=target)))
    site.accepted(c.SetBackupPolicy(RepositoryAccess(target=target, key_sealed=b"key"), "repository"))
    return site


def start_task(site, task_id, node_id="n2"):
    send(site, c.PlaceTasks([c.Placement(task_id, node_id)]))
    require(site.state.tasks[task_id].node_id)
    site.report(running(), task_id)


def stop_tasks(site):
    """Play the leader and the agents for the replicas of the database."""
    send(site, c.RemoveTasks([task.id for task in site.tasks("db")]))
    for task in site.tasks("db"):
        send(site, c.ReportTasks(task.node_id, [], removed=[task.id]))


# Migrations


def add_migration(site, name="migrate"):
    once = RestartPolicy(policy="no")
    send(site, c.DeployApp(spec(name, labels=MEMBER, restart=once, depends_on=[Dependency(app="db")])))
    waiter = spec(f"after-{name}", labels=MEMBER, depends_on=[Dependency(app=name, condition="completed")])
    send(site, c.DeployApp(waiter))
    return site.tasks(name)[0].id


def run_migration(site):
    start_task(site, add_migration(site))


def run_job(site, labels=MEMBER):
    send(site, c.CreateJob(JobSpec(name="once", image="busybox", labels=labels)))
    if not site.state.list_runs("once"):
        send(site, c.TriggerJob("once"))
    start_task(site, site.tasks("once")[0].id)


def run_hook(site):
    send(site, c.DeployApp(spec("web", update_strategy=RollingUpdate(hooks=Hooks(pre=Hook(command="migrate"))))))
    rollout = send(site, c.CreateDeployment("web", Change(image="busybox:2"), execute=True)).deployment_id
    start_task(site, site.tasks(rollout)[0].id)


# Deploys


def make_deploy(site, status, **source):
    last = find_newest_deploy(site.state, STACK)
    row = StackDeploy(stack=STACK, number=last.number + 1 if last else 1, author=SYSTEM, status=status)
    row = replace(row, source=DeploySource(**source))
    return c.BeginStackDeploy(row=row, pending=ReplacedObjects(), previous_version=last.version if last else 0)


def update_app(site):
    send(site, c.DeployApp(spec("web")), c.CreateDeployment("web", Change(image="busybox:2"), execute=True))


def change_release(site):
    labels = {"change": "upgrade", "node": "n1/n1-1"}
    send(site, c.CreateSecret(Secret(name=f"{RELEASE_PREFIX}shop", labels=labels, **_authorship_fields()), _SEALED))
    send(site, c.DeployApp(spec("chart", labels={RELEASE_LABEL: "shop"})))


# Restores


def get_restore(site):
    return find_newest_restore(site.state, STACK)


def make_restore(source="archive"):
    volume = VolumeRestore(name="data", source=source, app="db", node_id="n1")
    return c.BeginRestore(Restore(stack=STACK, source=RestoreSource(stack=STACK), volumes=(volume,)))


def advance_restore(site, status):
    return c.AdvanceRestore(get_restore(site).id, get_restore(site).version, status)


def fetch(site, source="archive"):
    send(site, make_restore(source))
    key, name = get_restore(site).id, site.choose_copy_name()
    send(site, c.BeginFetch(key, "data", 1, name), c.ReportFetch(key, "data", name, is_fetched=True))


def stop_for_restore(site, source="archive"):
    fetch(site, source)
    send(site, advance_restore(site, RestoreStatus.STOPPING))
    stop_tasks(site)


def swap(site, source="archive", previous=None):
    stop_for_restore(site, source)
    row, before = get_restore(site), site.live.engine_name
    send(site, c.Batch([c.BeginSwap(row.id, row.version), c.FinishSwap(row.id, previous)]))
    site.report_kept(before)


def start_database(site):
    if not site.tasks("db"):
        send(site, c.CreateTasks("db", [1]))
    start_task(site, site.tasks("db")[0].id, "n1")
    send(site, c.ReportDatabase("db", "n1", site.describe_data()))


def start_restored(site, previous=None):
    swap(site, previous=previous)
    start_database(site)


def load_restored(site):
    swap(site, "dump")
    start_database(site)


def fail_load(site):
    load_restored(site)
    send(site, advance_restore(site, RestoreStatus.FAILED))


def finish_restore(site):
    start_restored(site, encrypt_confidential_fields(StackContents(namespace=STACK), lambda data: data))
    send(site, advance_restore(site, RestoreStatus.SUCCEEDED))


# Operations on one volume


def record(site, step, activity, volume="data"):
    row = make_operation_row(site.state, "n2", step, activity, f"the {activity}", volume, "n1" if volume else "")
    if isinstance(site(c.BeginOperation(row)), Refusal):
        return REFUSED
    return WAITS if site.state.operations[row.id].is_waiting else RUNS


def load_dump(site):
    send(site, c.RenewCopy("data", "n1", site.live.engine_name, DumpLoad(backup="monday", app="db")))
    send(site, c.ReportDatabase("db", "n1", site.describe_data()))


def make_upgrade(is_trial=False):
    return c.BeginMajorUpgrade("db", ServerImage(image="postgres:18"), is_trial)


def check_upgrade(site, is_trial=False):
    send(site, make_upgrade(is_trial))
    require(not site.row.upgrade.waits)


def convert(site):
    check_upgrade(site)
    send(site, c.PassUpgradeCheck("db", site.row.upgrade.id, "fit"))
    require(site.row.upgrade.stage == "converting")
    stop_tasks(site)


def start_converted(site):
    convert(site)
    before = site.live.engine_name
    send(site, replace(site.make_finish(), control_digest="digest"))
    send(site, c.ReportCopies("n1", present=(CopyName("data", before), CopyName("data", site.live.engine_name))))
    assert site.row.upgrade.start.kept_copy == copy_id(before)


def begin_move(site):
    send(site, c.BeginHandover("data", "n2"))


def make_stop(site):
    require(site.group is not None and site.group.handover is not None)
    return c.StopForHandover(site.group.id, site.group.epoch, site.group.handover.since_s)


def stop_for_move(site):
    begin_move(site)
    send(site, make_stop(site))
    stop_tasks(site)


def hold_data(site):
    problem = ObservedProblem(Severity.CRITICAL, "app/db", "")
    send(site, *reconcile_alert(site.state, AlertKind.DATA_OUTSIDE_VOLUME, "db", problem, 0.0))


STAGES = {
    "volume backup": (lambda site: require(back_up(site, "weekly") == RUNS), {A.BACKUP}),
    "stack backup": (lambda site: send(site, c.BeginStackBackup(STACK, 1)), {A.BACKUP}),
    "deploy": (lambda site: send(site, make_deploy(site, StackDeployStatus.APPLYING)), {A.DEPLOY}),
    "deploy, queued": (
        lambda site: send(site, make_deploy(site, StackDeployStatus.QUEUED)),
        {A.DEPLOY, A.DEPLOY_PENDING},
    ),
    "deploy from git": (
        lambda site: send(site, make_deploy(site, StackDeployStatus.APPLYING, run_id="run-1")),
        {A.DEPLOY, A.DEPLOY_PENDING},
    ),
    "app update": (update_app, {A.DEPLOY}),
    "Helm change": (change_release, {A.HELM_CHANGE}),
    "migration": (run_migration, {A.MIGRATION}),
    "job of a stack": (run_job, {A.MIGRATION}),
    "Helm hook": (lambda site: run_job(site, {RELEASE_LABEL: "shop", HOOK_LABEL: "upgrade"}), {A.MIGRATION}),
    "pre hook": (run_hook, {A.MIGRATION, A.DEPLOY}),
    "restore, fetching": (fetch, {A.RESTORE_FETCH}),
    "restore, stopping": (stop_for_restore, {A.RESTORE_SWAP}),
    "restore, loading": (load_restored, {A.RESTORE_SWAP}),
    "restore, starting": (start_restored, {A.RESTORE_START}),
    "restore, failed": (fail_load, {A.RESTORE_INCOMPLETE}),
    "restore, succeeded": (finish_restore, {A.RESTORE_UNDOABLE}),
    "file restore": (
        lambda site: require(record(site, OperationStep.VOLUME_RESTORE, A.VOLUME_RESTORE) == RUNS),
        {A.VOLUME_RESTORE},
    ),
    "point-in-time restore": (
        lambda site: require(record(site, OperationStep.UNDO, A.POINT_RESTORE) == RUNS),
        {A.POINT_RESTORE},
    ),
    "dump, checking": (
        lambda site: require(record(site, OperationStep.VOLUME_RESTORE, A.DUMP_LOAD) == RUNS),
        {A.DUMP_LOAD},
    ),
    "dump, loading": (load_dump, {A.DUMP_LOAD}),
    "upgrade --check": (lambda site: check_upgrade(site, is_trial=True), {A.UPGRADE_CHECK}),
    "upgrade, checking": (check_upgrade, {A.UPGRADE_CHECK}),
    "upgrade, converting": (convert, {A.UPGRADE_CONVERSION}),
    "upgrade, starting": (start_converted, {A.UPGRADE_CONVERSION}),
    "move, copying": (begin_move, set()),
    "move, stopping": (stop_for_move, {A.MOVE}),
    "data hold": (hold_data, {A.DATA_HOLD}),
    "reboot": (lambda site: send(site, c.BeginReboot(("n3",), False, 60.0)), {A.REBOOT}),
    "cluster upgrade": (
        lambda site: require(record(site, OperationStep.CLUSTER_MAINTENANCE, A.CLUSTER_UPGRADE, "") == RUNS),
        {A.CLUSTER_UPGRADE},
    ),
}
"""How to reach each stage, and its activities."""


# Steps


def classify_outcome(outcome):
    """The leader repeats a step that is refused with "waiting for". Users get other refusals."""
    if not isinstance(outcome, Refusal):
        return RUNS
    return WAITS if "waiting for" in outcome.message else REFUSED


def back_up(site, name="nightly"):
    if isinstance(outcome := site(c.TriggerBackup(name)), Refusal):
        require("is being backed up" not in outcome.message)
        return REFUSED
    return WAITS if site.state.backup_schedules[name].running is None else RUNS


def deploy(site, **source):
    if isinstance(site(make_deploy(site, StackDeployStatus.QUEUED, **source)), Refusal):
        return REFUSED
    row = find_newest_deploy(site.state, STACK)
    start = c.AdvanceStackDeploy(stack=STACK, number=row.number, version=row.version, status=StackDeployStatus.APPLYING)
    return classify_outcome(site(start))


def roll_out(site):
    if isinstance(site(c.CreateDeployment("db", Change(image="postgres:15.1"), execute=True)), Refusal):
        return REFUSED
    return RUNS if site.state.find_active_deployment(site.state.apps["db"]).step else WAITS


def migrate(site):
    require(tasks := site.tasks("second"))
    site.accepted(c.PlaceTasks([c.Placement(tasks[0].id, "n3")]))
    return RUNS if site.tasks("second")[0].node_id else WAITS


def restore(site):
    require(get_restore(site) is None or get_restore(site).status.is_final)
    return classify_outcome(site(make_restore()))


def stop_stack(site):
    require(get_restore(site).status is RestoreStatus.FETCHING)
    return classify_outcome(site(advance_restore(site, RestoreStatus.STOPPING)))


def upgrade(site):
    return REFUSED if isinstance(site(make_upgrade()), Refusal) else WAITS if site.row.upgrade.waits else RUNS


def pass_check(site):
    site.accepted(c.PassUpgradeCheck("db", site.row.upgrade.id, "fit"))
    return WAITS if site.runs[2] else RUNS


def move(site):
    require(site.group is not None and not site.group.is_stopping)
    return classify_outcome(site(make_stop(site)))


def delete_volume(site):
    """Without its containers, only the other operation protects the volume."""
    send(site, c.StopApp("db"))
    stop_tasks(site)
    return classify_outcome(site(c.DeleteVolume("data")))


def drain(site):
    """The drain's progress and the reboot's last check must agree."""
    site.accepted(c.SetMaintenance(node_id="n1", enable=True, drain=True))
    remaining = measure_drain_progress(site.state, site.state.nodes["n1"]).remaining
    shown = WAITS if any("waiting for" in each.message for each in remaining) else RUNS
    if not isinstance(site(c.BeginReboot(("n1",), False, 60.0)), Refusal):
        [run] = site.state.reboots.values()
        site.accepted(c.AdvanceReboot(RebootPosition(run.id, "n1", "checking")))
        assert classify_outcome(site(c.AdvanceReboot(RebootPosition(run.id, "n1", "draining"), "boot"))) == shown
    return shown


def ask_node(step):
    """These steps are a daemon's own, and no command of the log."""
    return lambda site: WAITS if list_node_conflicts(site.state, step, "n1") else RUNS


@dataclass(frozen=True)
class Attempt:
    """`prepare` brings the operation to the stage before the step, in which it has the activity `holds`."""

    run: Callable
    prepare: Callable = lambda site: None
    holds: OperationStage | None = None


ATTEMPTS = {
    OperationStep.STACK_BACKUP: Attempt(lambda site: WAITS if explain_backup_delay(site.state, STACK) else RUNS),
    OperationStep.VOLUME_BACKUP: Attempt(back_up),
    OperationStep.DEPLOY: Attempt(deploy),
    OperationStep.SETTINGS_CHANGE: Attempt(lambda site: deploy(site, settings=("variable A",))),
    OperationStep.ROLLOUT: Attempt(roll_out),
    OperationStep.MIGRATION: Attempt(migrate, lambda site: add_migration(site, "second")),
    OperationStep.RESTORE: Attempt(restore),
    OperationStep.RESTORE_STOP: Attempt(stop_stack, fetch, A.RESTORE_FETCH),
    OperationStep.VOLUME_RESTORE: Attempt(lambda site: record(site, OperationStep.VOLUME_RESTORE, A.VOLUME_RESTORE)),
    OperationStep.UNDO: Attempt(lambda site: record(site, OperationStep.UNDO, A.VOLUME_RESTORE)),
    OperationStep.UPGRADE: Attempt(upgrade),
    OperationStep.UPGRADE_CONVERSION: Attempt(pass_check, check_upgrade, A.UPGRADE_CHECK),
    OperationStep.MOVE: Attempt(move, begin_move),
    OperationStep.VOLUME_DELETE: Attempt(delete_volume),
    OperationStep.DRAIN: Attempt(drain),
    OperationStep.LEAVE: Attempt(ask_node(OperationStep.LEAVE)),
    OperationStep.DAEMON_RESTART: Attempt(ask_node(OperationStep.DAEMON_RESTART)),
    OperationStep.CLUSTER_MAINTENANCE: Attempt(
        lambda site: classify_outcome(site(c.BeginReboot(("n2",), False, 60.0)))
    ),
}
