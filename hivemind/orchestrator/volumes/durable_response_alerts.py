"""Alerts about namespaces whose apps use durable responses while no mirror of their volumes is in sync.

With durable responses, an app's response is held back until a mirror (a volume replica on another node) has confirmed
the app's writes.
"""

from collections.abc import Iterator

from consensus.model.alert import Severity
from consensus.queries.alert_reconciliation import ObservedProblem
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.durable_responses import (
    explain_out_of_sync,
    list_groups_delaying_responses,
    must_wait_without_mirror,
)
from consensus.queries.volumes.volume_groups import has_lost_writer
from consensus.store import secondary_indexes
from consensus.store.state import State


def list_unconfirmed_write_alerts(state: State) -> Iterator[tuple[str, ObservedProblem]]:
    """Yield each namespace whose writes no mirror confirms, together with the alert to raise.

    There is no alert while a node that has just taken over the volumes has not yet recorded its in-sync mirrors.
    """
    for namespace in state.list_terms(secondary_indexes.DURABLE_APPS):
        for group in list_groups_delaying_responses(state, namespace):
            is_settled = not group.mirrors or (group.in_sync is not None and group.in_sync.epoch == group.epoch)
            is_alone = all(is_node_lost_or_removed(state, node_id) for node_id in group.in_sync_mirror_ids)
            if is_settled and is_alone and not has_lost_writer(state, group):
                severity, effect = Severity.WARNING, "Writes continue, and automatic failover is off"
                if must_wait_without_mirror(state, namespace):
                    severity, effect = Severity.CRITICAL, "Writes fail because of `without_copy: wait`"
                message = (
                    f"no replica confirms the writes of {namespace}: {explain_out_of_sync(state, group)}."
                    f" {effect} until a replica has caught up (`hivemind help durable-responses`)"
                )
                yield namespace, ObservedProblem(severity, f"volume/{group.volumes[0]}", message)
                break


def has_single_reachable_copy(state: State, namespace: str) -> bool:
    """Return whether the namespace's durable responses depend on a volume group that has only one reachable copy.

    If so, the namespace already has this module's alert, or will get it when the failover ends.
    """
    groups = list_groups_delaying_responses(state, namespace)
    return any(
        sum(not is_node_lost_or_removed(state, each) for each in (group.writer, *group.mirror_ids)) == 1
        for group in groups
    )
