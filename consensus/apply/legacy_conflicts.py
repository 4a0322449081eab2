"""The conflict checks between operations as released in version 0.6.0. Do not change them.

The checks apply only while the cluster's feature level is below `OPERATIONS`. From that level on, `queries.operations`
replaces them. Replaying old log entries, and clusters with old nodes, need the same results and the same messages.
"""

from collections.abc import Iterator

from consensus.log.feature_levels import OPERATIONS
from consensus.model.app_spec import STACK_LABEL
from consensus.model.deployment import DeploymentStatus
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups import restores
from consensus.queries.operations.migrations import list_running_migrations
from consensus.queries.operations.reboots import find_running_reboot
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label


def explain_upgrade_conflict(state: State, app: str) -> str:
    database = state.databases.get(app) if state.feature_level < OPERATIONS else None
    if database is None or database.upgrade is None or not database.upgrade.is_active:
        return ""
    command = f"hivemind database upgrade {format_for_command(app, database.namespace)} --cancel"
    return (
        f"database {strip_namespace(app)} is being upgraded to {database.upgrade.to.image}: wait for that, or"
        f" run `{command}`"
    )


def explain_dump_load_conflict(state: State, volume: Volume) -> str:
    copy = find_live_copy(state, volume.name, volume.node_id) if state.feature_level < OPERATIONS else None
    if copy is None or copy.load is None or is_node_lost_or_removed(state, copy.node_id):
        return ""
    return f"dump {copy.load.backup} is being restored to volume {strip_namespace(volume.name)!r}"


def explain_restore_conflict(state: State, stack: str) -> str:
    return restores.explain_stop_by_restore(state, stack) if state.feature_level < OPERATIONS else ""


def explain_reboot_conflict(state: State) -> str:
    run = find_running_reboot(state) if state.feature_level < OPERATIONS else None
    return "" if run is None else f"the reboot of node {run.step.node_id} is under way"


def describe_running_migrations(state: State, stack: str) -> Iterator[str]:
    """Yield a description of each running migration that a deploy must wait for."""
    if state.feature_level >= OPERATIONS:
        return
    migrating = {task.app for task in list_running_migrations(state, stack)}
    for app in list_rows_by_label(state, "apps", stack, STACK_LABEL, stack):
        name, rollout = strip_namespace(app.name), state.find_active_deployment(app)
        if rollout is not None and rollout.status is DeploymentStatus.IN_PROGRESS and rollout.step == 0:
            yield f"the pre hook of {name} (`hivemind deployment rollback {rollout.id}` ends it)"
        elif app.name in migrating:
            yield f"the migration {name} (`hivemind stop {name} -n {stack}` ends it)"
    for job in list_rows_by_label(state, "jobs", stack, STACK_LABEL, stack):
        if not job.spec.schedule and any(not run.status.finished for run in state.list_runs(job.name)):
            yield f"the job {strip_namespace(job.name)}"
