"""Computes the progress of a restored stack's services, using the same rules as for a deploy."""

from consensus.model.namespace import strip_namespace
from consensus.model.ownership import Person
from consensus.model.restore import Restore, RestoreStatus, VolumeRestore
from consensus.model.stack_deploy import DeployAuthor, ObjectChange, StackDeploy
from consensus.queries.backups.restores import find_volume_key, list_data_users, list_replaced_data
from consensus.queries.stacks.deploy_progress import ServiceProgress, measure_service_progress
from consensus.queries.volumes.host_path_homes import may_run_on
from consensus.queries.volumes.volume_groups import find_volume_group, has_lost_writer
from consensus.store.state import State
from consensus.store.tables import list_keys

SYSTEM = DeployAuthor(person=Person(user_id="(cluster)"), username="(cluster)", rights="nodes")
"""The author of restores that no user requested. No real user can have this name."""


def measure_restore_progress(state: State, row: Restore, now_s: float) -> list[ServiceProgress]:
    """Return the progress of the services that the restore's current stage is waiting for."""
    if row.status not in (RestoreStatus.LOADING, RestoreStatus.STARTING):
        return []
    if row.status is RestoreStatus.STARTING and (row.unrecovered or _has_app_pinned_to_lost_node(state, row)):
        # Services that need the data which is still lost, or its former node, would never start.
        return []
    promoted = list_data_users(state, row.stack, [each.name for each in row.promotions]) if row.promotions else ()
    ignored = set(row.spared).difference(strip_namespace(spec.name) for spec in promoted)
    names = (name for name in map(strip_namespace, list_keys(state, "apps", row.stack)) if name not in ignored)
    changes = tuple(ObjectChange(kind="app", name=name, change="start") for name in names if not row.holds(name))
    start = StackDeploy(stack=row.stack, number=0, author=SYSTEM, step_at_s=row.step_at_s, changes=changes)
    return measure_service_progress(state, start, now_s, watch_s=0.0)


def _has_app_pinned_to_lost_node(state: State, row: Restore) -> bool:
    names = [*list_replaced_data(row), *(each.name for each in row.promotions)]
    users = list_data_users(state, row.stack, names) if row.is_recovery else ()
    alive = [node for node in state.nodes.values() if node.tasks_count_as_alive] if users else ()
    return any(spec.node_affinity and not any(may_run_on(state, spec, node) for node in alive) for spec in users)


def list_pending_promotions(state: State, row: Restore) -> list[VolumeRestore]:
    """Return the promotions whose volumes still have no writer."""
    groups = ((each, find_volume_group(state, find_volume_key(state, row.stack, each.name))) for each in row.promotions)
    return [each for each, group in groups if group is not None and has_lost_writer(state, group)]
