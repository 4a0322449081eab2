"""Applies access control commands: custom roles, groups, and notes for the audit log."""

from collections.abc import Iterable

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import (
    CreateGroup,
    CreateRole,
    DeleteGroup,
    DeleteRole,
    MarkAuditExport,
    RecordAccess,
    UpdateGroup,
    UpdateRole,
)
from consensus.model.access import Group, OwnRole
from consensus.model.user import Role
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.store.state import State

BUILT_IN = frozenset(role.value for role in Role)


def check_roles_exist(state: State, names: Iterable[str]) -> Refusal | None:
    """Return a refusal if any of the roles does not exist, and otherwise None."""
    for name in names:
        if name not in BUILT_IN and name not in state.roles:
            return invalid(f"there is no role {name!r}")
    return None


def create_role(draft: Draft, command: CreateRole) -> AnyOutcome:
    name = command.role.name
    if name in BUILT_IN or name in draft.state.roles:
        return conflict(f"role {name!r} already exists")
    draft.put(command.role)
    return Done()


def update_role(draft: Draft, command: UpdateRole) -> AnyOutcome:
    known = draft.state.roles.get(command.role.name)
    if known is None:
        if command.role.name in BUILT_IN:
            return conflict(f"role {command.role.name!r} is built in")
        return not_found("role", command.role.name)
    draft.put(replace(command.role, created_at_s=known.created_at_s))
    return Done()


def delete_role(draft: Draft, command: DeleteRole) -> AnyOutcome:
    name, state = command.name, draft.state
    if name in BUILT_IN:
        return conflict(f"role {name!r} is built in")
    if name not in state.roles:
        return not_found("role", name)
    holders = [f"user {user.username!r}" for user in state.users.values() if user.role == name]
    holders += [f"group {group.name!r}" for group in state.groups.values() if name in group.roles]
    holders += [f"API key {key.name!r}" for key in state.api_keys.values() if key.role == name]
    if holders:
        return conflict(f"role {name!r} is held by {min(holders)}")
    draft.delete(OwnRole, name)
    return Done()


def create_group(draft: Draft, command: CreateGroup) -> AnyOutcome:
    group = command.group
    if group.name in draft.state.groups:
        return conflict(f"group {group.name!r} already exists")
    refusal = check_roles_exist(draft.state, group.roles) or _check_members_exist(draft.state, group.members)
    if refusal is not None:
        return refusal
    draft.put(group)
    return Done()


def update_group(draft: Draft, command: UpdateGroup) -> AnyOutcome:
    group = command.group
    known = draft.state.groups.get(group.name)
    if known is None:
        return not_found("group", group.name)
    refusal = check_roles_exist(draft.state, group.roles) or _check_members_exist(draft.state, group.members)
    if refusal is not None:
        return refusal
    draft.put(replace(group, created_at_s=known.created_at_s))
    return Done()


def delete_group(draft: Draft, command: DeleteGroup) -> AnyOutcome:
    if command.name not in draft.state.groups:
        return not_found("group", command.name)
    draft.delete(Group, command.name)
    # Remove login provider mappings to this group: a later group of the same name may have other roles, and must not
    # inherit the provider's users.
    for _, provider in sorted(draft.state.login_providers.items()):
        mappings = [replace(each, group="") if each.group == command.name else each for each in provider.mappings]
        if mappings != provider.mappings:
            draft.put(replace(provider, mappings=mappings))
    return Done()


def _check_members_exist(state: State, members: Iterable[str]) -> Refusal | None:
    for user_id in members:
        if user_id not in state.users:
            return invalid(f"there is no user {user_id!r}")
    return None


def record_audit_notes_and_key_uses(draft: Draft, command: RecordAccess) -> AnyOutcome:
    for note in command.notes:
        draft.add_audit_note(note)
    for key_id, used_s in command.key_uses.items():
        key = draft.state.api_keys.get(key_id)
        if key is not None and used_s > (key.last_used_s or 0):
            draft.put(replace(key, last_used_s=used_s))
    return Done()


def record_audit_export_progress(draft: Draft, command: MarkAuditExport) -> AnyOutcome:
    """Record how far the audit log has been exported, ignoring a late command from a previous leader."""
    known = draft.state.export_marks.get(command.mark.name)
    if known is None or known.number < command.mark.number:
        draft.put(command.mark)
    return Done()
