"""API routes for network policies, which restrict network traffic to and from containers."""

from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from api.resources.listing import ListEndpointSpec
from api.views.network_policy import NetworkPolicyItem, make_network_policy_item
from consensus.commands import CreateNetworkPolicy, DeleteNetworkPolicy, UpdateNetworkPolicy
from consensus.model.network_policy import NetworkPolicy

NETWORK_POLICY = declare_crud_resource(
    NetworkPolicy,
    about="Manage network policies, which restrict container traffic.",
    columns={
        "NAME": "name",
        "NAMESPACE": "namespace",
        "SELECTOR": "selector",
        "CLOSES": "policy_types",
        "CONTAINERS": "containers.count",
    },
    path="/security/network-policies",
    listing=ListEndpointSpec("policies", NetworkPolicyItem),
    item=lambda context, policy: make_network_policy_item(context.state, policy),
)
ROUTES = make_crud_routes(NETWORK_POLICY, CreateNetworkPolicy, UpdateNetworkPolicy, DeleteNetworkPolicy)
RESOURCE_TYPES = (NETWORK_POLICY,)
