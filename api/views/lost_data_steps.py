"""Chooses the next steps for lost volumes and host paths."""

from collections.abc import Iterator

from api.interfaces.next_step import NextStep
from api.views.failure_steps import make_correction_step, make_deploy_step
from api.views.stranded_steps import make_path_move_step
from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore, RestoreStatus
from consensus.model.volume import Volume
from consensus.queries.apps.lost_replicas import list_superseded_replicas
from consensus.queries.backups.lost_data import (
    LostData,
    has_recorded_source,
    is_failover_expected,
    is_volume_lost,
    list_lost_data,
)
from consensus.queries.backups.outdated_folders import find_outdated_folders
from consensus.queries.backups.recovery_constraints import UnmetConstraint, find_unmet_constraint
from consensus.queries.backups.restores import (
    find_newest_restore,
    find_restore_in_progress,
    list_data_users,
)
from consensus.queries.volumes.copy_records import is_node_lost_or_removed, list_tasks_using_volume
from consensus.store.state import State
from consensus.store.tables import list_keys

_LOSES = "the writes that the newest replica or backup lacks, which the command shows first"


def choose_lost_data_steps(state: State, stack: str) -> list[NextStep] | None:
    """Return the steps for a stack's lost data, or None if it has all the data that it needs.

    The list is empty while replicas are about to take over.
    """
    lost = list_lost_data(state, stack)
    waiting = [each for each in lost if each.volume is None or not is_failover_expected(state, each.volume)]
    recoverable = [each for each in waiting if has_recorded_source(state, each)]
    needed = (each for each in waiting if each not in recoverable and list_data_users(state, stack, [each.name]))
    first, last = next(needed, None), find_newest_restore(state, stack)
    # A recovery fails if it would stop a serving replica, which could not start again without the remaining data.
    is_blocked = last is not None and last.status is RestoreStatus.FAILED and not last.is_swapped and last.unrecovered
    if first is not None and (is_blocked or not recoverable):
        return list(list_steps_without_source(state, first))
    if recoverable:
        return _list_recovery_steps(state, stack, recoverable)
    return [] if len(waiting) < len(lost) else None


def choose_volume_steps(state: State, volume: Volume) -> list[NextStep]:
    """Return the steps for a local volume whose data is lost."""
    if not is_volume_lost(state, volume) or is_failover_expected(state, volume):
        return []
    if find_restore_in_progress(state, volume.namespace) is not None:
        return []
    lost = LostData(
        stack=volume.namespace, name=strip_namespace(volume.name), node_id=str(volume.node_id), volume=volume
    )
    if has_recorded_source(state, lost):
        return _list_recovery_steps(state, volume.namespace, [lost])
    return list(list_steps_without_source(state, lost))


def make_constraint_step(state: State, stack: str, unmet: UnmetConstraint) -> NextStep:
    """Return the step after which the apps of lost data may run on the node that gets it."""
    fact = unmet.description[0].upper() + unmet.description[1:]
    if not unmet.labels:
        text = f"{fact}. After the recovery, change it to allow node {unmet.node_id}"
        return make_correction_step(state, stack, text, "correct_code", "edit_service")
    return NextStep(
        action="view_nodes",
        text=f"{fact}. Label the node that should get the data, then recover the stack.",
        person="provide_node",
        template=("node", "label", unmet.node_id, *unmet.labels),
    )


def make_folder_update_step(state: State, row: Restore) -> NextStep | None:
    """Return the step for project folders that are recovered from before the last deploy of files, if there are any."""
    if (found := find_outdated_folders(state, row)) is None:
        return None
    text = f"The data of {', '.join(found.names)} is from before deploy {found.deploy}. To add its files, deploy again"
    return make_deploy_step(state, row.stack, text)


def _list_recovery_steps(state: State, stack: str, lost: list[LostData]) -> list[NextStep]:
    constraints = (find_unmet_constraint(state, each) for each in lost)
    labeling = (make_constraint_step(state, stack, each) for each in constraints if each is not None and each.labels)
    return [*dict.fromkeys(labeling), _make_recovery_step(state, stack, lost)]


def _make_recovery_step(state: State, stack: str, lost: list[LostData]) -> NextStep:
    titles = ", ".join(each.title for each in lost[:5]) + f" and {len(lost) - 5} more" * (len(lost) > 5)
    if state.feature_level < PARTIAL_RESTORES:
        text = f"Recover {titles}, as the volume's details describe."
        return NextStep(action="view_alerts", text=text, person="investigate")
    last = find_newest_restore(state, stack)
    if last is not None and last.is_recovery and last.status is RestoreStatus.FAILED and not last.failures:
        text = f"The recovery of {titles} has failed. Remove the cause that restore {last.number} names, and repeat it."
        return NextStep(
            action="recover", text=text, person="investigate", template=("stack", "recover", stack), loses=_LOSES
        )
    away = sorted({each.node_id for each in lost if is_node_lost_or_removed(state, each.node_id)})
    if away:
        text = f"Unless node {away[0]} can be started, recover {titles}."
    else:
        text = f"Unless a disk of node {lost[0].node_id} is only unmounted, recover {titles}."
    return NextStep(action="recover", text=text, command=("stack", "recover", stack), loses=_LOSES)


def list_steps_without_source(state: State, lost: LostData) -> Iterator[NextStep]:
    """Yield the steps for data that has no reachable replica and no backup."""
    remedy = "Check that its disk is mounted" + ", or create the path again" * (lost.volume is None)
    remedy = "Start that machine" if is_node_lost_or_removed(state, lost.node_id) else remedy
    text = f"No replica or backup can replace {lost.title} of node {lost.node_id}. {remedy}."
    yield NextStep(action="view_nodes", text=text, person="provide_node")
    if lost.volume is not None:
        yield from _list_reset_steps(state, lost, lost.volume)
    else:
        yield _make_lost_path_step(state, lost, is_alternative=True)


def _make_lost_path_step(state: State, lost: LostData, *, is_alternative: bool) -> NextStep:
    volumes = (state.volumes[key] for key in sorted(list_keys(state, "volumes", lost.stack)))
    own = (each for each in volumes if each.type == "hostpath" and normalize_path(each.path or "") == lost.name)
    volume = next((strip_namespace(each.name) for each in own), "")
    arguments = (volume, "NODE", "-n", lost.stack) if volume else (lost.name, "NODE")
    return make_path_move_step(lost.name, arguments, is_alternative=is_alternative)


def _list_reset_steps(state: State, lost: LostData, volume: Volume) -> Iterator[NextStep]:
    # A reset is refused while replicas are still assigned to the lost node, as after the loss of many nodes.
    is_away = is_node_lost_or_removed(state, lost.node_id)
    tasks = [each for each in list_tasks_using_volume(state, volume.name) if is_away and each.node_id == lost.node_id]
    superseded = list_superseded_replicas(state, tasks)
    apps = sorted({strip_namespace(each.app) for each in tasks if each not in superseded and each.app in state.apps})
    if apps:
        text = f"Or, to start with an empty {lost.title}, stop its apps."
        yield NextStep(action="reset_volume", text=text, command=("stop", *apps, "-n", lost.stack), is_alternative=True)
    yield NextStep(
        action="reset_volume",
        text=f"Reset {lost.title}." if apps else f"Or start with an empty {lost.title}.",
        command=("volume", "reset", lost.name, "-n", lost.stack),
        is_alternative=not apps,
        loses=f"all data of {lost.title}",
    )
    if apps:
        # The start would wait for the apps' lost host paths.
        for path in list_lost_data(state, lost.stack):
            users = (strip_namespace(each.name) for each in list_data_users(state, lost.stack, [path.name]))
            if path.volume is None and not has_recorded_source(state, path) and not set(apps).isdisjoint(users):
                yield _make_lost_path_step(state, path, is_alternative=False)
        yield NextStep(action="start", text="Start its apps.", command=("start", *apps, "-n", lost.stack))
