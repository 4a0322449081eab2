"""Translates ingress-nginx's external authentication annotations into a route's forward auth. Pure.

Source: ingress-nginx, "External Authentication" in the annotations of the user guide.
"""

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qs

import msgspec

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.kubernetes.ingress_annotations import NGINX
from consensus.model.forward_auth import VARIABLE, ForwardAuth

_NAMES = (
    "auth-url", "auth-method", "auth-response-headers", "auth-signin", "auth-signin-redirect-param", "auth-snippet",
    "auth-always-set-cookie",
)  # fmt: skip
_ANNOTATIONS = {"url": "auth-url", "response_headers": "auth-response-headers", "signin": "auth-signin"}
"""The annotation that corresponds to each field of ForwardAuth."""
_SYNONYMS = {"pass_access_scheme": "scheme", "best_http_host": "http_host"}
_ALWAYS_SENT = re.compile(
    r"(\s*proxy_set_header\s+(X-Forwarded-Host\s+\$(http_)?host|X-Forwarded-Method\s+\$request_method"
    r"|X-Forwarded-Proto\s+\$scheme|X-Original-URL\s+\$scheme://\$http_host\$request_uri)\s*;)*\s*",
    re.IGNORECASE,
)
"""Matches the snippets in the Authelia and Authentik manuals, which only add headers that are sent anyway."""


def translate_external_auth(
    place: str, given: Mapping[str, str], notes: list[DeployNote]
) -> tuple[dict[str, Any], dict[str, str]]:
    """Translate `auth-url` and its related annotations into route fields, and also return the other annotations."""
    own = {name: given.get(NGINX + name, "").strip() for name in _NAMES}
    if not own["auth-url"]:
        return {}, dict(given)

    def refuse(name: str, problem: str) -> None:
        notes.append(DeployNote(f"{place}.annotations.{NGINX}{name}", problem, refused=True))

    if not _ALWAYS_SENT.fullmatch(own["auth-snippet"]):
        refuse("auth-snippet", "not supported, except to set X-Forwarded-Host, -Method and -Proto")
    method = own["auth-method"] or "GET"
    if method not in ("GET", "HEAD", "POST"):
        refuse("auth-method", f"expected GET, HEAD or POST, got {method!r}")
    auth = ForwardAuth(
        url=re.sub(r"^(https?://)\$(best_)?http_host\b", r"\1$host", own["auth-url"]),
        style="nginx",
        method="POST" if method == "POST" else "HEAD" if method == "HEAD" else "GET",
        response_headers=tuple(own["auth-response-headers"].replace(",", " ").split()),
        cookies=("*",),
        signin=_add_return_url_to_signin(own["auth-signin"], own["auth-signin-redirect-param"] or "rd"),
    )
    others = {name: value for name, value in given.items() if name not in {NGINX + each for each in _NAMES}}
    if problems := list(auth.problems()):
        for field, problem in problems:
            refuse(_ANNOTATIONS[field.partition("[")[0]], problem)
        return {}, others
    if caveat := auth.server.external_server_warning:
        notes.append(DeployNote(f"{place}.annotations.{NGINX}auth-url", caveat))
    return {"login": {"forward": msgspec.json.decode(msgspec.json.encode(auth))}}, others


def _add_return_url_to_signin(address: str, parameter: str) -> str | None:
    """Add the client's original URL to the sign-in `address` as `parameter`, unless that is already present."""
    if not address:
        return None
    address = VARIABLE.sub(lambda found: f"${_SYNONYMS.get(found[1], found[1])}", address)
    if parameter in parse_qs(address.partition("?")[2]):
        return address
    return f"{address}{'&' if '?' in address else '?'}{parameter}=$scheme://$http_host$escaped_request_uri"
