"""Decides how much of a namespace's history a user may read.

Logs, events and metrics are retained by namespace name, so they outlive the tenant that produced them.
"""

from __future__ import annotations

from consensus.authorization.namespace_scope import NamespaceScope
from consensus.model.tenant import HistoryStart
from consensus.store.state import State

_BEGINNING = HistoryStart(index=0, at_s=0.0)


def find_history_start(state: State, reach: NamespaceScope, namespace: str | None) -> HistoryStart:
    """Return where the history of `namespace` begins for a user whose permission covers `reach`."""
    tenant = None if reach.everywhere else state.find_tenant(namespace)
    return _BEGINNING if tenant is None else tenant.history_starts.get(namespace or "", _BEGINNING)
