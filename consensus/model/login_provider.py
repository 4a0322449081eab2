"""Single sign-on: OpenID Connect providers, and the users who log in through them."""

import re
from collections.abc import Collection, Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.address_validation import url_problems
from consensus.model.namespace import Name
from consensus.model.sizes_and_durations import Duration, catch_parse_problems, duration_s
from consensus.model.tenant import TenantRole

EVERYBODY = "*"
MAX_NAME_LENGTH = 30
"""The provider's name is appended to its users' names, which are limited to 63 characters."""
_LOOPBACK = re.compile(r"http://(localhost|127(\.[0-9]{1,3}){3}|\[::1\])(:[0-9]+)?(/|\Z)")
_SCOPE = re.compile(r"[!#-\[\]-~]+")
"""The syntax of an OAuth scope (RFC 6749, section 3.3)."""
_MIN_LIFETIME_S, _MAX_LIFETIME_S = 60, 3650 * 86400
Text = Annotated[str, Meta(min_length=1, max_length=1000)]
DEFAULT_SCOPES = ("profile", "email", "groups")


def find_provider_url_problems(name: str, url: str) -> Iterator[tuple[str, str]]:
    """Yield (field, message) for each error in a provider URL. HTTPS is required except on loopback."""
    return url_problems(name, url, ["http" if _LOOPBACK.match(url) else "https"])


class GroupMapping(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Allows members of a provider's group to log in, and optionally assigns them a group and a tenant.

    Attributes:
        provider_group: a value of the groups claim, or ``*`` for everybody who has an account at the provider.
        group: a group of the cluster.
        tenant: the id of a tenant.
        role: the role in `tenant`.
    """

    provider_group: Text
    group: Annotated[str, Meta(max_length=128)] = ""
    tenant: Annotated[str, Meta(max_length=128)] = ""
    role: TenantRole = "viewer"


class LoginProvider(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An OpenID Connect provider. Its redirect URI is ``DASHBOARD_URL/sso/NAME``.

    Attributes:
        display_name: the name shown on the login page; by default `name`.
        issuer: the issuer URL exactly as it appears in the provider's ID tokens, such as ``https://git.example.com``.
        secret: the name of the secret that holds the client secret; empty for a public client.
        dashboard_url: the URL at which browsers reach the dashboard, such as ``https://hive.example.com``.
        scopes: the scopes to request in addition to ``openid``.
        username_claim: the claim that provides the user name at the first login. Users are identified by issuer and
            subject.
        groups_claim: the claim that lists the user's groups. Dots select nested fields, as in ``realm_access.roles``.
        mappings: the group mappings. Only users who match at least one may log in.
        session_lifetime: how long a login lasts, at most a day.
        offline_lifetime: how long a user's API keys and git-deployed stacks keep working after the user's last login.
    """

    name: Name
    display_name: Annotated[str, Meta(max_length=100)] = ""
    issuer: Annotated[str, Meta(max_length=2048)]
    client_id: Text
    secret: Annotated[str, Meta(max_length=256)] = ""
    dashboard_url: Annotated[str, Meta(max_length=2048)]
    scopes: Annotated[tuple[Text, ...], Meta(max_length=100)] = DEFAULT_SCOPES
    username_claim: Text = "preferred_username"
    groups_claim: Text = "groups"
    mappings: Annotated[list[GroupMapping], Meta(max_length=1000)] = field(default_factory=list)
    session_lifetime: Duration = "12h"
    offline_lifetime: Duration = "30d"

    @property
    def redirect_url(self) -> str:
        """The OAuth redirect URI.

        Each provider has its own, to prevent mix-up attacks (RFC 9700, section 4.4.2).
        """
        return f"{self.dashboard_url.rstrip('/')}/sso/{self.name}"

    def match_group_mappings(self, provider_groups: Collection[str]) -> list[GroupMapping]:
        """Return the mappings that apply to a member of `provider_groups`."""
        return [each for each in self.mappings if each.provider_group in (EVERYBODY, *provider_groups)]

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        if len(self.name) > MAX_NAME_LENGTH:
            yield "name", f"expected at most {MAX_NAME_LENGTH} characters"
        yield from find_provider_url_problems("issuer", self.issuer)
        yield from url_problems("dashboard_url", self.dashboard_url)
        for name in ("issuer", "dashboard_url"):
            if re.search("[?#]", getattr(self, name)):
                yield name, "expected a URL without a query and a fragment"
        for name in ("display_name", "client_id", "username_claim", "groups_claim"):
            if not getattr(self, name).isprintable():
                yield name, "expected text without control characters"
        for i, scope in enumerate(self.scopes):
            if not _SCOPE.fullmatch(scope):
                yield f"scopes[{i}]", "expected one scope, without spaces and quotes"
        for i, mapping in enumerate(self.mappings):
            if mapping.role != "viewer" and not mapping.tenant:
                yield f"mappings[{i}].role", "expected only with a tenant; a group has its own roles"
        for name, longest_s in (("session_lifetime", 86400), ("offline_lifetime", _MAX_LIFETIME_S)):
            if wrong := list(catch_parse_problems(name, duration_s, getattr(self, name))):
                yield from wrong
            elif not _MIN_LIFETIME_S <= duration_s(getattr(self, name)) <= longest_s:
                yield name, f"expected a duration from 1m to {longest_s // 86400}d"


class ProviderUser(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Links a user to an account at an OpenID Connect provider. Such a user has no password.

    Attributes:
        provider_groups: the user's groups at the provider as of the last login, limited to the groups that mappings
            name.
        is_suspended: whether the provider no longer admits the user. None of the user's credentials work until the next
            successful login.
    """

    user_id: str
    issuer: str
    subject: str
    provider_groups: tuple[str, ...] = ()
    logged_in_at_s: float
    is_suspended: bool = False
