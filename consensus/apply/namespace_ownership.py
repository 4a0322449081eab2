"""Begins a new ownership whenever a namespace changes its tenant, and separates what the previous owner has left.

A namespace with contents is handed over with its history. In an empty one, the remaining records are assigned to the
ownership that ends, the status of its stack is deleted, and its images move to a namespace of their own. No user data
is deleted, so an admin can grant it to a later owner.
"""

import math
from collections.abc import Iterable

from msgspec.structs import replace

from consensus.apply import backup_policy, stack_deploy, stack_restore
from consensus.apply.cluster_image import list_used_digests
from consensus.apply.draft import Draft
from consensus.apply.retained_rows import retain_row
from consensus.commands import ForgetStackBackup, RequestStackBackups
from consensus.log.feature_levels import HISTORY_STARTS, NAMESPACE_OWNERSHIPS
from consensus.model.cluster_image import ClusterImage
from consensus.model.namespace_ownership import (
    LEGACY,
    MAX_EARLIER_OWNERSHIPS,
    NamespaceOwnership,
    NamespaceOwnerships,
    RetainedRow,
    make_image_namespace,
)
from consensus.model.preview import Preview
from consensus.model.stack_checkpoint import StackCheckpoint
from consensus.model.tenant import HistoryStart, Tenant
from consensus.queries.backups.restores import find_restore_in_progress
from consensus.queries.backups.stack_backups import compute_next_backup_s, get_stack_backup_state
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.namespace_contents import has_contents, has_contents_to_hand_over
from consensus.queries.namespace_ownership import find_ownerships, list_legacy_records, list_records
from consensus.store import secondary_indexes
from consensus.store.tables import list_keys


def put_tenant(draft: Draft, tenant: Tenant, *, moved: str = "") -> None:
    """Store `tenant`, and begin an ownership for each namespace that it gains or loses.

    `moved` is a lost namespace whose next tenant is stored in the same command.
    """
    if draft.state.feature_level < NAMESPACE_OWNERSHIPS:
        draft.put_tenant(_with_history_starts(draft, tenant))
        return
    known = draft.state.tenants.get(tenant.id)
    for name in sorted({*tenant.namespaces}.symmetric_difference(() if known is None else known.namespaces) - {moved}):
        _begin_ownership(draft, name, tenant.id if name in tenant.namespaces else "")
    draft.put_tenant(tenant)


def delete_tenant(draft: Draft, tenant: Tenant) -> None:
    """Delete `tenant`, and end its ownerships, so that a later tenant with its ID gets none of them."""
    if draft.state.feature_level >= NAMESPACE_OWNERSHIPS:
        for name in sorted(tenant.namespaces):
            _begin_ownership(draft, name, "")
        for name in draft.state.find(secondary_indexes.OWNERSHIPS_BY_TENANT, tenant.id):
            row = draft.state.namespace_owners[name]
            ended = (
                replace(each, is_tenant_deleted=True) if each.tenant == tenant.id else each for each in row.ownerships
            )
            draft.put(replace(row, ownerships=tuple(ended)))
    draft.delete_tenant(tenant)


def grant_ownerships(draft: Draft, namespace: str, ownership_ids: Iterable[str]) -> None:
    """Give the namespace's current owner the data of earlier ownerships, and the history that those had inherited."""
    row, wanted = find_ownerships(draft.state, namespace), {*ownership_ids}
    inherited = {one for each in row.ownerships if each.id in wanted for one in each.inherited}
    current = replace(
        row.current,
        granted=tuple(sorted(wanted.union(row.current.granted) - {row.current.id})),
        inherited=tuple(sorted(inherited.union(row.current.inherited))),
    )
    draft.put(replace(row, ownerships=(*row.ownerships[:-1], current)))
    for resource in draft.state.find(secondary_indexes.RETAINED_BY_NAMESPACE, namespace):
        if current.includes(draft.state.retained_rows[resource].ownership):
            draft.delete(RetainedRow, resource)
    for ownership_id in sorted(wanted | inherited):
        keys = list_keys(draft.state, "cluster_images", make_image_namespace(namespace, ownership_id))
        _move_images(draft, keys, namespace)


def forget_ownerships(draft: Draft, namespace: str) -> None:
    """Delete the ownerships of a former preview's namespace, which would otherwise accumulate."""
    if namespace in draft.state.namespace_owners and namespace not in draft.state.tenant_by_namespace:
        draft.delete(NamespaceOwnerships, namespace)


def derive_ownerships(draft: Draft) -> None:
    """Backfill: store the ownership of each tenant's namespaces, and separate what earlier owners have left."""
    state = draft.state
    for name in sorted(state.tenant_by_namespace):
        row = find_ownerships(state, name)
        draft.put(row)
        for table, key in list_legacy_records(state, name):
            retain_row(draft, table, key, name, LEGACY)
        earlier = [key for key in list_keys(state, "cluster_images", name) if _is_legacy_image(draft, key, row.current)]
        _move_images(draft, earlier, make_image_namespace(name, LEGACY))
    for name in sorted(state.list_terms(secondary_indexes.IN_NAMESPACE["cluster_images"])):
        if name not in state.tenant_by_namespace and not has_contents_to_hand_over(state, name):
            draft.put(replace(find_ownerships(state, name), has_legacy_images=True))


def _is_legacy_image(draft: Draft, key: str, current: NamespaceOwnership) -> bool:
    """Return whether an image is older than the tenant's history, and the tenant does not use it."""
    state = draft.state
    image = state.cluster_images[key]
    if any(each.pushed_at_s >= current.start.at_s for each in image.versions):
        return False
    used = list_used_digests(state, {image.namespace})
    return not any((image.namespace, each.digest) in used for each in image.versions) and not any(
        state.get_indexed_keys(index, (image.namespace, image.name)) for index in secondary_indexes.BY_IMAGE.values()
    )


def _begin_ownership(draft: Draft, namespace: str, tenant_id: str) -> None:
    row = find_ownerships(draft.state, namespace)
    previous, is_handed_over = row.current, has_contents_to_hand_over(draft.state, namespace)
    current = NamespaceOwnership(
        id=draft.generate_id(),
        tenant=tenant_id,
        start=HistoryStart(index=draft.index, at_s=draft.time_s, event_number=len(draft.events)),
        inherited=(*previous.inherited, previous.id)[-MAX_EARLIER_OWNERSHIPS:] if is_handed_over else (),
    )
    # The first ownership stays, because it decides about data without an ID.
    earlier = (row.ownerships[0], *row.ownerships[1:][-MAX_EARLIER_OWNERSHIPS:])
    draft.put(NamespaceOwnerships(namespace=namespace, ownerships=(*earlier, current)))
    if not is_handed_over:
        _separate_leftovers(draft, row)
    if own := [each for each in earlier if tenant_id and each.tenant == tenant_id and not each.is_tenant_deleted]:
        grant_ownerships(draft, namespace, (one for each in own for one in (each.id, *each.granted)))
    if is_handed_over and tenant_id:
        _request_own_backup(draft, namespace)


def _request_own_backup(draft: Draft, stack: str) -> None:
    """Request an automatic backup early, because the new tenant cannot restore the earlier recovery points."""
    state = draft.state
    row = get_stack_backup_state(state, stack)
    if row.last_good is not None and compute_next_backup_s(state, stack, draft.time_s) < math.inf:
        backup_policy.request_stack_backups(draft, RequestStackBackups(stacks=(stack,)))


def _separate_leftovers(draft: Draft, row: NamespaceOwnerships) -> None:
    """Assign what remains in an empty namespace to `row.current`, the ownership that ends."""
    namespace, previous = row.namespace, row.current
    # What an admin has prepared in a namespace without a tenant is meant for the next one.
    is_prepared = not previous.tenant and not previous.inherited
    keys = list_keys(draft.state, "cluster_images", namespace)
    if is_prepared and not row.has_legacy_images:
        keys = [key for key in keys if not draft.state.cluster_images[key].digest]
    _move_images(draft, keys, make_image_namespace(namespace, previous.id))
    is_filling = find_deploy_in_progress(draft.state, namespace) or find_restore_in_progress(draft.state, namespace)
    if not (is_prepared and is_filling):
        _delete_stack_status(draft, namespace)
    kept = (("kept_copies", key) for key in list_keys(draft.state, "kept_copies", namespace))
    for table, key in [*kept, *list_records(draft.state, namespace)]:
        if table == "previews" and not draft.state.previews[key].has_namespace:
            # The next owner's pull requests have the same IDs.
            draft.delete(Preview, key)
            forget_ownerships(draft, key)
        else:
            retain_row(draft, table, key, namespace, previous.id)


def _delete_stack_status(draft: Draft, stack: str) -> None:
    """Delete the rows that are keyed by the stack's name, which the next owner's stack would continue."""
    stack_restore.delete_stack_restores(draft, stack)
    stack_deploy.delete_deploy_history(draft, stack)
    backup_policy.delete_stack_backup_record(draft, ForgetStackBackup(stack))
    if stack in draft.state.last_deploys:
        draft.delete(StackCheckpoint, stack)


def _move_images(draft: Draft, keys: Iterable[str], namespace: str) -> None:
    """Move stored images to `namespace`. An image whose name is taken there stays where it is."""
    for image in [draft.state.cluster_images[key] for key in keys]:
        if (key := f"{namespace}/{image.name}") not in draft.state.cluster_images:
            draft.delete(ClusterImage, image.id)
            draft.put(replace(image, id=key, namespace=namespace))


def _with_history_starts(draft: Draft, tenant: Tenant) -> Tenant:
    """Return `tenant` with a history start for each empty namespace that it gains, as feature level 8 requires."""
    if draft.state.feature_level < HISTORY_STARTS:
        return tenant
    starts = {}
    for name in tenant.namespaces:
        previous = draft.before.find_tenant(name)
        is_gained = draft.state.tenant_by_namespace.get(name) != tenant.id
        if is_gained and not has_contents(draft.state, name, ("object", "data")):
            starts[name] = HistoryStart(index=draft.index, at_s=draft.time_s)
        elif (holder := previous if is_gained else tenant) is not None and name in holder.history_starts:
            starts[name] = holder.history_starts[name]
    return replace(tenant, history_starts=starts)
