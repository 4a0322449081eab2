"""Generates the HAProxy rules for `X-Forwarded-*` and related headers. Does no I/O.

The headers match those of Traefik 3.7. Like Traefik, the rules also remove spellings with underscores, because CGI and
WSGI treat both spellings as the same name.
"""

from collections.abc import Iterator

from runtime.proxy.encoding import quote_word

_NAMES = (
    "x-forwarded-(for|host|method|port|prefix|proto|scheme|server|uri|tls-client-cert(-info)?)",
    "x-real-ip",
    "x-scheme",
    "forwarded",
)
_PROXY_HEADERS = quote_word(f"(?i)^({'|'.join(_NAMES).replace('-', '[-_]')})$")
MAX_HOPS = 16
"""Maximum length of a chain of trusted proxies. A limit is needed because HAProxy's rules have no loops."""
_TRIM_SEPARATORS = ("^, |, $", "")
_BRACKETS = (r"\[([0-9a-fA-F:.]+)\](:[0-9]+)?", r"\1")
_MAPPED = (r"(?i)(^|[, ])::ffff:([0-9]+\.)", r"\1\2")
_ADDRESS = quote_word(r"^(([0-9]{1,3}\.){3}[0-9]{1,3}(:[0-9]{1,5})?|[0-9a-fA-F]{0,4}:[0-9a-fA-F:.]+)$")


def render_forwarded_header_rules(scheme: str, *, has_proxies: bool) -> Iterator[str]:
    """Yield the frontend's header rules for `scheme`.

    If `has_proxies` is true, clients that match the ACL `from_proxy` are trusted to set the headers.
    """
    yield f"http-request del-header {_PROXY_HEADERS} -m reg" + (" unless from_proxy" if has_proxies else "")
    # Use the port that the client connected to. A load balancer may forward it to another port on the node.
    given_port, names_port = "%[req.hdr(host),regsub(^.*:,)]", "{ req.hdr(host) -m reg ':[0-9]+$' }"
    usual_port = "443" if scheme == "https" else "80"
    values = {"X-Forwarded-For": "%[src]", "X-Forwarded-Proto": scheme, "X-Forwarded-Host": "%[req.hdr(host)]"}
    own = {"X-Forwarded-Server": "%[hostname]", "X-Real-IP": "%[src]"}
    if not has_proxies:
        # All these headers were just deleted, so they can be added without searching for existing ones.
        for name, value in {**values, "X-Forwarded-Port": usual_port, **own}.items():
            yield f"http-request add-header {name} {value}"
        yield f"http-request set-header X-Forwarded-Port {given_port} if {{ req.hdr(host) -m sub : }} {names_port}"
        return
    yield "http-request set-var(txn.secure) bool(true) if { req.hdr(x-forwarded-proto) -i https }"
    yield from _render_client_ip_rules()
    yield from (_render_default_header_rule(name, value) for name, value in values.items())
    yield _render_default_header_rule("X-Forwarded-Port", given_port, names_port)
    yield _render_default_header_rule("X-Forwarded-Port", "443", "{ req.hdr(x-forwarded-proto) -i https wss }")
    yield _render_default_header_rule("X-Forwarded-Port", usual_port)
    yield from (f"http-request set-header {name} {value}" for name, value in own.items())


def _render_client_ip_rules() -> Iterator[str]:
    """Append the peer to `X-Forwarded-For`, and make the rightmost untrusted address in it the request's source.

    As with nginx's `real_ip_recursive`, an entry that is not an address ends the search at the proxy that wrote it.
    """
    searching = "{ var(req.hops) -m found }"
    yield "http-request set-var(req.hops) req.fhdr(x-forwarded-for)"
    # Some proxies add a header line of their own instead of extending the list.
    joined = _render_regsub_chain(
        "req.hdrs", (r"(?i)(?:x-forwarded-for: ([^\r]*)|[^\r]*)\r\n", r"\1,"), ("[, ]+", ", "), _TRIM_SEPARATORS
    )
    yield f"http-request set-var(req.hops) {joined} if {{ req.fhdr_cnt(x-forwarded-for) gt 1 }}"
    yield "http-request unset-var(req.hops) if { var(req.hops) -m len 0 }"
    yield "http-request del-header X-Forwarded-For"
    yield f"http-request add-header X-Forwarded-For '%[var(req.hops)], %[src]' if {searching}"
    yield f"http-request set-var(req.hops) {_render_regsub_chain('var(req.hops)', _BRACKETS, _MAPPED)} if {searching}"
    for number in range(1, MAX_HOPS + 1):
        hop = quote_word(f'var(req.hops),word(-{number},", ")')
        # Without the regex, HAProxy would parse the host name 10.0.0.1.example.com as an address.
        is_address = f"{{ {hop} -m reg {_ADDRESS} }} {{ {hop} -m ip 0.0.0.0/0 ::/0 }}"
        yield f"http-request unset-var(req.hops) unless {searching} from_proxy {is_address}"
        yield f"http-request set-src {hop}"


def _render_regsub_chain(sample: str, *replacements: tuple[str, str]) -> str:
    return quote_word(sample + "".join(f",regsub('{pattern}','{text}',g)" for pattern, text in replacements))


def _render_default_header_rule(name: str, value: str, condition: str = "") -> str:
    return f"http-request set-header {name} {value} if !{{ req.hdr({name.lower()}) -m found }} {condition}".rstrip()
