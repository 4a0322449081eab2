"""Report the progress of a cluster restore to `admin wait-restored`.

This needs no login, only access to the node's data directory.
"""

from pathlib import Path

import msgspec
from msgspec import Struct

from consensus.model.app import App
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.restore import Restore
from consensus.model.volume import Volume
from consensus.queries.backups.recovery_options import find_best_recovery_option, is_known_only_from_backup
from consensus.queries.backups.restores import explain_stop_by_restore, find_newest_restore
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.cluster.local_daemon_calls import call_own_daemon
from runtime.backups.clusters.incarnations import format_time

SERVICE = "recovery.progress"


class StackRestoreProgress(Struct, frozen=True):
    """The restore progress of one stack.

    `is_busy` is True while the cluster is still fetching or starting the stack. That work has its own timeouts.
    `has_failed` is True if the stack stays stopped until a user acts.
    """

    name: str
    message: str
    is_busy: bool = False
    is_running: bool = False
    has_failed: bool = False


class ClusterRestoreProgress(Struct, frozen=True):
    is_node_ready: bool
    is_rehearsal: bool
    stacks: list[StackRestoreProgress]


async def fetch_progress(data_dir: Path) -> ClusterRestoreProgress:
    """Fetch the restore progress from the daemon of `data_dir`.

    Raises the errors of `call_own_daemon`, such as PeerUnreachable if the daemon does not respond.
    """
    return msgspec.convert(await call_own_daemon(data_dir, SERVICE, {}), ClusterRestoreProgress)


def measure_progress(state: State, *, is_loading_images: bool) -> ClusterRestoreProgress:
    apps: dict[str, list[App]] = {row.stack: [] for row in state.restores.values()}
    for _, app in sorted(state.apps.items()):
        apps.setdefault(app.spec.namespace, []).append(app)
    stacks = [_measure_stack_progress(state, name, apps[name], is_loading_images) for name in sorted(apps)]
    return ClusterRestoreProgress(
        any(node.status is NodeStatus.READY for node in state.nodes.values()), state.is_restore_rehearsal, stacks
    )


def _measure_stack_progress(state: State, name: str, apps: list[App], is_loading_images: bool) -> StackRestoreProgress:
    row = find_newest_restore(state, name)
    if row is not None and not row.status.is_final:
        return StackRestoreProgress(name, ": ".join(filter(None, (row.status, row.message))), is_busy=True)
    if row is not None and row.lacks_data:
        return StackRestoreProgress(
            name, f"not restored: {row.message}; {explain_stop_by_restore(state, name)}", has_failed=True
        )
    if problems := [
        f"{strip_namespace(app.name)}: {problem}" for app in apps if (problem := _explain_app_not_running(state, app))
    ]:
        if lost := _list_awaited_lost_volumes(state, name):
            problems += [
                f"to start with an empty volume, run `hivemind volume reset {format_for_command(each.name, name)}`"
                for each in lost
                if find_best_recovery_option(state, each, without_node=True, is_outdated=True) is None
            ]
            return StackRestoreProgress(name, f"not restored: {'; '.join(problems)}", has_failed=True)
        return StackRestoreProgress(name, f"waiting for {'; '.join(problems)}", is_busy=is_loading_images)
    if name in state.clones and list_keys(state, "volumes", name):
        return StackRestoreProgress(name, "started with empty volumes, because a clone has no backups", is_running=True)
    return StackRestoreProgress(name, f"restored{'' if row is None else _describe_restored_data(row)}", is_running=True)


def _list_awaited_lost_volumes(state: State, stack: str) -> list[Volume]:
    """Return the volumes that the restore has left without data, and that a replica mounts which cannot be placed."""
    volumes = (state.volumes[key] for key in list_keys(state, "volumes", stack))
    lost = (each for each in volumes if is_known_only_from_backup(state, each))
    return [each for each in lost if any(task.is_unschedulable for task in state.list_tasks_mounting_volume(each.name))]


def _explain_app_not_running(state: State, app: App) -> str:
    """Return why an app is not running, or "" if it is.

    One serving replica is enough, because the others may need the nodes that were lost.
    """
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted and not task.run]
    if not tasks or any(task.has_completed or state.serves(task) for task in tasks):
        return ""
    return tasks[0].placement_message or tasks[0].message or "starting"


def _describe_restored_data(row: Restore) -> str:
    if not row.is_swapped or not row.volumes:
        return ""
    parts = [f"database {each.app} as of {format_time(each.until_s)}" for each in row.volumes if each.until_s]
    if len(parts) < len(row.volumes):
        parts.append(f"volumes as of {format_time(row.source.at_s)}")
    return f", with {' and '.join(parts)}" + "".join(f"; {each}" for each in row.warnings)
