"""Maintains the owners of objects that act automatically, such as pipelines and backup schedules.

Such an object (a *delegate*) acts with its owner's permissions. Its creator becomes its owner, and it is reassigned or
stopped when that user is deleted. *Power over nodes* means privileged access to the hosts, and is granted separately.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from consensus.apply.destination_authors import record_destination_authors
from consensus.apply.draft import Draft
from consensus.log.feature_levels import INPUT_AUTHORS, OWNERS
from consensus.model.ownership import OWNED_TABLES, DelegateKind, NodePower, Ownership, Person, make_ownership_id
from consensus.model.pipeline import Pipeline
from consensus.model.request_origin import Origin
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import (
    Delegate,
    find_delegate,
    list_delegates,
    list_node_privileges,
    list_specs_changed_by_pipeline,
    make_image_update_delegate,
)
from consensus.store.state import State

_KIND_OF_TABLE = {table: kind for kind, table in OWNED_TABLES.items()}


def update_owners_after_entry(draft: Draft) -> None:
    """Make the entry's user the owner of the objects that it created, and drop the owners of deleted objects."""
    if draft.state.feature_level < OWNERS:
        return
    for table, written in list(draft.written):
        if (kind := _KIND_OF_TABLE.get(table)) is None:
            continue
        key = written.partition(".")[0] if kind == "export" else written
        if make_ownership_id(kind, key) in draft.state.ownerships and _is_object_deleted(draft.state, kind, key):
            draft.delete(Ownership, make_ownership_id(kind, key))
    if draft.origin is not None:
        for delegate in list(_list_written_owned_objects(draft)):
            _record_requester_as_owner(draft, draft.origin, delegate)
        if draft.state.feature_level >= INPUT_AUTHORS:
            record_destination_authors(draft, draft.origin.user_id)


def _is_object_deleted(state: State, kind: DelegateKind, key: str) -> bool:
    # Keep the owner while the app exists: a rollback may turn its image updates on again, without a user.
    return key not in getattr(state, OWNED_TABLES[kind]) if kind != "export" else not find_delegate(state, kind, key)


def _list_written_owned_objects(draft: Draft) -> Iterator[Delegate]:
    state = draft.state
    for table, key in draft.written:
        found = None
        if table == "deployments":
            # Record the owner now, because the app gets its new spec later, without a user.
            deployment = state.deployments.get(key)
            if deployment is not None and deployment.change.spec is not None and key not in draft.before.deployments:
                found = make_image_update_delegate(state, replace(deployment.change.spec, name=deployment.app))
        elif table == "settings":
            found = find_delegate(state, "export", key.partition(".")[0])
        elif table == "pipelines" and key in draft.before.pipelines:
            continue  # Editing a pipeline changes neither its owner nor its power over nodes.
        elif table in _KIND_OF_TABLE:
            found = find_delegate(state, _KIND_OF_TABLE[table], key)
        if found is not None:
            yield found


def _record_requester_as_owner(draft: Draft, origin: Origin, delegate: Delegate) -> None:
    state, before = draft.state, find_delegate(draft.before, delegate.kind, delegate.key)
    known, writer = state.ownerships.get(delegate.id), Person(user_id=origin.user_id)
    if delegate.kind == "pipeline":
        if before is None:
            pipeline = state.pipelines[delegate.key]
            writer = pipeline.owner or writer
            power = NodePower(by=writer, provisional=not delegate.uses_power)
            granted = power if pipeline.author_rights == "nodes" else None
            draft.put(Ownership(kind="pipeline", key=delegate.key, owner=writer, node_power=granted))
        return
    row = Ownership(kind=delegate.kind, key=delegate.key, owner=writer) if before is None else known
    if row is None:
        return
    if delegate.uses_power and (before is None or not before.uses_power):
        row = replace(row, node_power=NodePower(by=_find_privilege_grantor(state, origin)))
    if row != known:
        draft.put(row)


def _find_privilege_grantor(state: State, origin: Origin) -> Person:
    """Return the user whose privileged access to nodes a request used.

    For a pipeline run, that is the user who granted the pipeline this access.
    """
    run = state.pipeline_runs.get(origin.run_id)
    stack = None if run is None else find_delegate(state, "pipeline", run.pipeline)
    ownership = None if stack is None else owner_authorization.find_ownership(state, stack)
    grantor = None if ownership is None or ownership.node_power is None else ownership.node_power.by
    return Person(user_id=origin.user_id if grantor is None else grantor.user_id)


def drop_unneeded_node_privileges(draft: Draft, pipeline: Pipeline) -> None:
    """Keep a pipeline's provisional privileged access to nodes only if the deployed specs need it.

    This applies after a successful pipeline run.
    """
    row = draft.state.ownerships.get(make_ownership_id("pipeline", pipeline.name))
    if row is not None and row.node_power is not None and row.node_power.provisional:
        is_used = any(
            list_node_privileges(draft.state, spec) for spec in list_specs_changed_by_pipeline(draft.state, pipeline)
        )
        draft.put(replace(row, node_power=NodePower(by=row.node_power.by) if is_used else None))


def plan_ownership_after_user_deletion(
    state: State, user_id: str, *, heir: str, deleter: str
) -> Iterator[tuple[Delegate, Ownership]]:
    """Yield each object that acts for a user, with the ownership that it gets when that user is deleted.

    The user `heir` inherits all of these objects. Without an heir, the user `deleter` inherits the objects that send no
    data out of the cluster and have no privileged access to nodes. Both arguments are user ids, or "".
    """
    for delegate in list_delegates(state):
        row = owner_authorization.find_ownership(state, delegate)
        if row is None:
            continue
        owner, power, needs_power = (
            row.owner,
            row.node_power,
            owner_authorization.relies_on_node_privileges(delegate, row),
        )
        if owner is not None and owner.user_id == user_id:
            successor = heir or ("" if delegate.is_exposed or needs_power or deleter == user_id else deleter)
            owner = Person(user_id=successor) if successor else None
        if power is not None and power.by is not None and power.by.user_id == user_id:
            power = NodePower(by=Person(user_id=heir) if heir else None) if needs_power else None
        if (owner, power) != (row.owner, row.node_power) or user_id in owner_authorization.map_destination_authors(
            state, row
        ).values():
            yield delegate, _reassign_field_authors(replace(row, owner=owner, node_power=power), user_id, heir)


def _reassign_field_authors(row: Ownership, user_id: str, heir: str) -> Ownership:
    return replace(row, chosen_by={field: heir if each == user_id else each for field, each in row.chosen_by.items()})


def release(draft: Draft, user_id: str, heir: str) -> None:
    """Reassign or stop the objects that act for a deleted user. A later user of that name inherits nothing."""
    if draft.state.feature_level < OWNERS:
        return
    deleter = "" if draft.origin is None else draft.origin.user_id
    for _, row in list(plan_ownership_after_user_deletion(draft.state, user_id, heir=heir, deleter=deleter)):
        draft.put(row)
    # The remaining rows belong to apps and jobs that no longer act automatically.
    for _, row in sorted(draft.state.ownerships.items()):
        left = _reassign_field_authors(row, user_id, heir)
        if user_id in row.user_ids:
            left = replace(left, owner=None, node_power=None)
        if left != row:
            draft.put(left)
