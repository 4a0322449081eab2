"""Decides which Ingress controller annotations can safely be ignored. Pure.

A controller's annotation is accepted only if it is listed here, or if ingress.py translates it. Any other annotation
might enforce access control, so the Ingress is refused. Rate limits and CORS do not permanently exclude any client, and
are ignored with a warning.

Sources: the lists of annotations in the manuals of ingress-nginx, Traefik, the HAProxy Kubernetes Ingress Controller
and the AWS Load Balancer Controller. Other controllers use many of the same names.
"""

import re
from collections.abc import Mapping

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.traefik.static_config import StaticConfig

NGINX = "nginx.ingress.kubernetes.io/"
_CONTROLLER = re.compile(
    r"(?:[^/]*(?:ingress|nginx|haproxy|traefik|higress|apisix)[^/]*"
    r"|(?:[^/]*\.)?(?:konghq\.com|projectcontour\.io|getambassador\.io|f5\.com|citrix\.com|tailscale\.com"
    r"|route\.openshift\.io|networking\.gke\.io))/(?P<name>.*)"
    r"|kubernetes\.io/ingress\.(?P<own>.*)|zalando\.org/(?P<skipper>skipper.*)"
)
_NON_CONTROLLER_ANNOTATION = re.compile(
    r"(.*\.)?(cert-manager\.io|external-dns\.alpha\.kubernetes\.io|argocd\.argoproj\.io|meta\.helm\.sh|helm\.sh)/.*"
    r"|kubernetes\.io/(ingress\.class|tls-acme)|kubectl\.kubernetes\.io/.*"
    r"|ingress\.kubernetes\.io/(backends|(https-)?(forwarding-rule|target-proxy)|url-map|ssl-cert|static-ip)"
)
"""Annotations that are ignored silently.

They hold a controller's status, or belong to tools that handle no requests, or to tools such as cert-manager that
Hivemind replaces.
"""
_ACCESS_CONTROL_KEYWORDS = re.compile(
    r"auth(?!ors?\b)|allow-?list|allowed|white-?list|deny|black-?list|block|cidr|source-range|plugins|middleware"
    r"|tls\.options|modsecurity|waf|snippet|jwt|oidc|policies|client-ca|security-groups|/scheme\Z"
)
"""Keywords that suggest that an unknown controller's annotation enforces access control."""


def _make_name_regex(*names: str) -> str:
    """Build a regex from space-separated names, in which `*` matches any text.

    It is returned as a string because it is slow to compile.
    """
    return "|".join(re.escape(name).replace(r"\*", ".*") for name in " ".join(names).split())


_SILENTLY_IGNORED = _make_name_regex(
    "auth-realm client-body-buffer-size proxy-buffer-size proxy-buffering proxy-buffers-number proxy-connect-timeout",
    "proxy-http-version proxy-max-temp-file-size proxy-next-upstream proxy-request-buffering proxy-send-timeout",
    "session-cookie-* use-regex router.tls router.tls.certresolver router.tls.domains.*",
)
"""Tuning annotations that are ignored without a warning."""
_HARMLESS = _make_name_regex(
    # ingress-nginx, and controllers that share its names
    "affinity affinity-* app-root backend-protocol connection-proxy-header cors-* custom-headers custom-http-errors",
    "default-backend disable-proxy-intercept-errors enable-access-log enable-cors enable-custom-http-errors",
    "enable-global-auth enable-influxdb enable-opentelemetry enable-opentracing enable-rewrite-log fastcgi-*",
    "global-rate-limit* hsts* http2-push-preload influxdb-* limit-* load-balance mirror-* modsecurity-transaction-id",
    "opentelemetry-* opentracing-* preserve-trailing-slash proxy-body-size proxy-buffers proxy-busy-buffers-size",
    "proxy-cookie-* proxy-next-upstream-* proxy-read-timeout proxy-redirect-* proxy-ssl-* relative-redirects satisfy",
    "secure-backends server-alias service-upstream ssl-ciphers ssl-passthrough ssl-prefer-server-ciphers ssl-redirect*",
    "upstream-hash-by* upstream-vhost use-port-in-redirects x-forwarded-prefix canary-* from-to-www-redirect",
    "add-base-url base-url-scheme grpc-backend upstream-fail-timeout upstream-max-fails upstream-keepalive-*",
    "auth-cache-* auth-keepalive* auth-always-set-cookie auth-method auth-response-headers auth-signin*",
    "auth-tls-error-page auth-tls-pass-certificate-to-upstream auth-tls-verify-depth",
    # Traefik
    "router.priority router.rulesyntax router.observability.* router.respondingtimeouts.* service.nativelb",
    "service.nodeportlb service.passhostheader service.serversscheme service.serverstransport service.sticky.*",
    "frontend-entry-points pass-host-header preserve-host priority protocol redirect-entry-point redirect-permanent",
    "browser-xss-filter content-type-nosniff custom-response-headers force-hsts frame-deny ssl-proxy-headers",
    # HAProxy
    "abortonclose check check-* cookie-persistence* forwarded-for forwardfor pod-maxconn rate-limit-* request-capture*",
    "response-set-header scale-server-slots send-proxy-protocol server-ca server-crt server-proto server-ssl set-host",
    "src-ip-header standalone-backend timeout timeout-* balance balance-algorithm maxconn-server health-check-*",
    "disable_cookies termination hsts_header",
    # AWS Load Balancer Controller
    "backend-protocol-version certificate-arn group.name group.order healthcheck-* healthy-threshold-count",
    "ip-address-type listen-ports load-balancer-attributes load-balancer-name manage-backend-security-group-rules",
    "ssl-policy subnets success-codes tags target-group-attributes target-node-labels target-type",
    "unhealthy-threshold-count actions.ssl-redirect",
    # NGINX Ingress Controller of F5, Azure, Google, Kong, Contour
    "basic-auth-realm client-max-body-size fail-timeout grpc-services keepalive lb-method max-conns max-fails",
    "proxy-hide-headers proxy-pass-headers server-tokens ssl-services websocket-services",
    "appgw-ssl-certificate backend-hostname connection-draining* cookie-based-affinity health-probe-* request-timeout",
    "global-static-ip-name managed-certificates connect-timeout https-redirect-status-code read-timeout regex-priority",
    "request-buffering response-buffering retries strip-path write-timeout num-retries per-try-timeout",
    "response-timeout retry-on tls-minimum-protocol-version upstream-protocol.* websocket-routes",
)
_HARMLESS_VALUES: Mapping[str, str] = {
    "auth-tls-verify-client": "off",
    "auth-type": "none",
    "protocols": "https?( *, *https?)*",
    "rewrite-target": r"/?(\$[12])?",
    "router.pathmatcher": "PathPrefix",
    "scheme": "internet-facing",
    "allow-http": "true",
    **dict.fromkeys(("canary", "enable-modsecurity", "enable-owasp-core-rules", "use-private-ip"), "false"),
    **dict.fromkeys(("force-ssl-redirect", "redirect-to-https"), "false"),
}
"""Regexes for the harmless values of annotations that would restrict access with any other value."""
_HARMLESS_DIRECTIVES = re.compile(
    r"(add_header|more_set_headers|more_clear_headers|expires|etag|charset|gzip\w*|brotli\w*|server_tokens|access_log"
    r"|client_(max_)?body_\w+|client_header_\w+|large_client_header_buffers|keepalive_\w+|send_timeout|if|set"
    r"|chunked_transfer_encoding|sub_filter\w*|(proxy|grpc)_(\w+_timeout|\w*buffer\w*|http_version|hide_header"
    r"|cookie_\w+|redirect|cache_bypass|no_cache|max_temp_file_size)"
    r"|(proxy|grpc)_set_header\s+(upgrade|connection|host|origin|accept-encoding|x-real-ip|l5d-dst-override"
    r"|x-forwarded-(for|host|port|prefix|proto|scheme|server|ssl)))(?![\w-])",
    re.IGNORECASE,
)
"""nginx directives that restrict no access.

A directive that sets any other header may be there to stop clients from forging a login.
"""
_SNIPPET_LITERALS = re.compile(r"""(?<![^\s;{}(])(?:"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'|#[^\n]*)|\$\{\w+\}""")
"""Matches the quoted strings, comments and variables in an nginx snippet."""
_REFUSAL_HINT = f"remove it, and guard the app by {NGINX}allowlist-source-range or auth-type: basic if it needs that"


def strip_controller_prefix(annotation: str) -> str | None:
    """Return an Ingress controller annotation's name without its prefix, or None if it belongs to another tool."""
    found = None if _NON_CONTROLLER_ANNOTATION.fullmatch(annotation) else _CONTROLLER.fullmatch(annotation)
    return None if found is None else found["name"] or found["own"] or found["skipper"] or ""


def check_untranslated_annotation(where: str, annotation: str, value: str) -> DeployNote | None:
    """Return the refusal or warning for an annotation that routes cannot express, or None if it needs neither."""
    name = strip_controller_prefix(annotation)
    if _NON_CONTROLLER_ANNOTATION.fullmatch(annotation) or not value.strip():
        return None
    if name is None:
        return (
            make_annotation_refusal(where)
            if _ACCESS_CONTROL_KEYWORDS.search(annotation)
            else DeployNote(where, "ignored")
        )
    if name == "router.entrypoints":
        is_public = StaticConfig().choose_entry_points([each.strip().lower() for each in value.split(",")])
        return None if is_public else make_annotation_refusal(where, f"the entry point {value!r} may be private")
    if re.fullmatch(_SILENTLY_IGNORED, name) or (
        name in _HARMLESS_VALUES and re.fullmatch(_HARMLESS_VALUES[name], value)
    ):
        return None
    if name in ("configuration-snippet", "server-snippet", "location-snippets", "server-snippets"):
        statements = filter(None, map(str.strip, re.split("[;{}]", _SNIPPET_LITERALS.sub("", value))))
        other = next((each for each in statements if not _HARMLESS_DIRECTIVES.match(each)), None)
        return (
            DeployNote(where, "ignored") if other is None else make_annotation_refusal(where, f"it has {other[:60]!r}")
        )
    return DeployNote(where, "ignored") if re.fullmatch(_HARMLESS, name) else make_annotation_refusal(where)


def make_annotation_refusal(where: str, reason: str = "") -> DeployNote:
    return DeployNote(
        where, f"not supported, and may protect the app{reason and f': {reason}'}; {_REFUSAL_HINT}", refused=True
    )


def refuse_service_access_annotations(place: str, annotations: Mapping[str, object]) -> list[DeployNote]:
    """Return refusals for the annotations of a Service behind an Ingress.

    Some controllers also read access rules from the Service.
    """
    names = (
        name for name in annotations if strip_controller_prefix(name) and not name.startswith("networking.gke.io/")
    )
    notes = (
        check_untranslated_annotation(f"{place}.annotations.{name}", name, str(annotations[name])) for name in names
    )
    return [note for note in notes if note is not None and note.refused]
