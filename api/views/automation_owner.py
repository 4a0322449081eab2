"""API views of automations and their owners.

An automation is an object that acts on a user's behalf without a request, such as a pipeline or a backup schedule.
"""

from msgspec import Struct

from consensus.model.namespace import strip_namespace
from consensus.model.ownership import DelegateKind
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import Delegate
from consensus.store.state import State


class OwnedItem(Struct, frozen=True, kw_only=True):
    """An automation: an object that acts on a user's behalf without a request.

    Attributes:
        name: the object's name. For image updates it is the app's name, and for an export ``logging`` or ``tracing``.
        namespace: null if the object belongs to the whole cluster.
        owner: the user on whose behalf it acts. Null if that user was deleted, or if the object predates ownership.
        node_power: whether it has host-level privileges on the nodes (node access).
        granted_by: the user who granted it node access, or null.
        chosen_by: for each field that sets where data is sent or where code comes from, the user who last changed that
            field (null if the user was deleted). The automation also stops if one of these users is deleted or lacks
            the permissions.
        responsible: all the users in `owner`, `granted_by` and `chosen_by`.
        stopped: why it is stopped and how to fix that, or null if it is active.
        stops_with_owner: whether it stops when its owner is deleted. Otherwise, the user who deletes the owner becomes
            its new owner.
    """

    kind: DelegateKind
    name: str
    namespace: str | None
    owner: str | None
    node_power: bool
    granted_by: str | None
    stopped: str | None
    stops_with_owner: bool
    chosen_by: dict[str, str | None] = {}
    responsible: list[str] = []


def find_owner_name(state: State, kind: DelegateKind, key: str) -> str | None:
    """Return the name of the user who owns an automation, or None if it has no owner."""
    owner = owner_authorization.find_owner(state, kind, key)
    return None if owner is None else owner.user_id


def describe_automation(state: State, delegate: Delegate, now_s: float) -> OwnedItem:
    ownership = owner_authorization.find_ownership(state, delegate)
    has_power = is_powerful = owner_authorization.relies_on_node_privileges(delegate, ownership)
    if delegate.kind == "pipeline":
        has_power = is_powerful or owner_authorization.may_use_node_privileges(
            state, state.pipelines[delegate.key], now_s
        )
    grantor = ownership.node_power.by if has_power and ownership and ownership.node_power else None
    choosers = {} if ownership is None else owner_authorization.map_destination_authors(state, ownership)
    owner, granted_by = (
        find_owner_name(state, delegate.kind, delegate.key),
        None if grantor is None else grantor.user_id,
    )
    return OwnedItem(
        kind=delegate.kind,
        name=strip_namespace(delegate.key),
        namespace=delegate.namespace,
        owner=owner,
        node_power=has_power,
        granted_by=granted_by,
        stopped=owner_authorization.explain_stopped_delegate(state, delegate.kind, delegate.key, now_s) or None,
        stops_with_owner=delegate.is_exposed or is_powerful,
        chosen_by={field: user_id or None for field, user_id in choosers.items()},
        responsible=sorted({each for each in (owner, granted_by, *choosers.values()) if each}),
    )
