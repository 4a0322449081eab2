"""Applies commands for users, API keys and revoked tokens."""

from collections.abc import Set

from msgspec.structs import replace

from consensus.apply import ownership, second_factor
from consensus.apply.access_control import check_roles_exist
from consensus.apply.draft import Draft
from consensus.commands import Batch, CreateApiKey, CreateUser, DeleteApiKey, DeleteUser, RevokeToken, UpdateUser
from consensus.log.feature_levels import BOUND_CREDENTIALS
from consensus.model.join_token import JoinToken
from consensus.model.login_provider import ProviderUser
from consensus.model.user import ApiKey, RevokedToken, Role, User, iter_key_and_ancestors
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.store import secondary_indexes
from consensus.store.state import State


def create(draft: Draft, command: CreateUser) -> AnyOutcome:
    user = command.user
    if user.id in draft.state.users or any(u.username == user.username for u in draft.state.users.values()):
        return conflict(f"user {user.username!r} already exists")
    refusal = None if user.tenant and not user.role else check_roles_exist(draft.state, [user.role])
    if refusal is not None:
        return refusal
    draft.put_new_user(user)
    return Done()


def update(draft: Draft, command: UpdateUser) -> AnyOutcome:
    user = draft.state.users.get(command.user_id)
    if user is None:
        return not_found("user", command.user_id)
    if command.password_hash and user.id in draft.state.provider_users:
        return conflict(f"user {user.username!r} logs in at a provider, and has no password")
    role = command.role or user.role
    refusal = check_roles_exist(draft.state, [role]) if role else None
    if refusal is not None:
        return refusal
    if role != Role.ADMIN and _is_last_admin(draft, user.id):
        return conflict(f"user {user.username!r} is the last admin")
    draft.put(
        replace(
            user,
            password_hash=command.password_hash or user.password_hash,
            role=role,
            credentials_version=user.credentials_version + 1,
        ),
    )
    if command.password_hash:
        second_factor.clear_lockout(draft, user.id)
    if command.revoke_keys:
        revoke_api_keys_recursively(draft, find_api_key_ids(draft.state, user.id))
    return Done()


def plan_password_change(state: State, user_id: str, password_hash: str) -> UpdateUser | Batch:
    """Return a command that sets a password and revokes the user's API keys, in a form all nodes can apply."""
    change = UpdateUser(user_id=user_id, password_hash=password_hash)
    if state.feature_level >= BOUND_CREDENTIALS:
        return replace(change, revoke_keys=True)
    deletions = [DeleteApiKey(key_id) for key_id in sorted(find_api_key_ids(state, user_id))]
    return Batch(commands=[change, *deletions]) if deletions else change


def delete(draft: Draft, command: DeleteUser) -> AnyOutcome:
    user = draft.state.users.get(command.user_id)
    if user is None:
        return not_found("user", command.user_id)
    if _is_last_admin(draft, user.id):
        return conflict(f"user {user.username!r} is the last admin")
    tenants = [draft.state.tenants[key] for key in draft.state.find(secondary_indexes.TENANTS_BY_USER, user.id)]
    owned = min((tenant.id for tenant in tenants if tenant.owner_id == user.id), default=None)
    if owned is not None:
        # Older nodes record the same refusal in the audit log, without the advice.
        advice = ": `hivemind tenant update --owner` names another" if draft.state.feature_level >= 5 else ""
        return conflict(f"user {user.username!r} owns tenant {owned!r}{advice}")
    if command.heir == user.id or (command.heir and command.heir not in draft.state.users):
        return not_found("other user", command.heir)
    ownership.release(draft, user.id, command.heir)
    for tenant in tenants:
        draft.put_tenant(replace(tenant, members={i: role for i, role in tenant.members.items() if i != user.id}))
    draft.delete(User, user.id)
    if user.id in draft.state.provider_users:
        draft.delete(ProviderUser, user.id)
    # A later user of the same name must not inherit the pipelines.
    for _, pipeline in sorted(draft.state.pipelines.items()):
        if pipeline.owner is not None and pipeline.owner.user_id == user.id:
            draft.put(replace(pipeline, owner=None))
    second_factor.delete_user_factor(draft, user.id)
    revoke_api_keys_recursively(draft, find_api_key_ids(draft.state, user.id))
    if draft.state.feature_level >= BOUND_CREDENTIALS:
        # Spare the tokens of starting cloud machines: the cluster issued them, and no user has seen them.
        starting = {machine.joining.token_id for machine in draft.state.cloud_machines.values() if machine.joining}
        for token_id, token in sorted(draft.state.join_tokens.items()):
            if token.created_by == user.id and token_id not in starting:
                draft.delete(JoinToken, token_id)
    for group in sorted(draft.state.groups.values(), key=lambda group: group.name):
        if user.id in group.members:
            draft.put(replace(group, members=[member for member in group.members if member != user.id]))
    return Done()


def has_access_beyond_tenant(state: State, user: User, tenant_id: str) -> bool:
    """Return whether the user has a role or a group, owns a tenant, or is in a tenant other than `tenant_id`."""
    return (
        bool(user.role)
        or any(user.id in group.members for group in state.groups.values())
        or any(user.id == t.owner_id or (user.id in t.members and t.id != tenant_id) for t in state.tenants.values())
    )


def _is_last_admin(draft: Draft, user_id: str) -> bool:
    """Return whether this is the last local admin. Login provider users do not count, as the provider can fail."""
    admins = (user.id for user in draft.state.users.values() if user.role == Role.ADMIN)
    return [each for each in admins if each not in draft.state.provider_users] == [user_id]


def create_api_key(draft: Draft, command: CreateApiKey) -> AnyOutcome:
    key, state = command.key, draft.state
    is_bound = state.feature_level >= BOUND_CREDENTIALS
    rivals = map(state.api_keys.__getitem__, find_api_key_ids(state, key.created_by) if is_bound else state.api_keys)
    if any(other.name == key.name for other in rivals) or (is_bound and key.id in state.api_keys):
        return conflict(f"API key {key.name!r} already exists")
    if key.parent_id and key.parent_id not in state.api_keys:
        return not_found("API key", key.parent_id)
    refusal = None if key.tenants and not key.role else check_roles_exist(state, [key.role])
    if refusal is not None:
        return refusal
    draft.put(command.key)
    return Done()


def delete_api_key(draft: Draft, command: DeleteApiKey) -> AnyOutcome:
    if command.key_id not in draft.state.api_keys:
        return not_found("API key", command.key_id)
    revoke_api_keys_recursively(draft, {command.key_id})
    return Done()


def find_api_key_ids(state: State, user_id: str) -> set[str]:
    """Return the ids of the user's API keys."""
    return set(state.find(secondary_indexes.API_KEYS_BY_CREATOR, user_id))


def with_descendant_key_ids(state: State, key_ids: Set[str]) -> set[str]:
    """Return `key_ids` plus the ids of all keys that were created with those keys, directly or indirectly."""
    keys = state.api_keys
    return {key.id for key in keys.values() if any(each.id in key_ids for each in iter_key_and_ancestors(keys, key))}


def revoke_api_keys_recursively(draft: Draft, key_ids: Set[str]) -> None:
    """Delete API keys, and the keys and join tokens that were created with them."""
    revoked = with_descendant_key_ids(draft.state, key_ids)
    for key_id in sorted(revoked):
        draft.delete(ApiKey, key_id)
    for token_id, token in sorted(draft.state.join_tokens.items()):
        if token.key_id in revoked:
            draft.delete(JoinToken, token_id)


def revoke_token(draft: Draft, command: RevokeToken) -> AnyOutcome:
    draft.put_revoked_token(RevokedToken(command.token_id, command.expires_at_s), keeps_expired=command.keeps_expired)
    return Done()
