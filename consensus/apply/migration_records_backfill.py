"""Derives the migration records from the stacks' histories, once, when the cluster reaches feature level 9."""

import math

from consensus.apply.draft import Draft
from consensus.apply.migration_records import record_run, record_unknown_successors
from consensus.apply.stack_objects import list_stack_members
from consensus.model.migration_record import MigrationRun, MigrationTarget
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import MigrationStatus, StackDeploy
from consensus.queries.deploys.stack_deploys import list_deploys, list_desired_replicas
from consensus.queries.stacks.migrated_data import compute_version, is_recorded_migration, list_targets
from consensus.store.state import State


def derive_migration_records(draft: Draft) -> None:
    """Record each migration that a stack's deploys have started, on the data that its migrations reach now."""
    state = draft.state
    for stack in sorted(state.stack_states):
        present = _map_present_targets(state, stack)
        for row in list_deploys(state, stack):
            members = {*row.objects.apps, *row.objects.jobs}
            # Rollbacks and unchanged migrations count as succeeded without running.
            changed = {each.name for each in row.changes if each.change != "none" and row.source.kind != "rollback"}
            for name, migration in sorted(row.migrations.items()):
                spec = row.objects.apps.get(name) or row.objects.jobs.get(name)
                if spec is None or name not in changed or migration.status is MigrationStatus.PENDING:
                    continue
                # A migration that is gone may have had another name before.
                reached = present.get(name) or sorted({each for targets in present.values() for each in targets})
                targets = tuple(each for each in reached if not _was_undone_by_restore(state, row, each.volume))
                run = MigrationRun(version=compute_version(state, spec), targets=targets)
                has_succeeded = migration.status is MigrationStatus.SUCCEEDED
                record_run(draft, stack, name, run, members, at_s=row.created_at_s, has_succeeded=has_succeeded)
        # A clone or a restored stack has no history of the rollback, but it has skipped the migration.
        tasks = (task for app in list_stack_members(state, "apps", stack) for task in list_desired_replicas(state, app))
        record_unknown_successors(
            draft, stack, {strip_namespace(each.app) for each in tasks if each.is_completion_placeholder}
        )


def _map_present_targets(state: State, stack: str) -> dict[str, tuple[MigrationTarget, ...]]:
    specs = (row.spec for table in ("apps", "jobs") for row in list_stack_members(state, table, stack))
    return {
        strip_namespace(spec.name): list_targets(state, spec, None)
        for spec in specs
        if is_recorded_migration(state, spec.name, stack)
    }


def _was_undone_by_restore(state: State, row: StackDeploy, volume: str) -> bool:
    """Return whether the volume's current data descends from a state before this deploy."""
    data_at_s = math.inf
    for restore in reversed(state.list_restores(row.stack)):
        restored, swapped_at_s = restore.find_volume(strip_namespace(volume)), restore.swapped_at_s
        if restored is None or swapped_at_s is None or not row.created_at_s < swapped_at_s < data_at_s:
            continue
        data_at_s = max(restore.source.at_s, restored.until_s)
        # A deploy takes its snapshots after it has begun, but before its migration.
        has_own_snapshot = row.point is not None and restored.origin in row.point.snapshots.values()
        if has_own_snapshot or data_at_s < row.created_at_s:
            return True
    return False
