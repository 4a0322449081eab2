"""Selects the TLS certificate that serves a domain.

`tls: auto` uses the first of the following that exists:

1. an uploaded certificate in the app's namespace whose name is the domain;
2. the latest-expiring uploaded certificate in that namespace that is valid for the domain;
3. the certificate that the leader obtains automatically for the domain.

The domain of the dashboard and the API uses the default namespace and skips step 2. An uploaded certificate can
therefore serve that domain only if it is named after it, and only admins may upload such a certificate.
"""

from collections.abc import Iterable, Iterator, Mapping

from consensus.model.certificate import Certificate
from consensus.model.http_route import AUTO, OFF, HttpRoute, wildcard_of
from consensus.model.namespace import DEFAULT, split, strip_namespace
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.network.domains import get_api_domain
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
from consensus.store.tables import list_keys_by_name


class CertificateIndex:
    """An index for finding certificates by domain. Create a new one whenever the certificates table changes."""

    def __init__(self, certificates: Mapping[str, Certificate]) -> None:
        self._named: dict[tuple[str, str], str] = {}
        self._obtained: dict[str, str] = {}
        self._covering: dict[tuple[str, str], str] = {}
        uploaded = []
        for key, row in certificates.items():
            if row.source == "uploaded":
                uploaded.append((_get_expiry_s(row), key, row))
            else:
                self._obtained[strip_namespace(key)] = key
        for _, key, row in sorted(uploaded, key=lambda one: one[:2]):
            self._named[row.namespace, strip_namespace(key)] = key
            for domain in row.issued.domains if row.issued else ():
                self._covering[row.namespace, domain] = key

    def find_uploaded_route_certificate(self, namespace: str, domain: str, tls: str) -> str | None:
        """Return the key of the uploaded certificate that a route of an app in `namespace` uses.

        Returns None if there is no such certificate, or if `tls` is `off`.

        Args:
            tls: the route's setting: `auto`, `off` or the name of a certificate.
        """
        if tls == OFF:
            return None
        if tls != AUTO:
            given, name = split(tls)
            return self._named.get((namespace, name)) if given in (None, namespace) else None
        return (
            self._named.get((namespace, domain))
            or self._covering.get((namespace, domain))
            or self._covering.get((namespace, wildcard_of(domain)))
        )

    def find_route_certificate(self, namespace: str, domain: str, tls: str) -> str | None:
        """Return the key of the certificate that a route uses, which may not have been issued yet.

        `tls` is the route's setting: `auto`, `off` or the name of a certificate.
        """
        return self.find_uploaded_route_certificate(namespace, domain, tls) or (
            self.find_auto_certificate(domain) if tls == AUTO else None
        )

    def find_api_certificate(self, domain: str) -> str | None:
        """Return the key of the certificate for the dashboard and the API at `domain`. It may not be issued yet."""
        return self._named.get((DEFAULT, domain)) or self.find_auto_certificate(domain)

    def find_auto_certificate(self, domain: str) -> str | None:
        """Return the key of the certificate that the leader obtains for `domain`."""
        return self._obtained.get(domain)


def make_certificate_index(state: State, domain: str, routes: Iterable[HttpRoute]) -> CertificateIndex:
    """Return an index of only the certificates that could serve `domain` with these routes."""
    names = {domain, *(strip_namespace(route.tls) for route in routes)}
    keys = [key for name in names for key in list_keys_by_name(state, "certificates", name)]
    keys += state.find(secondary_indexes.CERTIFICATES_BY_DOMAIN, domain, wildcard_of(domain))
    return CertificateIndex({key: state.certificates[key] for key in keys})


def _get_expiry_s(row: Certificate) -> float:
    return 0.0 if row.issued is None else row.issued.not_after_s


def has_uploaded_certificate(state: State, namespace: str, tls: str) -> bool:
    """Return whether `tls`, which is neither `auto` nor `off`, names an uploaded certificate of `namespace`."""
    given, name = split(tls)
    key = (
        find_row_key(make_namespace_lookup(state, "certificates"), namespace, name)
        if given in (None, namespace)
        else None
    )
    return key is not None and state.certificates[key].source == "uploaded"


def map_desired_domains(state: State, choice: CertificateIndex) -> Mapping[str, str]:
    """Return the domains for which the leader must obtain certificates.

    Each domain maps to the namespace of the first app that uses it.
    """
    domains: dict[str, str] = {}
    for domain, apps in state.apps_by_domain.items():
        for app in sorted(apps):
            namespace = state.apps[app].spec.namespace
            is_auto = any(route.tls == AUTO for route in _find_routes(state, app, domain))
            if is_auto and choice.find_uploaded_route_certificate(namespace, domain, AUTO) is None:
                domains.setdefault(domain, namespace)
    if (own := get_api_domain(state)) is not None and choice.find_api_certificate(own) == choice.find_auto_certificate(
        own
    ):
        domains[own] = DEFAULT
    return domains


def list_used_keys(state: State, choice: CertificateIndex) -> frozenset[str]:
    """Return the keys of the certificates that routes and the API's domain use."""
    keys = [
        choice.find_route_certificate(state.apps[app].spec.namespace, domain, route.tls)
        for domain, apps in state.apps_by_domain.items()
        for app in apps
        for route in _find_routes(state, app, domain)
    ]
    if (own := get_api_domain(state)) is not None:
        keys.append(choice.find_api_certificate(own))
    return frozenset(key for key in keys if key is not None)


def list_apps_needing_certificate(state: State, row: Certificate) -> list[str]:
    """Return the apps that would be left without a certificate if this one were deleted.

    The API is listed too if it depends on the certificate. Routes with `tls: auto` do not depend on an uploaded
    certificate, because the leader would obtain another.
    """
    name = strip_namespace(row.name)
    apps = {
        *state.apps_by_domain.get(name, ()),
        *state.find(secondary_indexes.APPS_BY_CERTIFICATE, (row.namespace, name)),
    }
    found = {
        app
        for app in apps
        for route in state.apps[app].spec.routes
        if name in (route.domain, strip_namespace(route.tls))
        and (route.tls != AUTO or row.source != "uploaded")
        and make_certificate_index(state, route.domain, [route]).find_route_certificate(
            state.apps[app].spec.namespace, route.domain, route.tls
        )
        == row.name
    }
    if (own := get_api_domain(state)) is not None:
        choice = make_certificate_index(state, own, [])
        if row.name == choice.find_api_certificate(own) == choice.find_auto_certificate(own):
            found.add("the dashboard and the API")
    return sorted(found)


def _find_routes(state: State, app: str, domain: str) -> Iterator[HttpRoute]:
    return (route for route in state.apps[app].spec.routes if route.domain == domain)
