"""The rules for the headers that tell replicas about the client. Pure.

They are those of Traefik 3.7, which also removes the spellings with underscores: CGI and WSGI read both as one name.
"""

from __future__ import annotations

from collections.abc import Iterator

from runtime.proxy.encoding import quoted

_NAMES = (
    "x-forwarded-(for|host|method|port|prefix|proto|scheme|server|uri|tls-client-cert(-info)?)",
    "x-real-ip",
    "x-scheme",
    "forwarded",
)
_OF_PROXIES = quoted(f"(?i)^({'|'.join(_NAMES).replace('-', '[-_]')})$")


def forwarded_rules(scheme: str, *, has_proxies: bool) -> Iterator[str]:
    """Yield the rules of the frontend for `scheme`. With `has_proxies`, the ACL `from_proxy` may set the headers."""
    yield f"http-request del-header {_OF_PROXIES} -m reg" + (" unless from_proxy" if has_proxies else "")
    if has_proxies:
        yield "acl names_client req.hdr(x-forwarded-for) -m found"
        yield "http-request set-var(txn.secure) bool(true) if { req.hdr(x-forwarded-proto) -i https }"
        yield "http-request set-header X-Forwarded-For '%[req.fhdr(x-forwarded-for)], %[src]' if names_client"
        yield "http-request set-src req.hdr_ip(x-forwarded-for,-2) if names_client"
    yield _set_default("X-Forwarded-For", "%[src]")
    yield _set_default("X-Forwarded-Proto", scheme)
    yield _set_default("X-Forwarded-Host", "%[req.hdr(host)]")
    # The port that the client has used. A load balancer may lead it to another port of the node.
    yield _set_default("X-Forwarded-Port", "%[req.hdr(host),regsub(^.*:,)]", "{ req.hdr(host) -m reg ':[0-9]+$' }")
    yield _set_default("X-Forwarded-Port", "443", "{ req.hdr(x-forwarded-proto) -i https wss }")
    yield _set_default("X-Forwarded-Port", "443" if scheme == "https" else "80")
    yield "http-request set-header X-Forwarded-Server %[hostname]"
    yield "http-request set-header X-Real-IP %[src]"


def _set_default(name: str, value: str, condition: str = "") -> str:
    return f"http-request set-header {name} {value} if !{{ req.hdr({name.lower()}) -m found }} {condition}".rstrip()
