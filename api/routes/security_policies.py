"""API routes for security policies, which restrict the images that may run."""

from __future__ import annotations

from msgspec.structs import replace

from api.dispatch.plain_noun import declare_plain_noun, make_plain_routes
from api.resources.listing import Listing
from api.views.security_policy import SecurityPolicyItem, security_policy_item
from consensus.commands import CreateSecurityPolicy, DeleteSecurityPolicy, UpdateSecurityPolicy
from consensus.model.security_policy import BUILT_IN, DEFAULT, SecurityPolicy
from consensus.store.state import State


def _known(state: State) -> dict[str, SecurityPolicy]:
    return {DEFAULT: BUILT_IN, **state.image_policies}


SECURITY_POLICY = replace(
    declare_plain_noun(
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
        listing=Listing("policies", SecurityPolicyItem),
    ),
    has=lambda state, key: key in _known(state),
    order=lambda state: sorted(_known(state)),
    item=lambda context, key: security_policy_item(_known(context.state)[key]),
)
ROUTES = make_plain_routes(SECURITY_POLICY, CreateSecurityPolicy, UpdateSecurityPolicy, DeleteSecurityPolicy)
NOUNS = (SECURITY_POLICY,)
