"""Turns Ingresses into routes of the apps behind their services. Pure.

Annotations of ingress-nginx become settings of the routes where these mean the same. An annotation is refused if
without it the app would be open to more clients, or get other paths; others are ignored. Notes name both.

Source: ingress-nginx, "Annotations" of the user guide.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from api.kubernetes.objects import IngressPath, IngressSettings
from api.stacks.notes import Note
from consensus.model.http_route import AUTO, OFF, WILDCARD, Redirect, ascii_domain
from consensus.model.namespace import name_from

VERSION = "networking.k8s.io/v1"
"""Earlier ones name services in another way. Kubernetes 1.22 removed them."""
Route = tuple[str, dict[str, Any]]
"""An app, and the fields of a route."""
Target = Callable[[str, int | str | None], tuple[str, int]]
"""Finds the app and the container port behind a port of a service. Raises ValueError."""
_NGINX = "nginx.ingress.kubernetes.io/"
_TRAEFIK = "traefik.ingress.kubernetes.io/router."
_SCHEMES = {"HTTP": "http", "AUTO_HTTP": "http", "HTTPS": "https", "GRPC": "h2c", "GRPCS": "https"}
_OF_OTHERS = re.compile(
    r"(.*\.)?(cert-manager\.io|external-dns\.alpha\.kubernetes\.io|argocd\.argoproj\.io|meta\.helm\.sh|helm\.sh)/.*"
    r"|kubernetes\.io/(ingress\.class|tls-acme)|kubectl\.kubernetes\.io/.*"
)
"""Annotations for programs that have no part in requests, or whose work the nodes do."""
_WITHOUT_EFFECT = frozenset((
    "auth-realm", "client-body-buffer-size", "proxy-body-size", "proxy-buffer-size", "proxy-buffering",
    "proxy-buffers-number", "proxy-connect-timeout", "proxy-http-version", "proxy-max-temp-file-size",
    "proxy-next-upstream", "proxy-request-buffering", "proxy-send-timeout", "ssl-redirect", "use-regex",
))  # fmt: skip
"""Those of ingress-nginx that tune it, or that others below take into account."""
_REDIRECTS: Mapping[str, tuple[str, ...]] = {
    "temporal-redirect": ("302", "301", "303", "307"),
    "permanent-redirect": ("301", "302", "303", "307", "308"),
}
"""With the status codes that each may have, beginning with its default."""
_GUARDS = frozenset(("canary", "denylist-source-range", "enable-modsecurity"))
_MAY_GUARD = re.compile(
    r"auth|allow-?list|allowed|white-?list|deny|black-?list|block|cidr|source-range|plugins|middleware|tls\.options"
    r"|modsecurity|waf|snippet|jwt|oidc|policies|client-ca|security-groups|/scheme\Z"
)
"""Words in the names of annotations by which controllers refuse clients."""
_GUARD_IN_SNIPPET = re.compile(r"\b(deny|auth_\w+|return)\b")
_PATTERN = re.compile(r"(?P<path>/[A-Za-z0-9._~!&',;=:@%/+-]*?)(\(/\|\$\)\(\.\*\)|/?\??\(\.\*\)|/?\.\*|/?\$)?")
"""A path as ingress-nginx reads it: ``/api(/|$)(.*)`` is everything below ``/api``."""


def ingress_routes(
    place: str, spec: IngressSettings, annotations: Mapping[str, Any], target: Target, notes: list[Note]
) -> Iterator[Route]:
    """The routes that the Ingress at `place` describes."""
    given = {name: str(value) for name, value in annotations.items()}
    settings = dict(_settings(place, given, notes))
    redirect = _redirect(place, given, notes)
    if redirect is not None:
        # ingress-nginx answers with it before all other settings have an effect.
        settings = {}
    secure = {host for each in spec.tls or () for host in each.hosts or ()}
    secure_everywhere = (
        any(not each.hosts for each in spec.tls or ())
        or _flag(given, "force-ssl-redirect")
        or given.get(f"{_TRAEFIK}tls") == "true"
        or "secure" in given.get(f"{_TRAEFIK}entrypoints", "")
    )
    if spec.default_backend is not None:
        notes.append(Note(f"{place}.defaultBackend", "ignored: each domain needs a rule of its own"))
    for i, rule in enumerate(spec.rules or ()):
        where = f"{place}.rules[{i}]"
        if not rule.host:
            notes.append(
                Note(f"{where}.host", "required, such as shop.example.com: a route has a domain", refused=True)
            )
            continue
        is_secure = secure_everywhere or rule.host in secure or f"*.{rule.host.partition('.')[2]}" in secure
        common = {**settings, "domain": rule.host, "tls": AUTO if is_secure else OFF}
        for j, path in enumerate(() if rule.http is None else rule.http.paths):
            try:
                app, fields = _route(path, given, target)
                if redirect is not None:
                    fields = {name: value for name, value in fields.items() if name in ("path", "exact")}
                    fields["redirect"] = redirect.of_path(fields["path"]) if "exact" in fields else redirect
                yield app, common | fields
                yield from ((app, more) for more in _more_domains(rule.host, common, fields, given))
            except ValueError as error:
                notes.append(Note(f"{where}.paths[{j}]", str(error), refused=True))


def _route(path: IngressPath, given: Mapping[str, str], target: Target) -> Route:
    """The fields that differ between paths. Raises ValueError."""
    service = path.backend.service
    if service is None:
        raise ValueError("expected `backend.service`")
    app, port = target(service.name, service.port.number or service.port.name)
    wanted, rewritten = path.path or "/", given.get(f"{_NGINX}rewrite-target")
    pattern = _PATTERN.fullmatch(wanted)
    if pattern is None or (pattern[2] and path.path_type in ("Exact", "Prefix")):
        raise ValueError(f"expected a path such as /api, got {wanted!r}: patterns are not supported")
    is_exact = path.path_type == "Exact"
    prefix = wanted if is_exact else pattern["path"].rstrip("/") or "/"
    fields: dict[str, Any] = {"path": prefix, "port": port, **({"exact": True} if is_exact else {})}
    if rewritten is not None:
        if not re.fullmatch(r"/?(\$[12])?", rewritten):
            raise ValueError(f"the annotation {_NGINX}rewrite-target: expected / or /$2, got {rewritten!r}")
        fields["strip_path"] = prefix != "/"
    return app, fields


def _more_domains(
    domain: str, common: Mapping[str, Any], fields: Mapping[str, Any], given: Mapping[str, str]
) -> Iterator[dict[str, Any]]:
    """The routes of the other names that annotations give to `domain`, and the redirects. Raises ValueError."""
    aliases = given.get(f"{_NGINX}server-alias", "").replace(",", " ").split()
    for alias in aliases:
        yield {**common, **fields, "domain": alias}
    if fields["path"] != "/":
        return
    tls, scheme = common["tls"], "http" if common["tls"] == OFF else "https"
    if root := given.get(f"{_NGINX}app-root"):
        for name in (domain, *aliases):
            if not root.startswith("/") or name.startswith(WILDCARD):
                raise ValueError(f"the annotation {_NGINX}app-root: expected a path and a host without *, got {root!r}")
            redirect = Redirect(to=f"{scheme}://{name}{root}", status=302, keep_path=False)
            yield {"domain": name, "exact": True, "tls": tls, "redirect": redirect}
    if _flag(given, "from-to-www-redirect"):
        other = domain.removeprefix("www.") if domain.startswith("www.") else f"www.{domain}"
        yield {"domain": other, "tls": tls, "redirect": f"{scheme}://{domain}"}


def _redirect(place: str, given: Mapping[str, str], notes: list[Note]) -> Redirect | None:
    """The redirect that answers all requests. A temporary one goes first."""
    for name, statuses in _REDIRECTS.items():
        if address := given.get(_NGINX + name):
            where = f"{place}.annotations.{_NGINX}{name}"
            to = address.removesuffix("$request_uri")
            if "$" in to:
                expected = f"expected an address without variables, except $request_uri at its end, got {address!r}"
                notes.append(Note(where, expected, refused=True))
            status = given.get(f"{_NGINX}{name}-code", statuses[0])
            if status not in statuses:
                *others, last = sorted(statuses)
                expected = f"expected {', '.join(others)} or {last}, got {status!r}"
                notes.append(Note(f"{where}-code", expected, refused=True))
                return None
            return Redirect(to=to, status=int(status), keep_path=to != address)
    return None


def _flag(given: Mapping[str, str], name: str) -> bool:
    return given.get(_NGINX + name, "").lower() == "true"


def _settings(place: str, given: Mapping[str, str], notes: list[Note]) -> Iterator[tuple[str, Any]]:
    """The fields of all routes that follow from annotations."""
    for annotation, value in given.items():
        where = f"{place}.annotations.{annotation}"
        is_foreign = not annotation.startswith(_NGINX) and not _OF_OTHERS.fullmatch(annotation)
        if is_foreign and _MAY_GUARD.search(annotation):
            notes.append(Note(where, "not supported, and may protect the app", refused=True))
        elif not annotation.startswith((_NGINX, _TRAEFIK)) and not _OF_OTHERS.fullmatch(annotation):
            notes.append(Note(where, "ignored"))
        if not annotation.startswith(_NGINX):
            continue
        name = annotation.removeprefix(_NGINX)
        match name:
            case "ssl-redirect":
                yield "keep_http", value.lower() == "false"
            case "proxy-body-size" if value not in ("0", ""):
                yield "max_body", value
            case "proxy-read-timeout":
                yield "timeout", value
            case "affinity" if value == "cookie":
                yield "sticky", True
            case "whitelist-source-range" | "allowlist-source-range":
                yield "allow_from", [each.strip() for each in value.split(",") if each.strip()]
            case "backend-protocol" if value.upper() in _SCHEMES:
                yield "scheme", _SCHEMES[value.upper()]
            case "ssl-passthrough" if value.lower() == "true":
                yield "scheme", "https"
                notes.append(Note(where, "the node ends TLS, and opens another TLS connection to the app"))
            case "ssl-passthrough":
                pass
            case "auth-type" if value == "basic":
                secret = given.get(f"{_NGINX}auth-secret", "").rpartition("/")[2]
                yield "basic_auth", name_from(f"{secret}.auth")
            case "auth-secret":
                pass
            case "auth-secret-type" if value == "auth-file":
                pass
            case "rewrite-target" | "force-ssl-redirect" | "from-to-www-redirect" | "server-alias" | "app-root":
                pass  # ingress_routes
            case _ if name.removesuffix("-code") in _REDIRECTS:
                pass  # _redirect
            case _ if name.startswith("session-cookie-") or name in _WITHOUT_EFFECT:
                pass
            case _ if name.endswith("-snippet") and not _GUARD_IN_SNIPPET.search(value):
                notes.append(Note(where, "ignored"))
            case _ if name in _GUARDS or name.startswith("auth-") or name.endswith("-snippet"):
                notes.append(Note(where, "not supported, and may protect the app", refused=True))
            case _ if _MAY_GUARD.search(name):
                notes.append(Note(where, "not supported, and may protect the app", refused=True))
            case "backend-protocol":
                notes.append(Note(where, f"not supported: {value!r}", refused=True))
            case _:
                notes.append(Note(where, "ignored"))


def merged(routes: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """One route for each domain and path: many Ingresses repeat a path with a slash at its end."""
    result: dict[tuple[str, str, bool], dict[str, Any]] = {}
    for fields in routes:
        key = ascii_domain(fields["domain"]), fields.get("path", "/"), fields.get("exact", False)
        result.setdefault(key, fields)
    return list(result.values())
