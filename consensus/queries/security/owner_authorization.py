"""Authorizes background objects, such as pipelines and backup schedules, against their owner's permissions.

Such an object (a "delegate") acts without an API request. This is the only place that checks it against the owner's
current permissions. "Power" means node-level privileges.
"""

from collections.abc import Sequence

from consensus.authorization import grants
from consensus.authorization.access import CHANGE_NODES, RequiredPermission
from consensus.authorization.grants import Grant
from consensus.log.feature_levels import OWNERS
from consensus.model.cluster_image import tagged
from consensus.model.namespace import flatten_reference, format_for_command, strip_namespace
from consensus.model.ownership import DelegateKind, NodePower, Ownership, Person, make_ownership_id
from consensus.model.pipeline import Pipeline
from consensus.model.user import ApiKey, iter_key_and_ancestors
from consensus.queries.security.delegates import Delegate, find_authorizing_pipeline, find_delegate, has_node_privileges
from consensus.queries.security.sensitive_destinations import map_destination_settings
from consensus.queries.security.sso_users import explain_expired_login
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys


def find_ownership(state: State, delegate: Delegate) -> Ownership | None:
    """Return the object's ownership, or None if it is from an earlier version and no user has adopted it."""
    if delegate.kind == "pipeline":
        return _find_pipeline_ownership(state, state.pipelines[delegate.key])
    return state.ownerships.get(delegate.id)


def _find_pipeline_ownership(state: State, pipeline: Pipeline) -> Ownership | None:
    row = state.ownerships.get(make_ownership_id("pipeline", pipeline.name))
    if row is not None or pipeline.spec.stack_config is None:
        return row
    # Stacks had owners before other objects did, and ran with all of their owner's privileges.
    has_all = pipeline.author_rights == "nodes" or state.feature_level < OWNERS
    power = NodePower(by=pipeline.owner, provisional=True) if has_all else None
    return Ownership(kind="pipeline", key=pipeline.name, owner=pipeline.owner, node_power=power)


def list_api_key_chain(state: State, person: Person) -> tuple[ApiKey, ...]:
    """Return the user's API key followed by its ancestors. Empty if there is no key or it was revoked."""
    key = state.api_keys.get(person.key_id)
    return () if key is None else tuple(iter_key_and_ancestors(state.api_keys, key))


def list_grants(state: State, person: Person) -> tuple[Grant, ...]:
    """Return the grants that must all allow an action on behalf of `person`, who must exist."""
    of_keys = (grants.compute_api_key_grant(state, key) for key in list_api_key_chain(state, person))
    return (grants.compute_user_grant(state, state.users[person.user_id]), *of_keys)


def explain_invalid_api_key(state: State, person: Person, now_s: float) -> str:
    """Return why the user's API key no longer works, or "" if it works or there is none."""
    keys = list_api_key_chain(state, person)
    if person.key_id and (not keys or keys[-1].parent_id):
        return f"the API key with which {person.user_id} saved the stack was revoked"
    if keys and keys[0].expires_at_s is not None and keys[0].expires_at_s <= now_s:
        return f"the API key with which {person.user_id} saved the stack has expired"
    return ""


def explain_inactive_user(state: State, person: Person, now_s: float) -> str:
    """Return why nothing may act for `person`, such as a deleted user or an expired key, or "" if all is well."""
    if person.user_id not in state.users:
        return f"user {person.user_id} was deleted"
    return explain_expired_login(state, person.user_id, now_s) or explain_invalid_api_key(state, person, now_s)


def _grants_allow(given: Sequence[Grant], need: RequiredPermission, namespace: str | None) -> bool:
    return all(grant.find_allowed_namespaces(need).holds(namespace) for grant in given)


def may_change_nodes(state: State, person: Person | None, now_s: float) -> bool:
    if person is None or explain_inactive_user(state, person, now_s):
        return False
    return _grants_allow(list_grants(state, person), CHANGE_NODES, None)


def relies_on_node_privileges(delegate: Delegate, ownership: Ownership | None) -> bool:
    """Return whether the object relies on node-level privileges.

    If so, only users with those privileges may change what it runs. A pipeline gets the privileges through an explicit
    grant. Any other object requests them in its spec, so the user who writes the spec grants them.
    """
    if ownership is None or delegate.kind != "pipeline":
        return delegate.uses_power
    power = ownership.node_power
    return power is not None and (delegate.uses_power or not power.provisional)


def is_privileged_pipeline(state: State, pipeline: Pipeline) -> bool:
    """Return whether only users with node-level privileges may change what `pipeline` runs."""
    delegate = find_delegate(state, "pipeline", pipeline.name) if pipeline.preview_of is None else None
    return delegate is not None and relies_on_node_privileges(delegate, find_ownership(state, delegate))


def find_owner(state: State, kind: DelegateKind, key: str) -> Person | None:
    """Return the object's owner, or None if it has none or never acts automatically."""
    if kind == "pipeline":
        # A shortcut: every request of a run calls this, and describing a stack's delegate reads all of its apps.
        pipeline = find_authorizing_pipeline(state, key)
        ownership = None if pipeline is None else _find_pipeline_ownership(state, pipeline)
    else:
        delegate = find_delegate(state, kind, key)
        ownership = None if delegate is None else find_ownership(state, delegate)
    return None if ownership is None else ownership.owner


def may_use_node_privileges(state: State, pipeline: Pipeline, now_s: float) -> bool:
    """Return whether the runs of `pipeline` currently have node-level privileges."""
    # The files of a pull request are unreviewed, so they get no privileges even if the owner is an admin.
    if pipeline.preview_of is not None:
        return False
    if (ownership := _find_pipeline_ownership(state, pipeline)) is None:
        return pipeline.author_rights == "nodes"
    return ownership.node_power is not None and may_change_nodes(state, ownership.node_power.by, now_s)


def find_owner_fault(state: State, delegate: Delegate, ownership: Ownership, now_s: float) -> str:
    """Return why the object is not authorized to act, or "" if it is.

    This checks the permissions of its owner, and of each user who set one of its destinations (such as a backup
    target).
    """
    owner, needs_power = ownership.owner, relies_on_node_privileges(delegate, ownership)
    if owner is None:
        return "its owner was deleted"
    # A user whose single sign-on login has expired may have left the organization, so treat the user as deleted.
    if (absence := explain_inactive_user(state, owner, now_s)) and (
        delegate.is_exposed or needs_power or owner.user_id not in state.users
    ):
        return absence
    if lack := _explain_missing_permission(state, delegate, owner):
        return f"its owner {lack}"
    for field, user_id in map_destination_authors(state, ownership).items():
        if not user_id:
            return f"the user who chose its {field} was deleted"
        person = Person(user_id=user_id)
        if fault := explain_inactive_user(state, person, now_s) or _explain_missing_permission(state, delegate, person):
            return f"{user_id} chose its {field}, and {fault}"
    return ""


def _explain_missing_permission(state: State, delegate: Delegate, person: Person) -> str:
    given = list_grants(state, person)
    for choices in delegate.needs:
        if not any(_grants_allow(given, need, delegate.namespace) for need in choices):
            where = "" if delegate.namespace is None else f" in namespace {delegate.namespace}"
            return f"{person.user_id} lacks permission {choices[0].permission}{where}"
    return ""


def map_destination_authors(state: State, ownership: Ownership) -> dict[str, str]:
    """Return the user who set each of the object's current destination settings, from `chosen_by`."""
    present = map_destination_settings(state, ownership.kind, ownership.key) if ownership.chosen_by else {}
    return {field: user_id for field, user_id in sorted(ownership.chosen_by.items()) if field in present}


def explain_authorization_failure(state: State, delegate: Delegate, ownership: Ownership, now_s: float) -> str:
    """Return why the object may not act with the owner and privileges in `ownership`, or "" if it may."""
    if fault := find_owner_fault(state, delegate, ownership, now_s):
        return fault
    grantor = ownership.owner if ownership.node_power is None else ownership.node_power.by
    if relies_on_node_privileges(delegate, ownership) and not may_change_nodes(state, grantor, now_s):
        why = "was deleted" if grantor is None else "no longer has it"
        return f"it has power over nodes from {'a user' if grantor is None else grantor.user_id}, who {why}"
    return ""


def explain_stopped_delegate(state: State, kind: DelegateKind, key: str, now_s: float) -> str:
    """Return why the object is stopped at Unix time `now_s` and how to fix that, or "" if it may act."""
    delegate = find_delegate(state, kind, key) if state.feature_level >= OWNERS else None
    ownership = None if delegate is None else find_ownership(state, delegate)
    if (
        delegate is None
        or ownership is None
        or not (fault := explain_authorization_failure(state, delegate, ownership, now_s))
    ):
        return ""
    command = format_owner_set_command(delegate, ownership)
    return f"{delegate.display_name} has stopped: {fault}; check its settings, then adopt it with `{command}`"


def format_owner_set_command(delegate: Delegate, ownership: Ownership) -> str:
    name = delegate.key if delegate.namespace is None else format_for_command(delegate.key, delegate.namespace)
    return (
        f"hivemind owner set {delegate.kind}"
        f" {name}{' --node-power' if relies_on_node_privileges(delegate, ownership) else ''}"
    )


def make_alert_subject(kind: DelegateKind, key: str) -> str:
    """Return the subject of the alert about a stopped object."""
    return f"{kind}.{flatten_reference(key)}"


def explain_privileged_image_name(state: State, namespace: str, image: str) -> str:
    """Return why storing an image under this name requires node-level privileges, or "" if it does not."""
    for pipeline in map(state.pipelines.__getitem__, list_keys(state, "pipelines", namespace)):
        # The next commit of a stack may name any image.
        is_taken = pipeline.spec.stack_config is not None or tagged(image) in map(tagged, pipeline.spec.images)
        if is_taken and is_privileged_pipeline(state, pipeline):
            return (
                f"pipeline {strip_namespace(pipeline.name)!r} has power over nodes, and may run the image"
                f" {tagged(image)}"
            )
    for table, lookup in secondary_indexes.BY_IMAGE.items():
        for key in state.find(lookup, (namespace, tagged(image))):
            if has_node_privileges(state, getattr(state, table)[key].spec):
                return f"{strip_namespace(key)!r} has power over its node, and runs the image {tagged(image)}"
    return ""
