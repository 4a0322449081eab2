"""Generates the HAProxy rules that require a cluster login for a route, without calling the daemon.

`login_tokens` describes the signed values. The session cookie only identifies the user. Access is decided by lists of
each group's members and of revoked tokens, which are updated while HAProxy runs. This module does no I/O.
"""

import base64
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from msgspec import Struct

from consensus.model.http_route import HttpRoute
from consensus.queries.security.two_factor import must_enrol
from consensus.store.state import State
from runtime.proxy.encoding import quote_format_literal, quote_word, validate_unquoted_name
from runtime.proxy.login_tokens import (
    CODE_LIFETIME_S,
    CODE_PARAMETER,
    TICKET_LIFETIME_S,
    compute_route_id,
    make_session_subject,
)

SESSION_COOKIE, STATE_COOKIE = "__Host-hivemind_login", "__Host-hivemind_state"
"""The `__Host-` prefix makes browsers prevent sibling domains from setting these cookies."""
CODES, STREAMS = "login-codes", "login-streams"
TABLES = {
    CODES: f"stick-table type string len 64 size 100k expire {2 * CODE_LIFETIME_S}s store http_req_cnt",
    STREAMS: "stick-table type string len 1024 size 100k expire 1s store conn_cur",
}
"""Stick tables of used login codes, and of open requests (keyed by ``ADDRESS:PORT|TARGET|SESSION``)."""
STRIP_IDENTITY = "http-request del-header '(?i)^remote[^a-z0-9](user|groups|name|email)$' -m reg"
"""Removes client-supplied identity headers: `Remote-User`, `Remote-Groups`, `Remote-Name` and `Remote-Email`.

Any separator matches, since CGI, WSGI and PHP treat those spellings as one name. The proxy sets only the first two
headers, but apps that trust them often trust all four.
"""
_REVOKED = "login-revoked.list"
_ATTRIBUTES = "Path=/; Secure; HttpOnly; SameSite=Lax"
_MAX_RETURN_PATH_BYTES = 4000
"""Maximum bytes of path and query to return to after login. If longer, the browser returns to the route's own path."""
_HMAC = "hmac(sha256,proc.login_key),hex"


class RouteLoginData(Struct, frozen=True, kw_only=True):
    """The data that HAProxy needs to check route logins.

    Attributes:
        key: the key that signs tickets, codes and sessions.
        domain: the dashboard's domain, where browsers log in.
        members: the subjects (user identities) in each group that a route refers to.
        revoked: the IDs of tokens whose users have logged out.
        problem: why logins cannot be checked; "" if they can.
    """

    key: bytes = b""
    domain: str = ""
    members: Mapping[str, frozenset[str]] = {}
    revoked: frozenset[str] = frozenset()
    problem: str = ""

    def is_session_allowed(self, route: HttpRoute, session: str, now_s: float) -> bool:
        """Return whether `session`, given as ``EXPIRY.TOKEN_ID.SUBJECT``, still grants access to `route`."""
        expiry, token_id, subject = session.split(".")
        is_member = any(subject in self.members.get(group, ()) for group in route.login_groups)
        return is_member and int(expiry) > now_s and token_id not in self.revoked


NO_LOGINS = RouteLoginData(problem="this node has no key for logins")


def collect_logins(state: State, routes: Iterable[HttpRoute], *, key: bytes, domain: str) -> RouteLoginData:
    """Collect the login data for `routes` from `state`. Users who lack a required second factor are excluded."""
    subjects = {user.id: make_session_subject(user) for user in state.users.values() if not must_enrol(state, user)}
    groups = {name for route in routes for name in route.login_groups if name in state.groups}
    return RouteLoginData(
        key=key,
        domain=domain,
        members={
            name: frozenset(subjects[each] for each in state.groups[name].members if each in subjects)
            for name in groups
        },
        revoked=frozenset(state.revoked_tokens),
    )


def make_access_lists(route: HttpRoute, logins: RouteLoginData) -> dict[str, frozenset[str]]:
    """Return the member and revocation lists that the rules of `route` read, by file name. Raises Unencodable."""
    members = {
        _make_group_list_file_name(group): logins.members.get(group, frozenset()) for group in route.login_groups
    }
    return {**members, _REVOKED: logins.revoked} if members and not logins.problem else {}


def _make_group_list_file_name(group: str) -> str:
    return f"login-group-{validate_unquoted_name(group)}.list"


def render_signing_key_line(logins: RouteLoginData) -> str:
    """Return the line for the `global` section that defines the signing key.

    Defining it there keeps the key out of HAProxy's error messages about a route's lines.
    """
    return f"set-var proc.login_key str({base64.b64encode(logins.key).decode()})"


def render_login_cookie_rules() -> Iterator[str]:
    """Yield the frontend rules that move both login cookies into variables, so that no app ever receives them."""
    for variable, name in (("login_cookie", SESSION_COOKIE), ("login_nonce", STATE_COOKIE)):
        found = f"{{ var(txn.{variable}) -m found }}"
        yield f"http-request set-var(txn.{variable}) req.cook({name})"
        yield rf"http-request replace-header Cookie '^(.*?); *{name}=[^;]*(.*)$' '\1\2' if {found}"
        yield rf"http-request replace-header Cookie '^{name}=[^;]*;? *(.*)$' '\1' if {found}"
        yield f"http-request del-header Cookie if {found} !{{ req.fhdr(cookie) -m len gt 0 }}"


def render_login_rules(
    name: str, route: HttpRoute, logins: RouteLoginData, folder: Path, https_port: int
) -> Iterator[str]:
    """Yield the rules that restrict backend `name` to members of the route's groups. Raises Unencodable."""
    if logins.problem:
        # Keep the route. If omitted, it would lose its certificate, and browsers could not display the reason.
        yield _static_response_rule(
            503, "The login of this address cannot be checked. `hivemind domain info` says why.", "TRUE"
        )
        return
    yield "http-request set-var(txn.now) date"
    yield "http-request set-var(txn.login_host) var(txn.host)"
    yield _set_var_fmt_rule("dashboard", validate_unquoted_name(logins.domain))
    if https_port != 443:
        # A client that sends no port came through port 443 of a load balancer. Never let the client choose the port.
        for variable in ("host", "dashboard"):
            yield _set_var_fmt_rule(
                variable, f"%[var(txn.login_{variable})]:{https_port}", "{ req.hdr(host) -m sub : }"
            )
    yield from _render_session_rules()
    yield from _render_group_check(route, folder)
    yield from _render_login_code_rules()
    yield from _render_login_redirect(route)
    yield from _render_csrf_rules()
    yield "http-request set-header Remote-User %[var(txn.login_session),field(3,.),field(1,~),ub64dec]"
    yield "http-request set-header Remote-Groups %[var(txn.login_groups),bytes(1)]"
    yield _set_var_fmt_rule("stream", f"%[fc_src]:%[fc_src_port]|{name}|%[var(txn.login_session)]")
    yield f"http-request track-sc2 var(txn.login_stream) table {STREAMS}"


def _render_session_rules() -> Iterator[str]:
    """Yield the rules that set `login_session` from a valid login code, or else from the session cookie.

    A code is valid only on first use, and only in the browser that started the login.
    """
    yield from _render_signature_check("session", "cookie")
    yield f"acl has_code query -m sub {CODE_PARAMETER}="
    yield "http-request set-log-level silent if has_code"
    yield _set_var_rule("given", f"query,regsub(^.*{CODE_PARAMETER}=,)", "has_code")
    yield from _render_signature_check("code", "given")
    yield "acl valid_code var(txn.login_code) -m found"
    yield f"http-request track-sc2 var(txn.login_code),field(3,.) table {CODES} if valid_code"
    yield _set_var_rule("state", "var(txn.login_nonce),sha2(256),hex", "valid_code")
    is_own = "{ var(txn.login_code),field(2,.),secure_memcmp(txn.login_state) -m bool }"
    yield _set_var_rule("new", "var(txn.login_code),field(4,.,0)", f"valid_code {{ sc2_http_req_cnt eq 1 }} {is_own}")
    yield "acl new_session var(txn.login_new) -m found"
    yield _set_var_rule("session", "var(txn.login_new)", "new_session")


def _render_signature_check(kind: str, source: str) -> Iterator[str]:
    """Yield the rules that copy the fields of variable `source` to variable `kind`, if signed and unexpired."""
    given = f"var(txn.login_{source})"
    found = f"{{ {given} -m reg '^[0-9]+[.][A-Za-z0-9._~-]+[.][0-9A-F]{{64}}$' }} {{ {given} -m len lt 2000 }}"
    yield f"acl has_{source} {given} -m found"
    yield _set_var_rule(f"{source}_fields", f"{given},field(-2,.,0)", found)
    yield _set_var_fmt_rule("text", f"{kind}|%[var(txn.host)]|%[var(txn.login_{source}_fields)]", f"has_{source}")
    yield _set_var_rule("mac", f"var(txn.login_text),{_HMAC}", f"has_{source}")
    is_signed = f"{{ {given},field(-1,.),secure_memcmp(txn.login_mac) -m bool }}"
    yield _set_var_rule(
        kind, f"var(txn.login_{source}_fields)", f"{is_signed} {{ {given},field(1,.),sub(txn.now) gt 0 }}"
    )


def _render_group_check(route: HttpRoute, folder: Path) -> Iterator[str]:
    """Yield the rules that define the ACL `admitted` and set `login_groups`.

    `login_groups` lists the route's groups that the user belongs to, each preceded by a comma.
    """
    yield f"acl logged_out var(txn.login_session),field(2,.) -m str -f {folder}/{_REVOKED}"
    for group in reversed(route.login_groups):
        is_member = f"{{ var(txn.login_session),field(3,.) -m str -f {folder}/{_make_group_list_file_name(group)} }}"
        yield _set_var_rule("groups", f'str(",{group}"),concat(,txn.login_groups)', f"{is_member} !logged_out")
    yield "acl admitted var(txn.login_groups) -m found"


def _render_login_code_rules() -> Iterator[str]:
    """Yield the rules that respond to every request that carries a login code, so that no code reaches the app.

    None of the responses can start a redirect loop.
    """
    back = "https://%[var(txn.login_host)]%[var(txn.login_back)]"
    yield _set_var_rule("back", f'pathq,regsub("[?&]?{CODE_PARAMETER}=.*",)', "has_code { path_beg / }")
    yield _set_var_fmt_rule("text", "session|%[var(txn.host)]|%[var(txn.login_new)]", "new_session")
    session = f"{SESSION_COOKIE}=%[var(txn.login_new)].%[var(txn.login_text),{_HMAC}]; {_ATTRIBUTES}"
    yield _render_redirect_rule(back, "new_session admitted", session, f"{STATE_COOKIE}=; Max-Age=0; {_ATTRIBUTES}")
    yield _static_response_rule(403, "You are in no group that has access to this address.", "new_session")
    # Another tab has completed its login, or has replaced the state cookie.
    yield _render_redirect_rule(back, "has_code admitted || valid_code { var(txn.login_nonce) -m found }")
    late = "This login has expired, or was started in another browser. Allow cookies, and open the app again."
    yield _static_response_rule(400, late, "has_code")


def _render_login_redirect(route: HttpRoute) -> Iterator[str]:
    """Yield the rules that redirect unauthenticated page loads to the login page.

    Other requests get 401: scripts could not follow the redirect, and other methods would lose their body.
    """
    is_page = "{ method GET } { path_beg / } { req.fhdr(accept) -m sub text/html } !{ req.hdr(upgrade) -m found }"
    yield _set_var_rule("page", "bool(true)", f"!admitted {is_page}")
    yield _static_response_rule(
        401, "This address needs a login. Open it in a browser.", "!admitted !{ var(txn.login_page) -m found }"
    )
    # HAProxy's random numbers could be predicted.
    yield _set_var_rule("nonce", f"uuid,{_HMAC}", "!admitted !{ var(txn.login_nonce) -m reg '^[0-9A-F]{64}$' }")
    start = "https://%[var(txn.login_host)]"
    yield _set_var_fmt_rule("url", f"{start}%[pathq]", "!admitted")
    too_long = f"!admitted {{ pathq -m len gt {_MAX_RETURN_PATH_BYTES} }}"
    yield f"http-request set-var-fmt(txn.login_url) {quote_word(start)}{quote_format_literal(route.path)} if {too_long}"
    state, url = "%[var(txn.login_nonce),sha2(256),hex]", "%[var(txn.login_url),ub64enc]"
    yield _set_var_fmt_rule(
        "ticket", f"%[date({TICKET_LIFETIME_S})].{state}.{compute_route_id(route)}.{url}", "!admitted"
    )
    yield _set_var_fmt_rule("text", "ticket||%[var(txn.login_ticket)]", "!admitted")
    ticket = f"%[var(txn.login_ticket)].%[var(txn.login_text),{_HMAC}]"
    cookie = f"{STATE_COOKIE}=%[var(txn.login_nonce)]; Max-Age={TICKET_LIFETIME_S}; {_ATTRIBUTES}"
    yield _render_redirect_rule(f"https://%[var(txn.login_dashboard)]/enter?ticket={ticket}", "!admitted", cookie)


def _render_csrf_rules() -> Iterator[str]:
    """Yield CSRF rules that deny writes and WebSockets initiated by pages on other domains.

    Browsers also send the session cookie with requests from sibling domains.
    """
    writes = "!{ method GET HEAD OPTIONS } { req.hdr(sec-fetch-site) -m str same-site cross-site }"
    is_own = "{ req.fhdr(origin),regsub(^https://,),host_only,rtrim(.),strcmp(txn.host) eq 0 }"
    connects = f"{{ req.hdr(upgrade) -m found }} {{ req.hdr(origin) -m found }} !{is_own}"
    yield _static_response_rule(403, "Pages of other domains cannot use this login.", f"{writes} || {connects}")


def _set_var_rule(variable: str, expression: str, condition: str) -> str:
    return f"http-request set-var(txn.login_{variable}) {quote_word(expression)} if {condition}"


def _set_var_fmt_rule(variable: str, text: str, condition: str = "") -> str:
    return f"http-request set-var-fmt(txn.login_{variable}) {quote_word(text)}" + (
        f" if {condition}" if condition else ""
    )


def _static_response_rule(status: int, text: str, condition: str, headers: str = "") -> str:
    body = f'content-type text/plain string "{text}\\n"'
    return f"http-request return status {status} {body} hdr Cache-Control no-store{headers} if {condition}"


def _render_redirect_rule(location: str, condition: str, *cookies: str) -> str:
    headers = "".join(f" hdr Set-Cookie {quote_word(cookie)}" for cookie in cookies)
    return _static_response_rule(302, "Found", condition, f" hdr Location {quote_word(location)}{headers}")
