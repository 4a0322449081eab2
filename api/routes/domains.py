"""Domains: list, get. They have no table, because they follow from the routes of apps."""

from __future__ import annotations

from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.parameter import NAMESPACE
from api.http.responses import Response
from api.resources.listing import Listing
from api.resources.names import get_read_need
from api.resources.noun import Noun, ReadContext
from api.resources.route import Route
from api.views.domain import DomainDetail, DomainItem, Routed, domain_detail, domain_item, list_domain_names
from consensus.model.http_route import ascii_domain
from consensus.queries.domains import get_api_domain
from consensus.rights.access import Access


def _item(context: ReadContext, key: str) -> DomainItem:
    return domain_item(context.state, key, context.domains[key], context.now_s)


def _detail(context: ReadContext, key: str) -> DomainDetail:
    return domain_detail(context.state, key, context.domains[key], context.now_s)


DOMAIN = Noun(
    name="Domain",
    plural="domains",
    permission="",
    access=Access.SELF,
    has=lambda state, key: key in state.apps_by_domain or key == get_api_domain(state),
    order=lambda state: sorted(filter(None, {*state.apps_by_domain, get_api_domain(state)})),
    item=_item,
    detail=_detail,
    visible=lambda context, key: key in context.domains,
    listing=Listing("domains", DomainItem),
    type=DomainDetail,
)


async def list_domains(call: Call) -> Response:
    """List the domains of the apps that you may see. With `namespace`, other apps of these domains are left out."""
    context, namespace = call.read_context, call.query.text(NAMESPACE.name)
    state = context.state

    def find_routes(domain: str) -> Routed:
        return [each for each in context.domains[domain] if namespace in (None, each[0].spec.namespace)]

    def item(domain: str) -> DomainItem:
        return domain_item(state, domain, find_routes(domain), context.now_s)

    return await call.paginate(list_domain_names(state, call.identity.reach(get_read_need("apps")), namespace), item)


async def get_domain(call: Call) -> Response:
    """Get a domain with its routes, its certificate, and the nodes that answer it."""
    context, domain = call.read_context, ascii_domain(call.path["domain"])
    if domain not in context.domains:
        raise NotFound(f"there is no domain {domain!r}: no app that you may see has a route for it")
    return Response(_detail(context, domain))


ROUTES = (
    Route(method="GET", path="/domains", access=Access.SELF, handler=list_domains, listing=DOMAIN.listing),
    Route(method="GET", path="/domains/{domain}", access=Access.SELF, handler=get_domain, answer=DomainDetail),
)
NOUNS = (DOMAIN,)
