"""Queries about single sign-on users, who log in through an OpenID Connect provider."""

from consensus.encoding.timestamp import format_utc
from consensus.model.login_provider import LoginProvider, ProviderUser
from consensus.model.sizes_and_durations import duration_s
from consensus.store.state import State


def find_provider_by_issuer(state: State, issuer: str) -> LoginProvider | None:
    return next((provider for provider in state.login_providers.values() if provider.issuer == issuer), None)


def find_user_by_issuer_and_subject(state: State, issuer: str, subject: str) -> ProviderUser | None:
    return next((row for row in state.provider_users.values() if (row.issuer, row.subject) == (issuer, subject)), None)


def find_login_expiry_s(state: State, account: ProviderUser) -> float | None:
    """Return the Unix time at which the user's login expires.

    After that, the user must log in again before API keys and pipelines may act on their behalf. Returns None if the
    provider has been deleted.
    """
    provider = find_provider_by_issuer(state, account.issuer)
    return None if provider is None else account.logged_in_at_s + duration_s(provider.offline_lifetime)


def explain_expired_login(state: State, user_id: str, now_s: float) -> str:
    """Return why the user must log in again before anything may act for them, or "" if no login is needed.

    Local users never need such a login. The cluster hears from a provider only at logins, so the permissions of a
    person who has left must expire automatically.
    """
    account = state.provider_users.get(user_id)
    if account is None:
        return ""
    provider, lapse_s = find_provider_by_issuer(state, account.issuer), find_login_expiry_s(state, account)
    if provider is None or lapse_s is None:
        return f"the login provider of user {user_id} was deleted"
    if account.is_suspended:
        return f"user {user_id} is suspended until provider {provider.name} admits them to a new login"
    if lapse_s <= now_s:
        return (
            f"user {user_id} must log in again: the last login was at {format_utc(account.logged_in_at_s)}, and the"
            f" offline_lifetime of provider {provider.name} is {provider.offline_lifetime}"
        )
    return ""
