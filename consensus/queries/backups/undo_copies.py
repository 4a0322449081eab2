"""Retention of the volume copies that are kept so that a user can undo a restore or a deploy.

Each such copy holds the data that the restore or deploy replaced. See `consensus.model.volume_copies.Undo`.
"""

import math
from collections import defaultdict

from consensus.log.feature_levels import PARTIAL_UNDO, UNDO
from consensus.model.namespace import format_for_command
from consensus.model.node import ConditionKind
from consensus.model.setting import read_settings_section
from consensus.model.sizes_and_durations import format_duration
from consensus.model.volume import Volume
from consensus.model.volume_copies import DumpLoad, KeptCopy
from consensus.model.volume_settings import VolumeSettings
from consensus.queries.backups.restores import find_newest_restore
from consensus.queries.volumes.copy_records import (
    find_live_copy,
    is_node_lost_or_removed,
    list_full_volumes,
    list_kept_copies,
    list_live_copies,
)
from consensus.queries.volumes.databases import list_volume_databases
from consensus.store.state import State

MAX_UNDO_COPIES = 5
"""How many copies of its replaced data a volume keeps for undoing restores.

The same limit applies separately to the copies kept for undoing deploys of a project folder.
"""


def supports_undo(state: State) -> bool:
    """Return whether the cluster keeps data for an undo, which it does once all nodes are upgraded."""
    return state.feature_level >= UNDO


def supports_partial_undo(state: State) -> bool:
    """Return whether a deploy of a project folder may keep only the replaced files for an undo, not a full copy."""
    return state.feature_level >= PARTIAL_UNDO


def get_undo_retention_s(state: State) -> float:
    """Return for how many seconds replaced data is kept."""
    return read_settings_section(state.settings, VolumeSettings).undo_s


def find_undo_copy(state: State, volume: Volume) -> KeptCopy | None:
    """Return the copy that `volume undo` would restore, or None."""
    ranked = {copy.undo.index: copy for copy in list_kept_copies(state, volume) if copy.undo and copy.undo.index}
    return ranked[max(ranked)] if ranked else None


def find_dump_load(state: State, volume: Volume) -> DumpLoad | None:
    """Return the dump that is being loaded into the volume."""
    copy = find_live_copy(state, volume.name, volume.node_id)
    return None if copy is None else copy.load


def compute_expiry_s(state: State, copy: KeptCopy) -> float:
    """Return the latest Unix time at which the copy expires, or infinity if it never does."""
    return (
        copy.kept_at_s + get_undo_retention_s(state)
        if copy.expires and not _is_replacement_data_gone(state, copy)
        else math.inf
    )


def _is_replacement_data_gone(state: State, copy: KeptCopy) -> bool:
    """Return whether the data that replaced this copy in a failover has since been deleted, reset or replaced."""
    return copy.base is not None and all(live.line != copy.base.line for live in list_live_copies(state, copy.volume))


def may_delete_undo_copy(state: State, copy: KeptCopy) -> bool:
    """Return whether the copy may be deleted.

    It is kept while it could be the only remaining data of the volume, or while a rollback needs it.
    """
    volume = state.volumes.get(copy.volume)
    restore = find_newest_restore(state, copy.namespace)
    if restore is not None and (restore.lacks_data or not restore.status.is_final):
        return False
    if _is_replacement_data_gone(state, copy):
        return False
    if not copy.expires or volume is None:
        return copy.expires
    if any(
        row.upgrade is not None and row.upgrade.start is not None for row in list_volume_databases(state, volume.name)
    ):
        return False
    live = find_live_copy(state, volume.name, volume.node_id)
    return (
        live is not None
        and live.status == "present"
        and live.load is None
        and not is_node_lost_or_removed(state, live.node_id)
    )


def list_surplus(state: State) -> list[KeptCopy]:
    """Return the copies to delete before they expire.

    When a volume has more than MAX_UNDO_COPIES copies, the oldest is still kept, because it holds the data from before
    a series of attempts. On a full disk, each volume keeps only its newest copy, so that the copies do not take disk
    space that apps need.
    """
    full = {node_id for _, node_id in list_full_volumes(state)}
    full.update(node.id for node in state.nodes.values() if node.condition(ConditionKind.DISK_FULL))
    series: dict[tuple[str, bool], list[tuple[int, str]]] = defaultdict(list)
    for copy in state.kept_copies.values():
        if copy.undo is not None and copy.undo.expires:
            series[copy.volume, copy.undo.is_sync].append((copy.undo.index, copy.id))
    surplus: list[KeptCopy] = []
    for _, ranked in sorted(series.items()):
        copies = [state.kept_copies[key] for _, key in sorted(ranked)]
        beyond = copies[1 : 1 - MAX_UNDO_COPIES]
        surplus += (copy for copy in copies[:-1] if copy in beyond or copy.node_id in full)
    return surplus


def describe_retention(state: State, volume: Volume) -> str:
    """Describe how long the volume's replaced data is kept, and how to get it back."""
    if not supports_undo(state):
        return f"until you delete it, as a copy that `hivemind volume kept ls -n {volume.namespace}` lists"
    command = f"hivemind volume undo {format_for_command(volume.name, volume.namespace)}"
    return f"for {format_duration(get_undo_retention_s(state))}: `{command}` brings it back"


def explain_unusable_partial_copy(copy: KeptCopy) -> str:
    """Explain why a partial copy cannot become a volume's data, and what to do instead."""
    return (
        f"kept copy {copy.id} has only the files that {copy.undo and copy.undo.cause} replaced: put them back with"
        f" `hivemind volume undo {format_for_command(copy.volume, copy.namespace)} --kept-copy"
        f" {copy.id}`, or download them"
        f" with `hivemind volume kept backup {copy.id} FILE -n {copy.namespace}`"
    )
