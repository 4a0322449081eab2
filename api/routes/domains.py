"""API routes to list and get domains, and to set their maintenance pages.

Domains have no table of their own, because they are derived from the routes of apps.
"""

from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import InvalidRequest, NotFound
from api.http.parameter import NAMESPACE
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.views.domain import (
    DomainDetail,
    DomainItem,
    DomainRoutes,
    list_domain_names,
    make_domain_detail,
    make_domain_item,
)
from api.views.env_redaction import without_env_values
from consensus.authorization.access import VIEW_ENV, Access
from consensus.commands import SetDomainPage
from consensus.model.domain_page import MAX_PAGE_BYTES
from consensus.model.http_route import normalize_domain_to_ascii
from consensus.queries.network.domains import get_api_domain


def _make_domain_item(context: ReadContext, key: str) -> DomainItem:
    return make_domain_item(context.state, key, context.routes_by_domain[key], context.now_s)


def _make_domain_detail(context: ReadContext, key: str) -> DomainDetail:
    return _hide_headers(context, make_domain_detail(context.state, key, context.routes_by_domain[key], context.now_s))


def _hide_headers(context: ReadContext, detail: DomainDetail) -> DomainDetail:
    """Hide the request headers of the routes whose namespace's variables the client may not see."""
    allowed = context.identity.get_allowed_namespaces(VIEW_ENV)
    routes = [route if allowed.holds(route.namespace) else without_env_values(route) for route in detail.routes]
    return replace(detail, routes=routes)


DOMAIN = ResourceType(
    name="Domain",
    plural="domains",
    permission="",
    access=Access.SELF,
    has=lambda state, key: key in state.apps_by_domain or key == get_api_domain(state),
    order=lambda state: sorted(filter(None, {*state.apps_by_domain, get_api_domain(state)})),
    item=_make_domain_item,
    detail=_make_domain_detail,
    visible=lambda context, key: key in context.routes_by_domain,
    listing=ListEndpointSpec("domains", DomainItem),
    type=DomainDetail,
)


async def list_domains(call: Call) -> Response:
    """List the domains of the apps that you can view.

    With `namespace`, apps in other namespaces that share these domains are omitted.
    """
    context, namespace = call.read_context, call.query.text(NAMESPACE.name)
    state = context.state

    def find_routes(domain: str) -> DomainRoutes:
        return [each for each in context.routes_by_domain[domain] if namespace in (None, each[0].spec.namespace)]

    def item(domain: str) -> DomainItem:
        return make_domain_item(state, domain, find_routes(domain), context.now_s)

    return await call.paginate(
        list_domain_names(state, call.identity.get_allowed_namespaces(get_read_permission("apps")), namespace), item
    )


def _make_domain_not_found(domain: str) -> NotFound:
    return NotFound(f"there is no domain {domain!r}: no app that you may see has a route for it")


async def get_domain(call: Call) -> Response:
    """Get a domain with its routes, its certificate, and the nodes that serve it."""
    context, domain = call.read_context, normalize_domain_to_ascii(call.path["domain"])
    if domain not in context.routes_by_domain:
        raise _make_domain_not_found(domain)
    return Response(_make_domain_detail(context, domain))


class PageBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A change to a domain's maintenance mode or page. A null field is left unchanged.

    Attributes:
        maintenance: whether all requests get the page with status 503, even if replicas are running.
        page: the HTML that visitors get while no replica responds, and during maintenance; "" for the built-in page.
    """

    maintenance: bool | None = None
    page: str | None = None


async def update_domain(call: Call) -> Response:
    """Set a domain's maintenance mode or its maintenance page.

    The change applies to all of the domain's apps that you can view.
    """
    domain, body = normalize_domain_to_ascii(call.path["domain"]), await call.decode_body(PageBody)
    routed = call.read_context.routes_by_domain.get(domain, ())
    apps = {app.name: app for app, _ in routed}
    if not apps:
        raise _make_domain_not_found(domain)
    for app in apps.values():
        call.require_permission_in_namespace(app.spec.namespace)
    if (size := len((body.page or "").encode())) > MAX_PAGE_BYTES:
        raise InvalidRequest(f"page: expected at most {MAX_PAGE_BYTES} bytes, got {size}: link to large images")
    await call.propose(SetDomainPage(domain, tuple(apps), body.page, body.maintenance))
    context = call.read_context
    return Response(
        _hide_headers(
            context,
            make_domain_detail(context.state, domain, context.routes_by_domain.get(domain, routed), context.now_s),
        )
    )


ROUTES = (
    Route(method="GET", path="/domains", access=Access.SELF, handler=list_domains, listing=DOMAIN.listing),
    Route(method="GET", path="/domains/{domain}", access=Access.SELF, handler=get_domain, answer=DomainDetail),
    Route(
        method="PATCH",
        path="/domains/{domain}",
        access=Access.OPERATE,
        permission="apps:update",
        handler=update_domain,
        body=PageBody,
        sifted=True,
        answer=DomainDetail,
    ),
)
RESOURCE_TYPES = (DOMAIN,)
