"""Namespaces: list. They have no table, because a namespace exists while it contains a row."""

from __future__ import annotations

from api.auth.access import Access
from api.dispatch.call import Call
from api.http.responses import Response
from api.resources.listing import Listing
from api.resources.noun import Noun
from api.resources.route import Route
from api.views.namespace import NamespaceItem, rows_by_namespace

NAMESPACE = Noun(
    name="Namespace",
    plural="namespaces",
    permission="",
    access=Access.SELF,
    has=lambda state, key: key in rows_by_namespace(state),
    order=lambda state: sorted(rows_by_namespace(state)),
    item=lambda context, key: context.namespaces[key],
    visible=lambda context, key: key in context.namespaces,
    listing=Listing("namespaces", NamespaceItem),
)


async def list_namespaces(call: Call) -> Response:
    """List the namespaces that you may see, with the numbers of their objects."""
    return await call.list_rows(NAMESPACE)


ROUTES = (
    Route(
        method="GET",
        path="/namespaces",
        access=Access.SELF,
        handler=list_namespaces,
        listing=NAMESPACE.listing,
    ),
)
NOUNS = (NAMESPACE,)
