"""Queries about two-factor authentication: which users have it, and which must set it up."""

from consensus.model.second_factor import AuthSettings, SecondFactor
from consensus.model.setting import read_settings_section
from consensus.model.user import User
from consensus.store.state import State

REQUIRE_TOTP = "auth.require_totp"


def find_second_factor(state: State, user_id: str) -> SecondFactor | None:
    """Return the user's second factor if it has been confirmed, otherwise None."""
    factor = state.second_factors.get(user_id)
    return factor if factor is not None and factor.is_confirmed else None


def must_enrol(state: State, user: User) -> bool:
    """Return whether the cluster requires a second factor that the user has not set up.

    Users without a password log in through a single sign-on provider, which handles their factors.
    """
    # This runs on every request, so the settings section is parsed only if the setting exists.
    if REQUIRE_TOTP not in state.settings or not user.password_hash:
        return False
    return (
        read_settings_section(state.settings, AuthSettings).require_totp and find_second_factor(state, user.id) is None
    )


def is_token_that_enabled_2fa(state: State, user: User, token_id: str) -> bool:
    """Return whether this token enabled the user's second factor, and the credentials have not changed since."""
    factor = find_second_factor(state, user.id)
    return factor is not None and (factor.kept_token_id, factor.kept_version) == (token_id, user.credentials_version)
