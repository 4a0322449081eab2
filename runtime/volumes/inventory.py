"""Compares this node's engine volumes with the cluster's records of volume copies. Does no I/O.

A copy is a volume's data on one node. It is either live (mounted by containers), kept (unused but retained), or
discarded (to be deleted).
"""

from collections.abc import Collection, Mapping

from msgspec import Struct

from consensus.commands import ClaimCopy
from consensus.model.namespace import DEFAULT, split
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, DiscardedCopy, FoundCopy, KeptCopy, KeptReason, copy_id
from consensus.queries.backups.restores import list_restores_in_progress
from consensus.queries.volumes.adoptions import is_deploy_over_or_rolling_back, list_adopting_deploys
from consensus.queries.volumes.copy_records import find_live_copy, is_member
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime import labels
from runtime.engine.base import VolumeState

CREATED_LABEL = "hivemind.volume-created"
"""Engine volume label that holds the cluster volume's creation time, in Unix seconds."""
OWNERSHIP_LABEL = "hivemind.volume-ownership"
"""Engine volume label that holds the ID of the namespace's ownership that created the copy."""
NAMESPACE_LABEL = "hivemind.volume-namespace"
"""Engine volume label that holds the volume's namespace. Copies from before feature level 4 lack it."""
IDENTIFIED_LABEL = "hivemind.volume-identified"
"""Engine volume label, always ``yes``, on copies that were created for a cluster record. Their names are unique."""


class InventoryDiff(Struct, kw_only=True):
    """The result of the comparison: what the node must do, and what it must report to the cluster.

    Attributes:
        claims: commands that record in-use copies from before feature level 4.
        present, absent: the recorded copies that were found to exist, or to be missing; see `ReportCopies`.
        kept: all unused copies that this node retains, without their sizes.
        discarded: the deletion requests for copies that still exist.
    """

    claims: list[ClaimCopy] = []
    present: list[CopyName] = []
    absent: list[CopyName] = []
    kept: list[FoundCopy] = []
    discarded: list[DiscardedCopy] = []


def compare_copies_with_records(
    state: State, volumes: Mapping[str, VolumeState], *, cluster_id: str, node_id: str, inherited: Collection[str]
) -> InventoryDiff:
    """Compare the cluster's records of copies with the engine's volumes.

    Args:
        state: must not be newer than `volumes`, or a copy created in between would be reported as absent.
        volumes: the engine volumes that hold local volume data of any node or cluster, by engine name.
        inherited: the names of the engine volumes that existed when the daemon started.
    """
    findings = InventoryDiff()
    used = {each.engine_name for row in list_restores_in_progress(state) for each in row.staged_volumes}
    for adoption in (
        row.adoption for row in list_adopting_deploys(state, node_id) if not is_deploy_over_or_rolling_back(row)
    ):
        used.update(each.engine_name for each in (adoption.volumes if adoption and adoption.is_copying else ()))
    for live in state.live_copies.values():
        name, exists = CopyName(live.volume, live.engine_name), live.engine_name in volumes
        if live.node_id == node_id:
            used.add(live.engine_name)
            if exists and live.status != "present":
                findings.present.append(name)
            elif not exists and live.status == "present":
                findings.absent.append(name)
        elif live.status != "missing" and is_member(state, live.node_id):
            used.add(live.engine_name)
    unused_copies: list[KeptCopy | DiscardedCopy] = [*state.kept_copies.values(), *state.discarded_copies.values()]
    for unused in unused_copies:
        if unused.node_id == node_id and unused.engine_name not in volumes:
            findings.absent.append(CopyName(unused.volume, unused.engine_name))
    for engine_name in sorted(volumes.keys() - used):
        found, key = volumes[engine_name], copy_id(engine_name)
        known = state.kept_copies.get(key) or state.discarded_copies.get(key)
        if known is None or not is_member(state, known.node_id):
            if labels.belongs_to_this_node(found.labels, cluster_id, node_id) and is_legacy_volume_data(
                state, found, node_id
            ):
                findings.claims.append(ClaimCopy(found.labels[labels.VOLUME], node_id, engine_name))
            elif reason := _find_retention_reason(state, found, cluster_id, node_id, engine_name in inherited):
                findings.kept.append(_to_found_copy(state, found, reason))
        elif known.node_id != node_id:
            continue
        elif isinstance(known, DiscardedCopy):
            findings.discarded.append(known)
        else:
            findings.kept.append(build_retained_copy_report(known, known.reason))
    return findings


def build_retained_copy_report(copy: KeptCopy | DiscardedCopy, reason: KeptReason) -> FoundCopy:
    """Build the report that this node retains a copy that the cluster has already recorded."""
    return FoundCopy(volume=copy.volume, namespace=copy.namespace, engine_name=copy.engine_name, reason=reason)


def is_legacy_volume_data(state: State, found: VolumeState, node_id: str) -> bool:
    """Return whether the engine volume `found` holds data that containers mounted before feature level 4."""
    volume = state.volumes.get(found.labels[labels.VOLUME])
    if volume is None or volume.type != "local" or IDENTIFIED_LABEL in found.labels:
        return False
    if find_live_copy(state, volume.name, node_id) is not None:
        return False
    return volume.node_id == node_id or (
        not belongs_to_earlier_volume(volume, found) and _is_mounted_by_global_app(state, volume.name)
    )


def belongs_to_earlier_volume(volume: Volume, found: VolumeState) -> bool:
    """Return whether `found` was created for an earlier volume with the same name as `volume`."""
    return found.labels.get(CREATED_LABEL, repr(volume.created_at_s)) != repr(volume.created_at_s)


def _is_mounted_by_global_app(state: State, name: str) -> bool:
    specs = (state.apps[app].spec for app in state.get_indexed_keys(secondary_indexes.APPS_BY_TRAIT, "global"))
    return any(mount.may_refer_to(name) for spec in specs for mount in spec.all_volume_mounts)


def _find_retention_reason(
    state: State, found: VolumeState, cluster_id: str, node_id: str, inherited: bool
) -> KeptReason | None:
    """Return why this node retains an unrecorded copy, or None if another daemon on the engine may own it."""
    cluster, owner = found.labels.get(labels.CLUSTER), found.labels.get(labels.NODE, "")
    if cluster != cluster_id:
        return "former_cluster" if state.cluster is not None and cluster in state.cluster.earlier_ids else None
    if owner == node_id:
        return "unknown"
    if not is_member(state, owner):
        return "former_node"
    # Either a new machine has taken this machine's former name, or that member shares the engine. In the second case,
    # its copies are unrecorded only while it fills or claims them.
    return "former_node" if inherited and not is_legacy_volume_data(state, found, owner) else None


def _to_found_copy(state: State, found: VolumeState, reason: KeptReason) -> FoundCopy:
    name = found.labels[labels.VOLUME]
    volume = state.volumes.get(name)
    namespace = found.labels.get(NAMESPACE_LABEL) or split(name)[0] or (DEFAULT if volume is None else volume.namespace)
    ownership = found.labels.get(OWNERSHIP_LABEL, "")
    return FoundCopy(volume=name, namespace=namespace, engine_name=found.name, reason=reason, ownership=ownership)
