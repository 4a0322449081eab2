"""The API route that lists namespaces.

Namespaces are not stored in a table: a namespace exists as long as it contains at least one resource.
"""

from api.dispatch.resource_routes import make_list_route
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.views.namespace import NamespaceItem, count_rows_by_namespace
from consensus.authorization.access import Access

NAMESPACE = ResourceType(
    name="Namespace",
    plural="namespaces",
    permission="",
    access=Access.SELF,
    has=lambda state, key: key in count_rows_by_namespace(state),
    order=lambda state: sorted(count_rows_by_namespace(state)),
    item=lambda context, key: context.namespaces[key],
    visible=lambda context, key: key in context.namespaces,
    listing=ListEndpointSpec("namespaces", NamespaceItem),
)


ROUTES = (
    make_list_route(
        NAMESPACE,
        "/namespaces",
        "namespaces.list_namespaces",
        "List the namespaces that you may see, with the numbers of their objects.",
    ),
)
RESOURCE_TYPES = (NAMESPACE,)
