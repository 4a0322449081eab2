"""Applies commands for OpenID Connect login providers, and syncs their users' groups and tenants.

A provider controls its users' membership in the groups and tenants that its mappings name. It leaves other memberships
alone.
"""

import itertools
import re
from collections.abc import Sequence

from msgspec.structs import replace

from consensus.apply import generic_rows
from consensus.apply import tenant as tenants
from consensus.apply.draft import Draft
from consensus.commands import (
    CreateLoginProvider,
    DeleteLoginProvider,
    RecordProviderLogin,
    SetMember,
    UpdateLoginProvider,
)
from consensus.model.login_provider import GroupMapping, LoginProvider, ProviderUser
from consensus.model.tenant import TenantRole
from consensus.model.user import RevokedToken, User
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.security.sso_users import find_provider_by_issuer, find_user_by_issuer_and_subject
from consensus.store.state import State

_MAX_STEM_LENGTH = 26
"""Maximum length of a generated username's stem, leaving space for a number and the provider's name."""


def create(draft: Draft, command: CreateLoginProvider) -> AnyOutcome:
    return _validate_provider(draft.state, command.row) or generic_rows.create(draft, command)


def update(draft: Draft, command: UpdateLoginProvider) -> AnyOutcome:
    """Update a provider, and apply its new mappings immediately, using each user's groups at the last login."""
    old, new = draft.state.login_providers.get(command.row.name), command.row
    if old is None:
        return not_found("login provider", new.name)
    if (refusal := _validate_provider(draft.state, new)) is not None:
        return refusal
    # The recorded groups are meaningless if the issuer or the groups claim has changed.
    has_same_source = (old.issuer, old.groups_claim) == (new.issuer, new.groups_claim)
    for account in _list_active_accounts(draft.state, old):
        matched = new.match_group_mappings(account.provider_groups) if has_same_source else []
        _sync_memberships(draft, account, matched, governed=[*old.mappings, *new.mappings])
    return generic_rows.update(draft, command)


def delete(draft: Draft, command: DeleteLoginProvider) -> AnyOutcome:
    """Delete a provider and suspend its users.

    A new provider with the same issuer reactivates them when they log in.
    """
    if (provider := draft.state.login_providers.get(command.name)) is not None:
        for account in _list_active_accounts(draft.state, provider):
            _sync_memberships(draft, account, [], governed=provider.mappings)
    return generic_rows.delete(draft, command)


def record_login(draft: Draft, command: RecordProviderLogin) -> AnyOutcome:
    """Record a login, and create or update the user according to the provider's mappings.

    This succeeds even if no mapping matches, which suspends the user. A refusal would discard that suspension.
    """
    provider = find_provider_by_issuer(draft.state, command.issuer)
    if provider is None:
        return not_found("login provider with the issuer", command.issuer)
    if command.flow_id in draft.state.revoked_tokens:
        return conflict("this login was finished before; begin a new one")
    draft.put_revoked_token(RevokedToken(command.flow_id, command.flow_expires_at_s))
    known, matched = (
        find_user_by_issuer_and_subject(draft.state, command.issuer, command.subject),
        provider.match_group_mappings(command.provider_groups),
    )
    if known is None and not matched:
        return Done()
    account = ProviderUser(
        user_id=_create_user(draft, provider, command) if known is None else known.user_id,
        issuer=command.issuer,
        subject=command.subject,
        provider_groups=command.provider_groups,
        logged_in_at_s=known.logged_in_at_s if known is not None and not matched else draft.time_s,
    )
    draft.put(account)
    _sync_memberships(draft, account, matched, governed=provider.mappings)
    return Done()


def _validate_provider(state: State, provider: LoginProvider) -> Refusal | None:
    rival = find_provider_by_issuer(state, provider.issuer)
    if rival is not None and rival.name != provider.name:
        return conflict(f"issuer: login provider {rival.name!r} has it already")
    if provider.secret and secret_and_config_usage.find_secret_key_by_reference(state, provider.secret) is None:
        return invalid(f"secret: there is no secret {provider.secret!r}")
    for i, mapping in enumerate(provider.mappings):
        if mapping.group and mapping.group not in state.groups:
            return invalid(f"mappings[{i}].group: there is no group {mapping.group!r}")
        if mapping.tenant and mapping.tenant not in state.tenants:
            return invalid(f"mappings[{i}].tenant: there is no tenant {mapping.tenant!r}")
    return None


def _list_active_accounts(state: State, provider: LoginProvider) -> list[ProviderUser]:
    """Return the provider's users who are not suspended, in the same order on all nodes."""
    accounts = (row for row in state.provider_users.values() if row.issuer == provider.issuer and not row.is_suspended)
    return sorted(accounts, key=lambda row: row.user_id)


def _create_user(draft: Draft, provider: LoginProvider, command: RecordProviderLogin) -> str:
    """Create a user and return its id: ``ann@company``, or ``ann-2@company`` if that name is taken."""
    words = re.findall(r"[A-Za-z0-9][A-Za-z0-9._-]*", command.name.partition("@")[0])
    stem = "-".join(words)[:_MAX_STEM_LENGTH] or "user"
    names = (f"{stem}{f'-{number}' if number > 1 else ''}@{provider.name}" for number in itertools.count(1))
    taken = {name for user in draft.state.users.values() for name in (user.id, user.username)}
    name = next(name for name in names if name not in taken)
    version = command.credentials_version
    draft.put_new_user(
        User(id=name, username=name, password_hash="", role="", credentials_version=version, created_at_s=draft.time_s)
    )
    return name


def _sync_memberships(
    draft: Draft, account: ProviderUser, matched: Sequence[GroupMapping], *, governed: Sequence[GroupMapping]
) -> None:
    """Give the user the group and tenant memberships in `matched`, and revoke the others in `governed`.

    `governed` holds the memberships that the provider controls.

    If nothing matched, the user is suspended. Losing any membership ends the user's sessions.
    """
    has_lost_group = _sync_group_memberships(draft, account.user_id, matched, governed)
    has_lost_tenant = _sync_tenant_memberships(draft, account.user_id, matched, governed)
    if not matched:
        draft.put(replace(account, is_suspended=True))
    if has_lost_group or has_lost_tenant or not matched:
        user = draft.state.users[account.user_id]
        draft.put(replace(user, credentials_version=user.credentials_version + 1))


def _sync_group_memberships(
    draft: Draft, user_id: str, matched: Sequence[GroupMapping], governed: Sequence[GroupMapping]
) -> bool:
    """Sync the user's group memberships, and return whether any was removed."""
    wanted, has_lost = {mapping.group for mapping in matched}, False
    for name in sorted({mapping.group for mapping in governed if mapping.group in draft.state.groups}):
        group = draft.state.groups[name]
        if name in wanted and user_id not in group.members:
            draft.put(replace(group, members=[*group.members, user_id]))
        elif name not in wanted and user_id in group.members:
            draft.put(replace(group, members=[member for member in group.members if member != user_id]))
            has_lost = True
    return has_lost


def _sync_tenant_memberships(
    draft: Draft, user_id: str, matched: Sequence[GroupMapping], governed: Sequence[GroupMapping]
) -> bool:
    """Sync the user's tenant memberships, and return whether any was removed or downgraded."""
    wanted: dict[str, TenantRole] = {}
    for mapping in matched:
        if wanted.get(mapping.tenant) != "operator":
            wanted[mapping.tenant] = mapping.role
    has_lost = False
    for tenant_id in sorted({mapping.tenant for mapping in governed if mapping.tenant in draft.state.tenants}):
        old, new = draft.state.tenants[tenant_id].members.get(user_id), wanted.get(tenant_id)
        if old != new:
            tenants.set_member(draft, SetMember(tenant_id=tenant_id, user_id=user_id, role=new))
            has_lost |= old is not None and new != "operator"
    return has_lost
