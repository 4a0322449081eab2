"""Distinguishes two apps that intentionally share a volume from one app taking it over from another.

A renamed service, or a service to which a deploy has moved a volume, must not write at the same time as the former
writer. This also applies while both are being updated, and if only one of the two updates is rolled back.
"""

from collections.abc import Mapping, Sequence
from typing import Literal

from consensus.model.app import revision_to_log_index
from consensus.model.moment import find_latest
from consensus.model.mounts import BindMount, VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.store.state import State


def strip_volume_namespace(volume: str) -> str:
    """Return a volume's name without its namespace. Host paths are returned unchanged."""
    return volume if volume.startswith("/") else strip_namespace(volume)


def map_writable_mounts(spec: WorkloadSpec | None) -> Mapping[str, Sequence[VolumeMount | BindMount]]:
    """Return the spec's writable mounts by name without the namespace, for both stored and requested specs."""
    return {} if spec is None else spec.writable_mounts_by_source


def allows_concurrent_writer(spec: WorkloadSpec, other: WorkloadSpec, volume: str) -> bool:
    """Return whether `spec` allows `other` to write to the volume concurrently.

    Concurrent writes are allowed if the mounts are `shared`, or if `spec` has several replicas.
    """
    shared = {mount.shared for each in (spec, other) for mount in each.writable_mounts_by_source[volume]}
    has_replicas = getattr(spec, "max_replicas", 1) > 1 and not getattr(spec, "is_global", False)
    return shared == {True} or (False not in shared and has_replicas)


def find_sharing_in_history(
    state: State, stack: str, one: str, other: str, volume: str
) -> Literal["shared", "apart", "unknown"]:
    """Look up in a stack's retained deploys whether two services have shared a volume.

    All names are without the namespace. The result is `shared` if some deploy had both as writers, and `apart` if each
    has been a writer but never together with the other.
    """
    # A restore may have brought back a version that no retained deploy has.
    restored = find_latest(row.swap for row in state.list_restores(stack))
    alone = set[str]()
    for row in list_deploys(state, stack):
        specs = {name: row.objects.apps.get(name) or row.objects.jobs.get(name) for name in (one, other)}
        writers = {name for name, spec in specs.items() if volume in map_writable_mounts(spec)}
        if len(writers) == len(specs):
            return "shared"
        if not restored.is_after(row.creation):
            alone |= writers
    return "apart" if alone == {one, other} else "unknown"


def are_successive_writers(state: State, task: Task, other: Task, volume: str) -> bool:
    """Return whether the replicas of two apps must write to the volume one after the other, never concurrently."""
    if task.run or other.run or task.app not in state.apps or other.app not in state.apps:
        return False
    one, two, volume = state.resolve_task_spec(task), state.resolve_task_spec(other), strip_volume_namespace(volume)
    if (
        one.namespace != two.namespace
        or allows_concurrent_writer(one, two, volume)
        or allows_concurrent_writer(two, one, volume)
    ):
        return False
    recalled = find_sharing_in_history(
        state, one.namespace, strip_namespace(task.app), strip_namespace(other.app), volume
    )
    if recalled != "unknown":
        return recalled == "apart"
    return _has_taken_over_volume(state, task, other, volume) or _has_taken_over_volume(state, other, task, volume)


def _has_taken_over_volume(state: State, task: Task, other: Task, volume: str) -> bool:
    """Return whether a single log entry gave the volume to the app of `task` and began removing it from the other.

    This is the fallback for manifests and charts, whose deploys are not recorded.
    """
    former = state.apps[other.app]
    rollout = state.deployments.get(former.rollout or former.failed_rollout)
    if rollout is None or rollout.change.spec is None or volume in map_writable_mounts(rollout.change.spec):
        return False
    revisions = (*(entry.revision for entry in state.apps[task.app].history), task.revision)
    writes = [volume in map_writable_mounts(state.specs.get((task.app, each))) for each in revisions]
    gains = (each for each, now, before in zip(revisions, writes, [False, *writes], strict=False) if now and not before)
    return not set(map(revision_to_log_index, rollout.new_revisions)).isdisjoint(map(revision_to_log_index, gains))
