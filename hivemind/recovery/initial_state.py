"""Prepare the initial state of a cluster that is restored from a backup repository. Does no I/O.

The state already contains a pending restore for each stack, so no container can start before its data is restored.
"""

from collections.abc import Callable

from msgspec.structs import replace

from consensus.apply import (
    alert,
    job_run,
    pipeline_run,
    stack_restore,
    volume_copy_tracking,
    volume_data_replacement,
    volume_deletion,
)
from consensus.apply.draft import Draft
from consensus.commands import BeginRestore, DeleteVolume, ResetVolume
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup import Target
from consensus.model.backup_policy import ClusterStateUploadStatus
from consensus.model.cloud_machine import MACHINE_LABEL, POOL_LABEL, ZONE_LABEL
from consensus.model.cluster import REHEARSAL
from consensus.model.job_run import JobRunStatus
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline_run import PipelineRunStatus
from consensus.model.restore import PathRestore, Restore, RestoreSource, RestoreStatus
from consensus.model.stack_backup_contents import encrypt_confidential_fields
from consensus.outcomes import Refusal
from consensus.queries.backups.restores import find_volume
from consensus.queries.backups.stack_backups import (
    list_stacks_covered_by_policy,
    list_volumes_to_back_up,
    list_workloads,
)
from consensus.queries.stacks.stack_history import describe_deploys_lost_by_restore
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.recovery.cluster_restore_plan import ClusterRestorePlan

_INTERRUPTED = "the cluster was restored from a backup"


def prepare_initial_state(
    plan: ClusterRestorePlan, target: Target, seal: Callable[[bytes], bytes], node_id: str, draft: Draft
) -> None:
    """Turn the saved state in `draft` into the restored cluster's initial state, following `plan`.

    `target` is the repository's current location. Raises ValueError if a stack's restore is rejected.
    """
    if (policy := draft.state.backup_policy) is not None:
        draft.put(replace(policy, access=replace(policy.access, target=target), uploads=ClusterStateUploadStatus()))
    _end_unfinished_runs(draft)
    _reset_data_without_backup(draft, plan)
    if draft.state.is_restore_rehearsal:
        _suspend_backup_schedules(draft)
    for stack in plan.stacks:
        point = stack.point
        reverted = (
            "" if stack.contents is None else describe_deploys_lost_by_restore(draft.state, point.name, point.at_s)
        )
        row = Restore(
            stack=point.name,
            warnings=(f"this undoes {reverted}",) if reverted else (),
            kind="cluster",
            lacks_data=True,
            source=RestoreSource(stack=point.name, point=point.id, incarnation=point.incarnation, at_s=point.at_s),
            volumes=stack.volumes,
            paths=tuple(
                PathRestore(path=each.host_path, node_id=node_id, is_file=each.is_file, size_bytes=each.data.size_bytes)
                for each in stack.host_paths
            ),
            contents=None if stack.contents is None else encrypt_confidential_fields(stack.contents, seal),
        )
        if isinstance(outcome := stack_restore.begin(draft, BeginRestore(row)), Refusal):
            raise ValueError(f"stack {point.name} cannot be restored: {outcome.message}")
    restorable = {each.name: each for each in plan.damaged if each.fallback and _needs_backup(draft.state, each.name)}
    for damaged in restorable.values():
        _record_failed_restore(draft, damaged.name, damaged.problem, (), damaged.fallback)
    handled = {*restorable, *(stack.point.name for stack in plan.stacks)}
    for name in sorted(set(list_stacks_covered_by_policy(draft.state)) - handled):
        _block_apps_with_anonymous_volumes(draft, name)


def _needs_backup(state: State, stack: str) -> bool:
    """Return whether a stack cannot run from the saved state alone: it has volumes, or is newer than that state."""
    return bool(list(list_volumes_to_back_up(state, stack))) or not list(list_workloads(state, stack))


def _block_apps_with_anonymous_volumes(draft: Draft, stack: str) -> None:
    """Record a failed restore, to block apps whose anonymous volumes are lost.

    Unlike apps with named volumes, they would otherwise start with empty data.
    """
    state = draft.state
    lost = (each.name for each in list_volumes_to_back_up(state, stack))
    if held := state.find(secondary_indexes.APP_VOLUMES_BY_VOLUME, *lost):
        spared = tuple(strip_namespace(each.name) for each in list_workloads(state, stack) if each.name not in held)
        _record_failed_restore(draft, stack, "there is no complete and readable recovery point", spared)


def _record_failed_restore(
    draft: Draft, stack: str, message: str, spared: tuple[str, ...], fallback: RestoreSource | None = None
) -> None:
    row = Restore(
        stack=stack,
        number=1,
        kind="cluster",
        status=RestoreStatus.FAILED,
        message=message,
        lacks_data=True,
        spared=spared,
        fallback=fallback,
        source=RestoreSource(stack=stack),
        created_at_s=draft.time_s,
        finished_at_s=draft.time_s,
    )
    draft.put(row)


def list_restored_volumes(plan: ClusterRestorePlan) -> set[str]:
    names = ((stack.point.name, each.name) for stack in plan.stacks for each in stack.volumes)
    return {found.name for stack, name in names if (found := find_volume(plan.image.state, stack, name))}


def _end_unfinished_runs(draft: Draft) -> None:
    """End all unfinished job, pipeline and backup runs, and skip the scheduled runs that were missed.

    The lost cluster probably finished these runs after it saved its state, and started the ones that were due.
    """
    state = draft.state
    for _, job in sorted(state.jobs.items()):
        draft.put_job(replace(job, scheduled_until_s=draft.time_s))
        for each in state.list_runs(job.name):
            if not each.status.finished:
                job_run.finish(draft, each, JobRunStatus.STOPPED, _INTERRUPTED)
    for _, pipeline in sorted(state.pipelines.items()):
        draft.put(replace(pipeline, scheduled_until_s=draft.time_s))
    for _, build in sorted(state.pipeline_runs.items()):
        if not build.status.ended:
            pipeline_run.end_with_status(draft, build, PipelineRunStatus.CANCELED, _INTERRUPTED)
    for _, schedule in sorted(state.backup_schedules.items()):
        draft.put(replace(schedule, running=None, scheduled_until_s=draft.time_s))


def _reset_data_without_backup(draft: Draft, plan: ClusterRestorePlan) -> None:
    """Remove snapshot records, and reset the volumes that were excluded from backups so that they start empty.

    Only the replicated state changes; no files are touched.
    """
    before = plan.image.state
    needed = {
        each.name for stack in list_stacks_covered_by_policy(before) for each in list_volumes_to_back_up(before, stack)
    }
    needed |= list_restored_volumes(plan) | {each.spec.volume for each in before.backup_schedules.values()}
    for _, copy in sorted(draft.state.live_copies.items()):
        if (owner := draft.state.volumes.get(copy.volume)) is None or owner.node_id != copy.node_id:
            volume_copy_tracking.delete_live_copy_record(draft, copy)
    for name, row in sorted(draft.state.volumes.items()):
        # If the change is rejected, the volume stays missing and is reported to the user.
        if row.snapshot:
            volume_deletion.delete(draft, DeleteVolume(name))
        elif row.type == "local" and name not in needed:
            volume_data_replacement.reset(draft, ResetVolume(name))


def _suspend_backup_schedules(draft: Draft) -> None:
    for _, schedule in sorted(draft.state.backup_schedules.items()):
        draft.put(replace(schedule, spec=replace(schedule.spec, suspended=True)))
    message = f"{REHEARSAL}: scheduled jobs, backups, notifications and outbound traffic are suspended"
    alert.raise_alert_of_kind(draft, AlertKind.REHEARSAL, "", Severity.INFO, "cluster", message)


def merge_lost_node_labels(state: State) -> dict[str, str]:
    """Merge the labels of all lost nodes for the single node that replaces them.

    If nodes have different values for a label, the first node by ID wins. Hivemind's own labels can reserve a node for
    a tenant or weaken its isolation, so they are kept only if all nodes agree.
    """
    nodes = [node.all_labels for _, node in sorted(state.nodes.items(), reverse=True)]
    return {
        key: value
        for labels in nodes
        for key, value in labels.items()
        if key not in (MACHINE_LABEL, POOL_LABEL, ZONE_LABEL)
        and (not key.startswith("hivemind.") or all(each.get(key) == value for each in nodes))
    }
