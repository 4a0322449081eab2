"""Disaster recovery: converts the cluster state in a backup into the initial state of a new cluster."""

from collections.abc import Callable

from msgspec.structs import replace

from consensus.apply import (
    backup_policy,
    floating_address,
    host_path_home,
    ownership,
    rolling_reboot,
    second_factor,
    stack_clone,
    stack_restore,
    volume_copy_tracking,
    volume_group,
)
from consensus.apply import node as nodes
from consensus.apply import user as users
from consensus.apply.draft import Draft
from consensus.apply.level_backfills import migrate_state
from consensus.apply.request_checks import update_derived_rows
from consensus.commands import RemoveNode
from consensus.log.entry import CommandId
from consensus.model.anonymous_volume import VolumeAdoption
from consensus.model.cluster import EPOCH_INDEXES, Cluster
from consensus.model.data_transfer import DataTransfer
from consensus.model.domain_health import DomainHealth
from consensus.model.join_token import JoinToken
from consensus.model.node import RemovedNode
from consensus.model.operation import Operation
from consensus.model.user import User
from consensus.replica.event_history import EventLogSnapshot
from consensus.replica.fingerprint import Fingerprint, sum_row_hashes
from consensus.replica.snapshot import KEYED_TABLES, StateSnapshot

NEW_CLUSTER_FIELDS = (
    *("id", "epoch", "created_at_s", "feature_level", "ca_certificate_pem", "ca_key_sealed", "ca_rotation"),
    *("token_key_sealed", "previous_token_key_sealed", "previous_token_key_until_s", "token_key_since_s"),
    *("join_secret_hash", "join_secret_sealed", "rehearsal", "boots_before_recovery"),
)
"""The fields of the `Cluster` row that come from the new cluster. The rest are settings from the backup."""


def convert_backup_snapshot(
    image: StateSnapshot,
    cluster: Cluster,
    *,
    admin: User | None,
    time_s: float,
    prepare: Callable[[Draft], None] | None = None,
) -> StateSnapshot:
    """Return the backup snapshot `image`, converted to the state of the new `cluster` at the next log index.

    The old nodes are removed, and their tasks wait for new nodes under new task ids. Proposer sessions and events are
    dropped, because event ids contain the cluster's epoch, which changes. Join tokens and the certificates signed by
    the old CA are dropped too. Container images stay in the cluster's registry index, but no node has a copy of them.

    If `admin` is given, it replaces the user with the same id, whose API keys and two-factor authentication are
    removed. `prepare` can make further changes at the end.

    Raises:
        ValueError: the backup's cluster had not been bootstrapped yet.
    """
    if image.state.cluster is None:
        raise ValueError("its cluster was not bootstrapped yet, so there is nothing to restore")
    index, session = image.index + 1, f"restored-{cluster.epoch}"
    if image.state.feature_level < cluster.feature_level:
        # Upgrade first, because the migrations read the nodes, tasks and restores that are dropped below.
        upgrade = Draft(image.state, index=index, time_s=time_s, command_id=CommandId(session, 0))
        migrate_state(upgrade, cluster.feature_level)
        update_derived_rows(upgrade)
        image = replace(image, state=upgrade.state)
    before = image.state.cluster
    assert before is not None
    draft = Draft(image.state, index=index, time_s=time_s, command_id=CommandId(session, 1))
    host_path_home.forget_cluster(draft)
    for node_id in sorted(image.state.nodes):
        nodes.remove(draft, RemoveNode(node_id, force=True))
    for node_id in sorted(draft.state.removed_nodes):
        draft.delete(RemovedNode, node_id)
    renewed = {name: getattr(cluster, name) for name in NEW_CLUSTER_FIELDS}
    draft.put_cluster(replace(before, index_offset=before.index_offset + EPOCH_INDEXES, **renewed))
    for token_id in image.state.join_tokens:
        draft.delete(JoinToken, token_id)
    for certificate in image.state.certificates.values():
        if certificate.source == "cluster":
            draft.put(replace(certificate, issued=None, failure=None))
    # A new node may get the name of an old one, and would then count as holding that node's images.
    for held in image.state.cluster_images.values():
        draft.put(replace(held, versions=[replace(version, holders=[]) for version in held.versions]))
    # Such a node would also inherit the old node's health checks of domains.
    for domain in image.state.domain_health:
        draft.delete(DomainHealth, domain)
    # Only the old node could finish these operations, and until then no container could mount the volume.
    for volume in image.state.volume_adoptions:
        draft.delete(VolumeAdoption, volume)
    for task_id in image.state.data_transfers:
        draft.delete(DataTransfer, task_id)
    stack_clone.forget_cluster(draft)
    volume_copy_tracking.forget_cluster(draft, before.id)
    volume_group.forget_cluster(draft)
    stack_restore.forget_cluster(draft)
    backup_policy.forget_cluster(draft)
    # Cancel pending reboots, which would otherwise hit new nodes that reuse the old names.
    rolling_reboot.delete_last_reboot_record(draft)
    for operation_id in image.state.operations:
        draft.delete(Operation, operation_id)
    floating_address.suspend_all_addresses(draft)
    if admin is not None:
        known = draft.state.users.get(admin.id)
        if known is not None:
            admin = replace(known, password_hash=admin.password_hash, role=admin.role)
        draft.put(admin)
        second_factor.delete_user_factor(draft, admin.id)
        users.revoke_api_keys_recursively(draft, users.find_api_key_ids(draft.state, admin.id))
    if prepare is not None:
        prepare(draft)
    ownership.update_owners_after_entry(draft)
    newest = image.history.events[-1].position if image.history.events else image.history.forgotten
    return StateSnapshot(
        index=index,
        fingerprint=Fingerprint(sum_row_hashes(draft.state, KEYED_TABLES)),
        state=draft.state,
        sessions=[],
        parts=[],
        history=EventLogSnapshot((), newest),
    )
