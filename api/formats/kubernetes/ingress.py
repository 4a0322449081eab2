"""Translates Kubernetes Ingresses into routes on the apps behind their Services. Pure.

Annotations of ingress-nginx, and the allow lists and basic auth of other controllers, become route settings wherever an
equivalent exists. ingress_annotations.py handles all other annotations.

Source: ingress-nginx, "Annotations" of the user guide.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.kubernetes.external_auth import translate_external_auth
from api.formats.kubernetes.ingress_annotations import (
    NGINX,
    check_untranslated_annotation,
    make_annotation_refusal,
    strip_controller_prefix,
)
from api.formats.kubernetes.objects import IngressPath, IngressSettings
from api.formats.traefik_route_defaults import TRAEFIK_DEFAULTS
from consensus.model.http_route import AUTO, OFF, WILDCARD, Redirect, normalize_domain_to_ascii
from consensus.model.namespace import make_valid_name

VERSION = "networking.k8s.io/v1"
"""The only supported API version. Earlier ones refer to services differently, and Kubernetes 1.22 removed them."""
Route = tuple[str, dict[str, Any]]
"""An app's name, and the fields of one of its routes."""
BackendResolver = Callable[[str, int | str | None], tuple[str, int]]
"""A function that resolves a Service and port to an app and container port. It may raise ValueError."""
_TRAEFIK = "traefik.ingress.kubernetes.io/router."
_SCHEMES = {"HTTP": "http", "AUTO_HTTP": "http", "HTTPS": "https", "GRPC": "h2c", "GRPCS": "https"}
_ALLOW_LISTS = (
    "allowlist-source-range", "whitelist-source-range", "allow-list", "whitelist", "inbound-cidrs", "ip_allowlist",
    "ip_whitelist",
)  # fmt: skip
_BASIC_AUTH_SECRET_KEYS = {
    "ingress.kubernetes.io/auth-secret": "auth",
    "haproxy-ingress.github.io/auth-secret": "auth",
    "nginx.org/basic-auth-secret": "htpasswd",
}
"""Other controllers' annotations that name a Secret, mapped to the key that holds the ``htpasswd`` lines."""
_ONLY_HTTPS = {"force-ssl-redirect": "true", "redirect-to-https": "true", "allow-http": "false", "protocols": "https"}
_REDIRECTS: Mapping[str, tuple[str, ...]] = {
    "temporal-redirect": ("302", "301", "303", "307"),
    "permanent-redirect": ("301", "302", "303", "307", "308"),
}
"""The redirect annotations, each with its allowed status codes. The first code is the default."""
_PATTERN = re.compile(r"(?P<path>/[A-Za-z0-9._~!&',;=:@%/+-]*?)(\(/\|\$\)\(\.\*\)|/?\??\(\.\*\)|/?\.\*|/?\$)?")
"""Parses an ingress-nginx path pattern. For example, ``/api(/|$)(.*)`` means everything under ``/api``."""


def translate_ingress(
    place: str, spec: IngressSettings, annotations: Mapping[str, Any], target: BackendResolver, notes: list[DeployNote]
) -> Iterator[Route]:
    """Yield the routes that the Ingress at `place` describes."""
    given = {name: str(value) for name, value in annotations.items()}
    settings = _translate_annotations(place, given, notes)
    is_for_traefik = _is_for_traefik(spec, given)
    if is_for_traefik:
        settings = {**TRAEFIK_DEFAULTS, **settings}
    redirect = _translate_redirect(place, given, notes)
    if redirect is not None:
        # ingress-nginx sends the redirect before any other setting takes effect.
        settings = {}
    secure = {host for each in spec.tls or () for host in each.hosts or ()}
    secure_everywhere = (
        any(not each.hosts for each in spec.tls or ())
        or any(_forces_https(annotation, value) for annotation, value in given.items())
        or given.get(f"{_TRAEFIK}tls") == "true"
        or "secure" in given.get(f"{_TRAEFIK}entrypoints", "")
    )
    if spec.default_backend is not None:
        notes.append(DeployNote(f"{place}.defaultBackend", "ignored: each domain needs a rule of its own"))
    for i, rule in enumerate(spec.rules or ()):
        where = f"{place}.rules[{i}]"
        if not rule.host:
            notes.append(
                DeployNote(f"{where}.host", "required, such as shop.example.com: a route has a domain", refused=True)
            )
            continue
        is_secure = secure_everywhere or rule.host in secure or f"*.{rule.host.partition('.')[2]}" in secure
        common = {**settings, "domain": rule.host, "tls": AUTO if is_secure else OFF}
        for j, path in enumerate(() if rule.http is None else rule.http.paths):
            try:
                app, fields = _translate_ingress_path(path, given, target)
                if _matches_partial_path_segment(path, prefix := fields["path"], is_for_traefik=is_for_traefik):
                    message = f"gets {prefix} and {prefix}/…, but not {prefix}v2 as with its controller"
                    notes.append(DeployNote(f"{where}.paths[{j}]", message))
                if redirect is not None:
                    fields = {name: value for name, value in fields.items() if name in ("path", "exact")}
                    fields["redirect"] = redirect.for_exact_path(fields["path"]) if "exact" in fields else redirect
                yield app, common | fields
                yield from ((app, more) for more in _list_alias_and_redirect_routes(rule.host, common, fields, given))
            except ValueError as error:
                notes.append(DeployNote(f"{where}.paths[{j}]", str(error), refused=True))


def _is_for_traefik(spec: IngressSettings, given: Mapping[str, str]) -> bool:
    named = spec.ingress_class_name or given.get("kubernetes.io/ingress.class")
    return "traefik" in named if named else any(annotation.startswith("traefik.") for annotation in given)


def _matches_partial_path_segment(path: IngressPath, prefix: str, *, is_for_traefik: bool) -> bool:
    """Return whether the controller would also match `/apiv2` for `/api`. Traefik does so even for type Prefix."""
    if prefix == "/" or path.path_type == "Exact" or (path.path_type == "Prefix" and not is_for_traefik):
        return False
    return (path.path or "").removeprefix(prefix) in ("", "(.*)", ".*", "/?(.*)")


def _translate_ingress_path(path: IngressPath, given: Mapping[str, str], target: BackendResolver) -> Route:
    """Return the app and the path-specific route fields for one Ingress path. Raises ValueError."""
    service = path.backend.service
    if service is None:
        raise ValueError("expected `backend.service`")
    app, port = target(service.name, service.port.number or service.port.name)
    wanted, rewritten = path.path or "/", given.get(f"{NGINX}rewrite-target")
    pattern = _PATTERN.fullmatch(wanted)
    if pattern is None or (pattern[2] and path.path_type in ("Exact", "Prefix")):
        raise ValueError(f"expected a path such as /api, got {wanted!r}: patterns are not supported")
    is_exact = path.path_type == "Exact"
    prefix = wanted if is_exact else pattern["path"].rstrip("/") or "/"
    fields: dict[str, Any] = {"path": prefix, "port": port, **({"exact": True} if is_exact else {})}
    if rewritten is not None:
        if not re.fullmatch(r"/?(\$[12])?", rewritten):
            raise ValueError(f"the annotation {NGINX}rewrite-target: expected / or /$2, got {rewritten!r}")
        fields["strip_path"] = prefix != "/"
    return app, fields


def _list_alias_and_redirect_routes(
    domain: str, common: Mapping[str, Any], fields: Mapping[str, Any], given: Mapping[str, str]
) -> Iterator[dict[str, Any]]:
    """Yield the extra routes that annotations add for `domain`: aliases and redirects. Raises ValueError."""
    aliases = given.get(f"{NGINX}server-alias", "").replace(",", " ").split()
    for alias in aliases:
        yield {**common, **fields, "domain": alias}
    if fields["path"] != "/":
        return
    tls, scheme = common["tls"], "http" if common["tls"] == OFF else "https"
    if root := given.get(f"{NGINX}app-root"):
        for name in (domain, *aliases):
            if not root.startswith("/") or name.startswith(WILDCARD):
                raise ValueError(f"the annotation {NGINX}app-root: expected a path and a host without *, got {root!r}")
            redirect = Redirect(to=f"{scheme}://{name}{root}", status=302, keep_path=False)
            yield {"domain": name, "exact": True, "tls": tls, "redirect": redirect}
    if _is_annotation_true(given, "from-to-www-redirect"):
        other = domain.removeprefix("www.") if domain.startswith("www.") else f"www.{domain}"
        yield {"domain": other, "tls": tls, "redirect": f"{scheme}://{domain}"}


def _translate_redirect(place: str, given: Mapping[str, str], notes: list[DeployNote]) -> Redirect | None:
    """Return the redirect that annotations apply to all requests, if any. A temporary redirect takes precedence."""
    for name, statuses in _REDIRECTS.items():
        if address := given.get(NGINX + name):
            where = f"{place}.annotations.{NGINX}{name}"
            to = address.removesuffix("$request_uri")
            if "$" in to:
                expected = f"expected an address without variables, except $request_uri at its end, got {address!r}"
                notes.append(DeployNote(where, expected, refused=True))
            status = given.get(f"{NGINX}{name}-code", statuses[0])
            if status not in statuses:
                *others, last = sorted(statuses)
                expected = f"expected {', '.join(others)} or {last}, got {status!r}"
                notes.append(DeployNote(f"{where}-code", expected, refused=True))
                return None
            return Redirect(to=to, status=int(status), keep_path=to != address)
    return None


def _is_annotation_true(given: Mapping[str, str], name: str) -> bool:
    return given.get(NGINX + name, "").lower() == "true"


def _forces_https(annotation: str, value: str) -> bool:
    return _ONLY_HTTPS.get(strip_controller_prefix(annotation) or "") == value.lower()


def _translate_annotations(place: str, given: Mapping[str, str], notes: list[DeployNote]) -> dict[str, Any]:
    """Return the fields that the Ingress's annotations set on all its routes."""
    settings, others = translate_external_auth(place, given, notes)
    for annotation, value in others.items():
        where = f"{place}.annotations.{annotation}"
        fields = _translate_access_control(annotation, value, given)
        if fields is not None:
            if any(settings.setdefault(name, each) != each for name, each in fields.items()):
                notes.append(make_annotation_refusal(where, "another annotation has a different value"))
            continue
        if annotation.startswith(NGINX):
            fields = _translate_nginx_annotation(where, annotation.removeprefix(NGINX), value, notes)
        if fields is not None:
            settings |= fields
        elif not _forces_https(annotation, value) and (note := check_untranslated_annotation(where, annotation, value)):
            notes.append(note)
    return settings


def _translate_access_control(annotation: str, value: str, given: Mapping[str, str]) -> dict[str, Any] | None:
    """Translate any controller's allow list or basic auth annotation into route fields; None for other annotations."""
    prefix, name = annotation.partition("/")[0], strip_controller_prefix(annotation)
    if name in _ALLOW_LISTS and value.strip():
        return {"allow_from": value.replace(",", " ").split() or [value]}
    if name == "auth-type" and value == "basic" and given.get(f"{prefix}/auth-secret"):
        annotation, value = f"{prefix}/auth-secret", given[f"{prefix}/auth-secret"]
        if annotation.startswith(NGINX):
            return {"basic_auth": make_valid_name(f"{value.rpartition('/')[2]}.auth")}
    if annotation in _BASIC_AUTH_SECRET_KEYS and value:
        return {"basic_auth": make_valid_name(f"{value.rpartition('/')[2]}.{_BASIC_AUTH_SECRET_KEYS[annotation]}")}
    return None


def _translate_nginx_annotation(where: str, name: str, value: str, notes: list[DeployNote]) -> dict[str, Any] | None:
    """Translate an ingress-nginx annotation into route fields, or return None if routes have no equivalent."""
    match name:
        case "ssl-redirect":
            return {"keep_http": value.lower() == "false"}
        case "proxy-body-size":
            return {} if value in ("0", "") else {"max_body": value}
        case "proxy-read-timeout":
            return {"timeout": value}
        case "affinity" if value == "cookie":
            return {"sticky": True}
        case "backend-protocol" if value.upper() in _SCHEMES:
            return {"scheme": _SCHEMES[value.upper()]}
        case "backend-protocol":
            notes.append(DeployNote(where, f"not supported: {value!r}", refused=True))
        case "ssl-passthrough" if value.lower() == "true":
            notes.append(DeployNote(where, "the node terminates TLS, and opens another TLS connection to the app"))
            return {"scheme": "https"}
        case "ssl-passthrough" | "auth-secret":
            pass
        case "auth-secret-type" if value == "auth-file":
            pass
        case "rewrite-target" | "force-ssl-redirect" | "from-to-www-redirect" | "server-alias" | "app-root":
            pass  # handled for each path
        case _ if name.removesuffix("-code") not in _REDIRECTS:
            return None
    return {}


def deduplicate_routes(routes: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Deduplicate routes by domain and path, since many Ingresses repeat a path with a trailing slash.

    The route with the most access controls wins.
    """
    result: dict[tuple[str, str, bool], dict[str, Any]] = {}
    for fields in routes:
        key = normalize_domain_to_ascii(fields["domain"]), fields.get("path", "/"), fields.get("exact", False)
        if _count_access_controls(fields) > _count_access_controls(result.setdefault(key, fields)):
            result[key] = fields
    return list(result.values())


def _count_access_controls(fields: Mapping[str, Any]) -> int:
    return ("basic_auth" in fields) + ("allow_from" in fields) + ("login" in fields)
