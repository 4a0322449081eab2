"""API routes for security policies, which restrict the images that may run."""

from msgspec.structs import replace

from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from api.resources.listing import ListEndpointSpec
from api.views.security_policy import SecurityPolicyItem, make_security_policy_item
from consensus.commands import CreateSecurityPolicy, DeleteSecurityPolicy, UpdateSecurityPolicy
from consensus.model.security_policy import BUILT_IN, DEFAULT, SecurityPolicy
from consensus.store.state import State


def _map_policies_including_builtin(state: State) -> dict[str, SecurityPolicy]:
    return {DEFAULT: BUILT_IN, **state.image_policies}


SECURITY_POLICY = replace(
    declare_crud_resource(
        SecurityPolicy,
        about="Manage security policies, which restrict the images that may run.",
        columns={
            "ID": "id",
            "MAX SEVERITY": "max_severity",
            "BLOCKED FROM": "block_on_severity",
            "REGISTRIES": "allowed_registries",
            "NAMESPACES": "namespaces",
            "ENFORCED": "enforce",
        },
        plural="security_policies",
        path="/security/policies",
        listing=ListEndpointSpec("policies", SecurityPolicyItem),
    ),
    has=lambda state, key: key in _map_policies_including_builtin(state),
    order=lambda state: sorted(_map_policies_including_builtin(state)),
    item=lambda context, key: make_security_policy_item(_map_policies_including_builtin(context.state)[key]),
)
ROUTES = make_crud_routes(SECURITY_POLICY, CreateSecurityPolicy, UpdateSecurityPolicy, DeleteSecurityPolicy)
RESOURCE_TYPES = (SECURITY_POLICY,)
