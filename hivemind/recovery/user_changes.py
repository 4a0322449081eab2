"""Detect whether users changed anything between two cluster states, to trigger a state backup. Does no I/O.

Changes to observed status, as opposed to declared configuration, are ignored.
"""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any

from consensus.store.state import State
from consensus.store.tables import TABLES

OBSERVED_TABLES = frozenset((
    "tasks", "runs", "moves", "removed_nodes", "alerts", "sent_alerts", "audit", "once", "responses", "export_marks",
    "secret_accesses", "image_scans", "image_checks", "pipeline_runs", "pipeline_notices", "pool_reports",
    "task_volumes", "volume_groups", "storage_pools", "domain_health", "kept_copies", "discarded_copies",
    "mirror_discards", "data_transfers", "host_path_homes", "retained_rows", "name_changes",
))  # fmt: skip
"""The status tables, whose changes can wait for the hourly backup. Any other table counts as user-declared."""
DECLARED_FIELDS: Mapping[str, Callable[[Any], object]] = {
    "nodes": attrgetter("all_labels", "taints"),
    "stack_backups": attrgetter("settings"),
    "backup_policies": attrgetter("access", "settings"),
    **dict.fromkeys(("jobs", "pipelines", "backup_schedules"), attrgetter("spec")),
}
"""For tables whose rows also hold status, a function that selects the user-declared fields."""


def _select_whole_row(row: object) -> object:
    return row


def select_user_declared_tables(state: State) -> dict[str, Any]:
    """Return the fields of the state that can hold user-declared data, by name."""
    return {name: getattr(state, name) for name in ("cluster", *TABLES) if name not in OBSERVED_TABLES}


def has_user_declared_data_changed(before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    """Return whether the user-declared data differs between two results of `select_user_declared_tables`.

    Only rows written between the two are compared.
    """
    if before["cluster"] != after["cluster"]:
        return True
    for name in TABLES.keys() - OBSERVED_TABLES:
        old, new, select = before[name], after[name], DECLARED_FIELDS.get(name, _select_whole_row)
        if any(key not in old or key not in new or select(old[key]) != select(new[key]) for key in new.diff(old)):
            return True
    return False
