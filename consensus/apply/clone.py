"""The start and the end of a clone's isolation."""

from __future__ import annotations

from consensus.apply.draft import Draft
from consensus.commands import CreateClone
from consensus.model.clone import Clone
from consensus.outcomes import AnyOutcome, Done, conflict
from consensus.queries.clones import is_occupied
from consensus.store.tables import find_namespace

_OCCUPYING = frozenset({"apps", "jobs", "volumes", "tasks"})


def create(draft: Draft, command: CreateClone) -> AnyOutcome:
    name = command.row.namespace
    if is_occupied(draft.state, name):
        return conflict(f"name: namespace {name!r} is in use")
    draft.put(command.row)
    return Done()


def track(draft: Draft) -> None:
    """At the end of an entry, forget the clones that it has emptied."""
    if not draft.state.clones:
        return
    deleted = (each for each in draft.written if each[0] in _OCCUPYING and each[1] not in getattr(draft.state, each[0]))
    for name in sorted({find_namespace(draft.before, table, key) or "" for table, key in deleted}):
        if name in draft.state.clones and not is_occupied(draft.state, name):
            draft.delete(Clone, name)
