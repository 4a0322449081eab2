"""API routes to manage OpenID Connect providers for single sign-on.

The login flow itself is in single_sign_on.py.
"""

from msgspec.structs import replace

from api.dispatch.call import Call
from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from api.http.errors import require_feature_level
from api.routes import permission_granting
from consensus.authorization import grants
from consensus.authorization.access import Access
from consensus.commands import CreateLoginProvider, DeleteLoginProvider, UpdateLoginProvider
from consensus.model.login_provider import LoginProvider
from consensus.model.user import Role
from consensus.store.tables import get_row_table

LOGIN_PROVIDER = replace(
    declare_crud_resource(
        LoginProvider,
        about="Manage OpenID Connect providers for single sign-on (SSO).",
        columns={"NAME": "name", "ISSUER": "issuer", "CLIENT": "client_id", "MAPPINGS": "mappings.count"},
    ),
    access=Access.ADMIN,
)


async def _check_may_configure_provider(call: Call, provider: LoginProvider) -> None:
    """Check that the caller may configure a login provider, and that all nodes support it.

    Raises PermissionDenied, or Conflict during an upgrade.
    """
    # This needs an admin's permissions: a provider can add users to any group, and receives any secret that its
    # configuration names.
    permission_granting.authorise_permanent_grant(
        call, grants.compute_roles_grant(call.state, [Role.ADMIN]), what="a login provider"
    )
    require_feature_level(call.state.feature_level, get_row_table(LoginProvider).level)


ROUTES = make_crud_routes(
    LOGIN_PROVIDER,
    CreateLoginProvider,
    UpdateLoginProvider,
    DeleteLoginProvider,
    changes=Access.ADMIN,
    check=_check_may_configure_provider,
)
RESOURCE_TYPES = (LOGIN_PROVIDER,)
