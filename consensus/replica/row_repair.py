"""Offline repair: removes a row that crashes every daemon from the cluster state, bypassing the Raft log.

The result depends only on the state, so nodes that remove the row at the same log index end up with identical replicas.
"""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from consensus.apply import app, job, task
from consensus.apply.draft import Draft
from consensus.commands import DeleteApp, DeleteJob
from consensus.log.entry import CommandId
from consensus.model.namespace import DEFAULT, qualify_name
from consensus.replica.fingerprint import sum_row_hashes
from consensus.replica.snapshot import KEYED_TABLES, StateSnapshot
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.tables import TABLES

_KEYS_SHOWN = 20
_WITH_DEPENDENTS: Mapping[str, Callable[[Draft, str], object]] = {
    "apps": lambda draft, key: app.delete(draft, DeleteApp(key)),
    "jobs": lambda draft, key: job.delete(draft, DeleteJob(key)),
    "tasks": lambda draft, key: task.delete_task_record(draft, draft.state.tasks[key], recreate=False),
    "services": lambda draft, key: draft.delete_service(draft.state.services[key]),
}
_PLAIN_TABLES = (
    *("settings", "network_policies", "priority_classes", "backup_schedules", "certificates", "acme_accounts"),
    *("alerts", "alert_receivers", "silences", "sent_alerts", "image_policies", "image_scans", "pipeline_notices"),
    *("api_keys", "groups", "join_tokens"),
)
DROPPABLE_TABLES = tuple(sorted((*_WITH_DEPENDENTS, *_PLAIN_TABLES)))
"""The tables whose rows may be removed.

Rows of other tables represent stored data or machines, or other rows depend on them.
"""


def find_row_key(image: StateSnapshot, table: str, name: str) -> str | None:
    """Return the key of the row `name` in a `DROPPABLE_TABLES` table, or None. Also tries the default namespace."""
    rows = getattr(image.state, table)
    return next((key for key in (name, qualify_name(DEFAULT, name)) if key in rows), None)


def remove_row(image: StateSnapshot, table: str, key: str) -> StateSnapshot:
    """Return a copy of `image` without the row. Removing an app or a job also deletes its containers.

    Raises:
        ValueError: rows of `table` cannot be dropped, or it has no row `key`.
    """
    if table not in DROPPABLE_TABLES:
        raise ValueError(f"expected one of the tables {', '.join(DROPPABLE_TABLES)}, got {table!r}")
    rows = getattr(image.state, table)
    key = find_row_key(image, table, key) or key
    if key not in rows:
        known = ", ".join(sorted(rows)[:_KEYS_SHOWN]) + (", …" if len(rows) > _KEYS_SHOWN else "")
        raise ValueError(f"the table {table} has no row {key!r}; it has {known or 'no rows'}")
    # Use the time of a recent entry, because the result must not depend on the local clock.
    time_s = max((session.last_used_s for session in image.sessions), default=0.0)
    draft = Draft(image.state, index=image.index, time_s=time_s, command_id=CommandId(f"dropped-{table}-{key}", 1))
    if table in _WITH_DEPENDENTS:
        _WITH_DEPENDENTS[table](draft, key)
    else:
        draft.delete(TABLES[table].row, key)
    state = rebuild_indexes(draft.state)
    return replace(image, state=state, fingerprint=replace(image.fingerprint, rows=sum_row_hashes(state, KEYED_TABLES)))
