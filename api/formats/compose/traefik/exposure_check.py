"""Ensures that routes translated from Traefik labels expose no more than Traefik did. Pure.

The two match requests differently. Traefik chooses a router by entry point and priority, and its `PathPrefix(/admin)`
also matches `/admin.php`. Hivemind chooses the route with the longest path, matching whole segments. In addition, the
requests of a router that got no route go to any other route that covers them.

The chosen router and the chosen route can change only at the paths that the rules name. Comparing them for a few sample
requests around each such path therefore covers all requests.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from consensus.model.http_route import OFF, WILDCARD, HttpRoute, Redirect, wildcard_of

EntryPointLane = tuple[str, bool]
"""A public entry point's name, and whether the connection uses TLS.

This pair is called a lane. Only routers in the same lane compete for a request.
"""
TOP_PRIORITY = 2**64
"""A priority higher than that of any HTTP router."""
_UNMATCHED_SUFFIX = "\0"
"""A path suffix that no rule contains, used to build sample request paths."""
_EXPLICIT_ROUTES_HINT = "set the routes by `x-hivemind: {routes: …}`"


class RouterRequestMatch(Struct, frozen=True, kw_only=True):
    """A set of requests that a Traefik router may match, with the router's access controls.

    Attributes:
        service: the compose service that gets the requests. If the router targets a Traefik service of another
            container, that service's name instead.
        domain: the matched domain; None for any domain.
        guards: the names of the middlewares and TLS options that may reject clients.
        edits: the names of the middlewares that change paths or headers in a way that may protect the service.
        redirected: the lanes, or (entry point, TLS) pairs, in which the requests are redirected to HTTPS.
        is_certain: whether the router definitely matches these requests, and was translated into a route.
    """

    where: str
    service: str = ""
    domain: str | None = None
    path: str = "/"
    is_exact: bool = False
    priority: int
    guards: frozenset[str]
    edits: frozenset[str] = frozenset()
    lanes: frozenset[EntryPointLane]
    redirected: frozenset[EntryPointLane] = frozenset()
    is_certain: bool = False

    @property
    def name(self) -> str:
        return self.where.rpartition(".")[2]

    def matches_path(self, path: str) -> bool:
        return path == self.path if self.is_exact else path.startswith(self.path)


class TranslatedRoute(Struct, frozen=True):
    """A translated route, the Traefik router that it came from, and that router's extra routes for subpaths."""

    route: HttpRoute
    router: RouterRequestMatch
    details: tuple[HttpRoute, ...] = ()


def restrict_overlapping_routes(
    routes: Sequence[TranslatedRoute], claims: Sequence[RouterRequestMatch], notes: list[DeployNote]
) -> list[TranslatedRoute]:
    """Return `routes`, restricted wherever they would expose more than Traefik does.

    Where that is impossible, append a refusal to `notes`.
    """
    claims_by_domain: dict[str | None, list[RouterRequestMatch]] = defaultdict(list)
    routes_by_domain: dict[str, list[TranslatedRoute]] = defaultdict(list)
    for claim in claims:
        claims_by_domain[claim.domain].append(claim)
    for each in routes:
        routes_by_domain[each.route.domain].append(each)
    secure_only, added = set[TranslatedRoute](), dict[TranslatedRoute, None]()
    refusals: dict[str, DeployNote] = {}
    for domain in filter(None, list(claims_by_domain)):
        names = dict.fromkeys((domain, wildcard_of(domain)))
        rivals = [claim for name in (*names, None) for claim in claims_by_domain[name]]
        for path in _list_sample_paths(rivals):
            chosen = next(
                filter(None, (_find_longest_matching_route(routes_by_domain[name], path) for name in names)), None
            )
            if chosen is None or chosen.route.redirect is not None:
                continue
            route, matching = chosen.route, [claim for claim in rivals if claim.matches_path(path)]
            if route.keep_http and _find_stricter_router(chosen.router, matching, path, has_tls=False):
                secure_only.add(chosen)
            conflict = _find_stricter_router(chosen.router, matching, path, has_tls=route.tls != OFF)
            if conflict is None:
                continue
            is_bare = path == route.path and all(claim.where != chosen.router.where for claim in matching)
            if is_bare and not route.domain.startswith(WILDCARD):
                added[TranslatedRoute(_make_trailing_slash_redirect(route), chosen.router)] = None
            else:
                rival, problem = conflict
                shown = domain + path.removesuffix(_UNMATCHED_SUFFIX)
                message = (
                    f"router {chosen.router.name!r} would handle some requests to {shown}"
                    f" {problem}{_EXPLICIT_ROUTES_HINT}"
                )
                refusals.setdefault(rival.where, DeployNote(rival.where, message, refused=True))
    notes += refusals.values()
    notes += (note for note in _warn_about_partial_prefixes(claims, routes_by_domain) if not refusals)
    for where in sorted({each.router.where for each in secure_only}):
        notes.append(DeployNote(where, "plain HTTP is redirected to HTTPS, since Traefik guards it in another way"))
    for each in added:
        routes_by_domain[each.route.domain].append(each)
    closed = []
    for each in routes:
        keep_http = each.route.keep_http and each not in secure_only
        others = routes_by_domain[each.route.domain]
        # A subpath route takes requests only from its parent route, so it exposes nothing new.
        details = [
            one
            for one in each.details
            if _find_longest_matching_route(others, one.path if one.exact else f"{one.path}/{_UNMATCHED_SUFFIX}")
            is each
        ]
        closed += [TranslatedRoute(replace(one, keep_http=keep_http), each.router) for one in (each.route, *details)]
    return [*closed, *added]


def _warn_about_partial_prefixes(
    claims: Iterable[RouterRequestMatch], routes_by_domain: Mapping[str, Sequence[TranslatedRoute]]
) -> Iterator[DeployNote]:
    """Warn about each prefix such as `PathPrefix(/api)` that matches `/apiv2` in Traefik but not as a route."""
    prefixes = {(claim.where, claim.domain, claim.path): claim for claim in claims if not claim.is_exact}
    noted = set()
    for (where, domain, path), claim in prefixes.items():
        routes = routes_by_domain.get(domain or "", ())
        own, other = (
            _find_longest_matching_route(routes, path + "/" + _UNMATCHED_SUFFIX),
            _find_longest_matching_route(routes, path + _UNMATCHED_SUFFIX),
        )
        if path.endswith("/") or own is None or own.router.where != where or (where, path) in noted:
            continue
        if other is None or other.router.service != claim.service or replace(other.route, path=path) != own.route:
            noted.add((where, path))
            yield DeployNote(where, f"gets {path} and {path}/…, but not {path}v2 as in Traefik: name such paths, too")


def _list_sample_paths(claims: Iterable[RouterRequestMatch]) -> list[str]:
    """Return one sample path for each class of requests that routers or routes can distinguish."""
    paths = {claim.path.rstrip("/") for claim in claims}
    return sorted(
        {
            path + end
            for path in paths
            for end in ("/", f"/{_UNMATCHED_SUFFIX}", *(("", _UNMATCHED_SUFFIX) if path else ()))
        }
    )


def _find_longest_matching_route(routes: Iterable[TranslatedRoute], path: str) -> TranslatedRoute | None:
    having = (each for each in routes if each.route.has(path))
    return max(having, key=lambda each: (each.route.exact, len(each.route.path)), default=None)


def _find_stricter_router(
    own: RouterRequestMatch, matching: Sequence[RouterRequestMatch], path: str, *, has_tls: bool
) -> tuple[RouterRequestMatch, str] | None:
    """Return a router that Traefik may choose and that is stricter than `own`, and a description of the difference."""
    lanes = {lane for claim in matching for lane in claim.lanes if lane[1] == has_tls}
    if has_tls and not any(lane[1] for lane in own.lanes):
        # The route serves over HTTPS what the router served over plain HTTP.
        lanes |= own.lanes - own.redirected
    is_own = any(claim.where == own.where for claim in matching)
    for lane in sorted(lanes):
        winners = list(_list_top_priority_routers(matching, lane))
        # With `keep_http`, the route also replaces another router, in other lanes.
        is_own_lane = lane in own.lanes or own.lanes.isdisjoint(lanes)
        is_hidden = all(claim.service != own.service for claim in winners)
        for claim in winners:
            edits = claim.edits if claim.service == own.service else frozenset()
            if lost := (claim.guards | edits) - own.guards - own.edits:
                hint = "end a guarded PathPrefix with a slash, or " if path == claim.path + _UNMATCHED_SUFFIX else ""
                return claim, f"without {', '.join(sorted(lost))}; {hint}"
            # A header or a prefix may also grant access.
            if claim.service == own.service and lane not in claim.redirected and (added := own.edits - edits):
                return claim, f"with {', '.join(sorted(added))}, unlike Traefik; raise its priority, or "
            if lane in claim.redirected and is_own_lane:
                return claim, "that Traefik redirects to HTTPS; "
            is_whole = claim.is_exact or f"{path}/".startswith(f"{claim.path.rstrip('/')}/")
            # The other service may exist only to reject requests. A domain pattern usually targets other domains.
            diverts = is_hidden if claim.is_certain else claim.domain is not None and lane not in claim.redirected
            if diverts and is_whole and claim.service != own.service and is_own and is_own_lane:
                return claim, f"that Traefik gives to {claim.service}; raise its priority, or "
    return None


def _list_top_priority_routers(
    matching: Sequence[RouterRequestMatch], lane: EntryPointLane
) -> Iterator[RouterRequestMatch]:
    """Yield the routers that may receive a request. Traefik may choose any of those with equal priority."""
    present = [claim for claim in matching if lane in claim.lanes]
    # Older versions of Traefik have no wildcards in Host(…).
    certain = [claim for claim in present if claim.is_certain]
    named = [claim for claim in certain if not (claim.domain or "").startswith(WILDCARD)]
    least = max((claim.priority for claim in named or certain), default=-TOP_PRIORITY)
    return (claim for claim in present if claim.priority >= least)


def _make_trailing_slash_redirect(route: HttpRoute) -> HttpRoute:
    """Return an exact route that redirects `/a` to `/a/`.

    The route for `PathPrefix(/a/)` also matches `/a`, unlike Traefik. This redirect keeps that path from reaching the
    replicas.
    """
    redirect = Redirect(to=f"{route.address}/", status=307)
    return HttpRoute(domain=route.domain, path=route.path, exact=True, tls=route.tls, redirect=redirect)
