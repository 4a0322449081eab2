"""Applies cluster-level commands: bootstrap, key and CA rotation, and raising the feature level."""

import msgspec

from consensus.apply.draft import Draft
from consensus.apply.level_backfills import migrate_state
from consensus.commands import (
    FoundCluster,
    RaiseFeatureLevel,
    RotateJoinSecret,
    RotateMemberKey,
    RotateTokenKey,
    StartEpoch,
    StepCaRotation,
)
from consensus.log.feature_levels import RECORDED_RECOVERIES
from consensus.model.cluster import EPOCH_INDEXES, Cluster
from consensus.model.secret import DataKey
from consensus.outcomes import AnyOutcome, Done, conflict
from consensus.queries.security import encrypted_values


def bootstrap(draft: Draft, command: FoundCluster) -> AnyOutcome:
    if draft.state.cluster is not None:
        return conflict(f"this is cluster {draft.state.cluster.id} already")
    draft.put_cluster(command.cluster)
    draft.put(command.admin)
    return Done()


def rotate_join_secret(draft: Draft, command: RotateJoinSecret) -> AnyOutcome:
    if draft.state.cluster is None:
        return conflict("the cluster is not founded yet")
    draft.put_cluster(
        msgspec.structs.replace(
            draft.state.cluster,
            join_secret_hash=command.join_secret_hash,
            join_secret_sealed=command.join_secret_sealed,
        )
    )
    return Done()


def rotate_token_signing_key(draft: Draft, command: RotateTokenKey) -> AnyOutcome:
    cluster = draft.state.cluster
    if cluster is None:
        return conflict("the cluster is not founded yet")
    if command.in_place_of not in (None, cluster.token_key_sealed):
        return conflict("the token key was rotated already")
    draft.put_cluster(
        msgspec.structs.replace(
            cluster,
            token_key_sealed=command.token_key_sealed,
            token_key_since_s=draft.time_s,
            previous_token_key_sealed=cluster.token_key_sealed,
            previous_token_key_until_s=command.previous_until_s,
        )
    )
    return Done()


def rotate_member_key(draft: Draft, command: RotateMemberKey) -> AnyOutcome:
    if draft.state.cluster is None or draft.state.cluster.ca_key_sealed not in command.successors:
        return conflict("the key that encrypts secrets was replaced meanwhile")
    for row in list(encrypted_values.list_rows_with_encryption(draft.state)):
        changed = encrypted_values.replace_encrypted_values(row, command.successors)
        if isinstance(changed, Cluster):
            draft.put_cluster(changed)
        elif changed is not row:
            draft.put(changed)
    # Delete unused data keys. This is safe, because a node that is about to use one proposes the key together with the
    # value.
    used = {version.data_key for version in draft.state.secret_versions.values()}
    used |= {key for row in draft.state.certificates.values() for key in row.data_keys}
    used |= {account.data_key for account in draft.state.acme_accounts.values()}
    for key in [key for key in draft.state.data_keys if key not in used]:
        draft.delete(DataKey, key)
    # The newest key encrypts new values, so its time must be the latest, whatever the proposer's clock says.
    latest_s = max((key.created_at_s for key in draft.state.data_keys.values()), default=0.0)
    draft.put(msgspec.structs.replace(command.data_key, created_at_s=max(draft.time_s, latest_s + 1.0)))
    return Done()


def step_ca_rotation(draft: Draft, command: StepCaRotation) -> AnyOutcome:
    cluster = draft.state.cluster
    if cluster is None or (cluster.ca_step + 1, cluster.ca_key_sealed) != (command.rotation.step, command.in_place_of):
        return conflict("the cluster's keys were changed meanwhile")
    if others := sorted(set(draft.state.nodes) - set(command.ready)):
        return conflict(f"node {others[0]} has joined meanwhile")
    draft.put_cluster(
        msgspec.structs.replace(
            cluster,
            ca_certificate_pem=command.certificate_pem,
            ca_key_sealed=command.key_sealed,
            ca_rotation=command.rotation,
        )
    )
    for _, row in sorted(draft.state.certificates.items()) if command.rotation.is_done else ():
        if row.source == "cluster":
            draft.put(msgspec.structs.replace(row, renewal_asked=True))
    return Done()


def start_epoch(draft: Draft, command: StartEpoch) -> AnyOutcome:
    if (cluster := draft.state.cluster) is None:
        return conflict("the cluster is not founded yet")
    if cluster.feature_level >= RECORDED_RECOVERIES:
        boots = {name: node.boot_id for name, node in sorted(draft.state.nodes.items())}
        offset = cluster.index_offset + EPOCH_INDEXES
        cluster = msgspec.structs.replace(cluster, index_offset=offset, boots_before_recovery=boots)
    draft.put_cluster(msgspec.structs.replace(cluster, epoch=command.epoch))
    return Done()


def raise_feature_level(draft: Draft, command: RaiseFeatureLevel) -> AnyOutcome:
    cluster = draft.state.cluster
    if cluster is None:
        return conflict("the cluster is not founded yet")
    for node in sorted(draft.state.nodes.values(), key=lambda node: node.id):
        if node.facts.feature_level < command.level:
            return conflict(f"node {node.id!r} knows feature level {node.facts.feature_level} only: upgrade it")
    if command.level > cluster.feature_level:
        migrate_state(draft, command.level)
    return Done()
