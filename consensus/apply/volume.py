"""Applies commands that create named volumes, and binds local volumes to nodes on first use."""

from msgspec.structs import replace

from consensus.apply import (
    database_reports,
    volume_copy_tracking,
    volume_group,
)
from consensus.apply.draft import Draft
from consensus.commands import CreateVolume, SealMountOptions, SetVolumePolicy
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.per_replica_volumes import OWNER, explain_volume_not_owned_by_app
from consensus.queries.volumes.volume_groups import make_default_policy


def create_missing_volumes(draft: Draft, spec: WorkloadSpec) -> None:
    """Create the volumes that `spec` mounts and that do not exist yet.

    A per-replica volume is created later, when its replica is placed on a node.
    """
    for mount in spec.all_volume_mounts:
        if mount.name not in draft.state.volumes and not mount.per_replica:
            draft.put(
                Volume(
                    name=mount.name,
                    namespace=spec.namespace,
                    created_at_s=draft.time_s,
                    created_index=draft.moment_index,
                )
            )
    if isinstance(spec, AppSpec) and spec.database is not None:
        database_reports.set_default_volume_policies(draft, spec)


def check_volume_ownership(draft: Draft, spec: AppSpec, replicas: int) -> Refusal | None:
    """Return a refusal if a replica would get an existing volume that was not created for the app."""
    reason = explain_volume_not_owned_by_app(draft.state, spec, replicas)
    return conflict(f"volumes: {reason}") if reason else None


def create(draft: Draft, command: CreateVolume, *, per_node: bool = False) -> AnyOutcome:
    """Create a volume. `per_node` means that its data belongs to one replica of a global app, and is not mirrored."""
    volume = command.volume
    if volume.name in draft.state.volumes:
        return conflict(f"volume {volume.name!r} already exists")
    if volume.node_id is not None and volume.node_id not in draft.state.nodes:
        return invalid(f"node: there is no node {volume.node_id!r}")
    draft.put(replace(volume, created_index=draft.moment_index))
    if command.policy is not None:
        outcome = volume_group.set_policy(draft, SetVolumePolicy(replace(command.policy, volume=volume.name)))
        if isinstance(outcome, Refusal):
            return outcome
    if volume.type == "local" and volume.node_id is not None:
        if command.engine_name:
            volume_copy_tracking.record_live_copy(
                draft, volume.name, volume.node_id, command.engine_name, line=draft.generate_id()
            )
        elif volume.cloned_from is None:
            volume_group.set_default_policy(draft, volume.name, per_node=per_node)
            volume_copy_tracking.authorize_empty_copy(draft, volume.name, volume.node_id)
    return Done()


def encrypt_mount_options(draft: Draft, command: SealMountOptions) -> AnyOutcome:
    volume = draft.state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    if volume.created_at_s != command.created_at_s or not volume.has_password_to_encrypt:
        return conflict(f"volume {volume.name!r} has changed meanwhile")
    draft.put(volume.with_sealed_options(command.options_sealed))
    return Done()


def bind_unbound_volumes(draft: Draft, task: Task) -> None:
    """Bind the local volumes of `task` that have no node yet to the node of `task`."""
    spec = draft.state.specs[task.app, task.revision]
    # Bind replicated volumes first, because the others follow them into the storage pool.
    for mount in sorted(
        spec.all_volume_mounts, key=lambda mount: mount.policy is None or (mount.policy.copies or 1) == 1
    ):
        name = mount.resolve_for_replica(task.slot).name
        volume = draft.state.volumes.get(name)
        if volume is None and mount.per_replica:
            volume = Volume(
                name=name,
                namespace=spec.namespace,
                labels={OWNER: strip_namespace(task.app)},
                created_at_s=draft.time_s,
                created_index=draft.moment_index,
            )
            if mount.policy is not None:
                draft.put(mount.policy.apply_to(make_default_policy(draft.state, name)))
        if volume is not None and volume.type == "local" and volume.node_id is None:
            bind_as_empty_volume(draft, volume, task)
        elif volume is not None and task.node_id is not None:
            volume_copy_tracking.assign_uncreated_copy_to_pool(draft, name, task.node_id)


def bind_as_empty_volume(draft: Draft, volume: Volume, task: Task) -> None:
    """Bind an unbound local volume to the node of `task`, and allow that node to create it empty."""
    volume_group.set_default_policy(draft, volume.name, per_node=bool(task.bound_to))
    draft.put(replace(volume, node_id=task.node_id))
    if task.node_id is not None and find_live_copy(draft.state, volume.name, task.node_id) is None:
        volume_copy_tracking.authorize_empty_copy(draft, volume.name, task.node_id)


def used_by(name: str, users: list[Task]) -> Refusal | None:
    """Return a refusal that names the tasks in `users`, or None if there are none."""
    if not users:
        return None
    return conflict(f"volume {name!r} is used by {', '.join(task.id for task in users[:5])}")
