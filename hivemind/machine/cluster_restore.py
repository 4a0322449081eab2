"""Restore a cluster from a backup repository, by setting up a data directory as its first node.

All functions block.
"""

from functools import partial
from pathlib import Path

from msgspec.structs import replace

from consensus.model.backup import S3Target, Target
from hivemind.credentials.sealing import MemberKeys
from hivemind.machine import systemd_service
from hivemind.node.host.data_dir import refuse_unrelated_files
from hivemind.node.host.lockfile import find_daemon_pid, locked
from hivemind.recovery import initial_state, missing_resources, restore_from_state_backup, unused_node
from hivemind.recovery.cluster_restore_plan import ClusterRestorePlan
from hivemind.recovery.restore_from_state_backup import RestoreSummary


def restore_cluster(
    plan: ClusterRestorePlan,
    data_dir: Path,
    target: Target,
    secret_key: str | None,
    *,
    node_id: str,
    rehearsal: bool,
    reset_admin: bool,
) -> RestoreSummary:
    """Set up the restored cluster's first node in `data_dir`, replacing any unused node there.

    The node's daemon later restores the stacks from `target`.

    Raises:
        backup_file.BACKUP_ERRORS, ServiceError, AlreadyRunning, StartupError: `data_dir` cannot be used.
    """
    before, keys = plan.image.state, MemberKeys(lambda: plan.saved.member_keys)
    if isinstance(target, S3Target) and secret_key is not None:
        target = replace(target, secret_key_sealed=keys.seal(secret_key.encode()))
    elif isinstance(target, S3Target) and (policy := before.backup_policy) is not None:
        # Keep the stored credentials, because those in this command's environment are not available to the service.
        old = policy.access.target
        if isinstance(old, S3Target) and (old.endpoint, old.bucket) == (target.endpoint, target.bucket):
            target = replace(target, access_key_id=old.access_key_id, secret_key_sealed=old.secret_key_sealed)
    prepare = partial(initial_state.prepare_initial_state, plan, target, keys.seal, node_id)
    new = restore_from_state_backup.bootstrap_from_backup(
        plan.image, node_id, plan.saved.member_keys, reset_admin=reset_admin, rehearsal=rehearsal, prepare=prepare
    )
    labels = initial_state.merge_lost_node_labels(before)
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    refuse_unrelated_files(data_dir)
    if (pid := find_daemon_pid(data_dir)) is not None:
        systemd_service.stop_daemon(pid)
    with locked(data_dir):
        unused_node.move_unused_cluster_aside(data_dir)
        restore_from_state_backup.write_first_node(new, data_dir, term=1, labels=labels)
    lost = [
        *missing_resources.list_unrestored_resources(
            new.image.state, initial_state.list_restored_volumes(plan), plan.blobs
        ),
        *missing_resources.list_unrestored_host_paths(
            new.image.state, {each.host_path for own in plan.stacks for each in own.host_paths}
        ),
        *missing_resources.list_unplaceable_apps(new.image.state, {**labels, "node.id": node_id}),
    ]
    return restore_from_state_backup.summarize_restore(new, plan.saved_at_s, lost)
