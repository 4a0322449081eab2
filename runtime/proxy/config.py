"""Compiles the apps' routes into HAProxy's configuration. Does no I/O.

A target is one route together with the replicas behind it. A guard is an access restriction on a route, such as a login
or a list of allowed addresses.

User input cannot inject configuration, because every value passes through `encoding`. If a route cannot be encoded,
only that route is omitted. Its paths stay in the maps and respond with 503, so that no other route receives its
requests.

Sources: configuration manual of HAProxy 2.6, §2.2 (quoting), §4.2 and §7.
"""

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from urllib.parse import urlsplit

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.http_route import MAX_TIMEOUT_S, OFF, WILDCARD, wildcard_of
from consensus.model.service import Strategy
from consensus.model.sizes_and_durations import duration_s
from runtime.network.policy_check import AllowedClients
from runtime.proxy import (
    apache_hashes,
    body_limit,
    durable_responses,
    error_pages,
    forward_auth,
    headers,
    login_rules,
    rate_limits,
    request_holding,
    rewrites,
    truncated_responses,
)
from runtime.proxy.encoding import (
    Unencodable,
    normalize_cidr,
    quote_format_literal,
    quote_word,
    validate_server_address,
    validate_unquoted_name,
)
from runtime.proxy.forwarded_headers import render_forwarded_header_rules
from runtime.proxy.htpasswd import User
from runtime.proxy.memo import Memo
from runtime.proxy.path_routing import (
    build_protected_path_maps,
    make_route_map_key,
    render_path_routing_rules,
    wildcard_exclusion_keys,
)
from runtime.proxy.route_targets import API, PLAIN_HTTP_SUFFIX, Replica, RouteTarget

CHALLENGES = "/.well-known/acme-challenge/"
ADMITTED, REFUSED = "admitted", "refused"
"""The file name suffixes of the lists of allowed and denied client addresses."""
STICKY_COOKIE = "HIVEMIND_REPLICA"
QUIET_HEADER = "X-Hivemind-Quiet"
"""The header that keeps a request from the node itself out of the access log."""
CONNECT_TIMEOUT_S = 2
_SINGLE_CONNECT_TIMEOUT_S = 7
"""The connect timeout for a route with a single replica.

There is no other replica to try, so the retries must last until the cluster has detected a lost node.
"""
TUNNEL_TIMEOUT_S = 3600
"""How long a WebSocket may be idle, unless its route has a longer timeout."""
OLD_GUARDS_S = 3600
"""How long after a reload existing connections may still use the previous configuration's access restrictions."""
GUARDS = "guards.list"
"""The file that lists the routes and their access restrictions (`Config.guards`). Each HAProxy worker can be asked
which lines it has loaded.
"""
TUNNELS = "tunnels"
"""The HAProxy stick table that counts the open WebSockets of each replica."""
_COUNT_TUNNELS = f"http-response track-sc1 srv_name table {TUNNELS} if {{ status 101 }}"
_BUFFER_BYTES, _RESERVED_BYTES = 65536, 4096
"""All headers of a message must fit into one buffer, with space reserved for headers that the proxy adds."""
_MAX_HEADERS = 500
"""Over HTTP/2, each cookie counts as a header."""
_H2_WINDOW = (".if version_before(3.1)", f"tune.h2.initial-window-size {1 << 20}", ".endif")
"""The HTTP/2 window size, which limits how much an upload can send per round trip.

The value is the same as Traefik's. HAProxy 3.1 and later choose a larger window by default.

A large window costs no buffers in HAProxy, because unread data stays in the socket. But while the replica reads slowly,
that data delays later requests on the connection, so the window is not made larger.
"""
_MAX_WEIGHT = 256
_MAX_VALUES_PER_LINE = 50
"""The maximum number of values on one configuration line. HAProxy accepts at most 64 words per line."""
_BALANCE: Mapping[str, tuple[str, ...]] = {
    Strategy.LEAST_CONNECTIONS: ("balance leastconn",),
    Strategy.RANDOM: ("balance random",),
    Strategy.IP_HASH: ("balance source", "hash-type consistent"),
}
_AWAIT_HALF_CLOSED = "no option abortonclose"
"""Lets a client half-close its connection after the request and still receive the response.

Used only where a short timeout bounds the wait for the response.
"""
_KEEP_PROXY_CONNECTIONS = (
    "timeout http-keep-alive 920s",
    # Older versions also apply the client timeout between requests.
    ".if version_before(2.8.5)",
    "timeout client 920s",
    ".endif",
)
"""Keeps idle connections open long enough for an upstream proxy.

Cloudflare reuses an idle connection for 900 s, and responds with 520 if it is closed during a request. HAProxy cannot
set this timeout per client address.
"""
_COMPRESSED_TYPES = (
    "text/html text/plain text/css text/javascript text/xml text/csv text/markdown application/javascript"
    " application/json application/xml application/rss+xml application/atom+xml application/manifest+json"
    " application/wasm image/svg+xml"
)
"""The content types that are compressed.

Event streams are excluded, because their clients must receive each chunk immediately.
"""
_LEFT_OUT = "left-out"
_ALL_CLIENTS = AllowedClients()
_HOST = r"(?i)^([a-z0-9_-][a-z0-9_.-]*|\[[0-9a-f:.]+\])(:[0-9]*)?$"
_SERVER_OPTIONS = {"http": "", "https": " ssl verify none alpn h2,http/1.1", "h2c": " proto h2"}
_LOG = (
    '{"at":%Ts.%ms,"target":"%b","replica":"%s","client":"%[src]","method":"%[capture.req.method,json(utf8s)]",'
    '"host":"%[var(txn.host),json(utf8s)]","path":"%[capture.req.uri,json(utf8s)]","status":%ST,"bytes":%B,'
    '"total_ms":%Ta,"response_ms":%Tr,"protocol":"%HV","tls":%[ssl_fc],"end":"%ts",'
    '"agent":"%[capture.req.hdr(0),json(utf8s)]"}'
)


class ListenSettings(Struct, frozen=True, kw_only=True):
    """The addresses and ports on which the proxy listens.

    Attributes:
        addresses: this node's addresses; `0.0.0.0` and `::` mean all IPv4 and all IPv6 addresses.
        floating: floating IP addresses, which need not be assigned to this machine at the moment.
        http_port, https_port: None if the port cannot be opened.
        public_https_port: the port to which plain HTTP clients are redirected.
        trusted_proxies: the address ranges of upstream proxies whose headers are trusted to identify the client.
    """

    addresses: tuple[str, ...]
    floating: tuple[str, ...] = ()
    http_port: int | None = 80
    https_port: int | None = 443
    public_https_port: int = 443
    trusted_proxies: tuple[str, ...] = ()


class NodeEnvironment(Struct, frozen=True, kw_only=True):
    """The paths, addresses and process settings of this node that the proxy's configuration refers to.

    Attributes:
        folder: the folder of the maps and certificates.
        api: the URL of this node's API, which responds to ACME challenges.
        api_socket: the socket on which the API serves its own domain; None if it does not.
        own_address: this node's address as other nodes know it.
        relayed: whether replicas on other nodes are reached through the daemon.
        run_as: the user and group of the worker processes; None to use the daemon's.
        max_connections: the maximum number of concurrent client connections.
    """

    folder: Path
    api: str
    api_socket: Path | None = None
    own_address: str = "127.0.0.1"
    relayed: bool = False
    run_as: tuple[str, str] | None = None
    max_connections: int = 20_000


class BasicAuthAccess(Struct, frozen=True):
    """The users who may access a route with `basic_auth`. If `problem` is set, nobody may, for that reason."""

    users: tuple[User, ...] = ()
    problem: str = ""


class Server(Struct, frozen=True, kw_only=True):
    """An HAProxy backend server for one replica, with an address such as `10.1.2.3:80` or `unix@/path`."""

    address: str
    weight: int
    options: str = ""
    reuses_connections: bool = True

    @property
    def server_line_arguments(self) -> str:
        # These are HAProxy's defaults, but a server that is added at runtime does not get them.
        pool = "pool-purge-delay 5s pool-max-conn -1" if self.reuses_connections else "pool-max-conn 0"
        return f"{self.address} weight {self.weight} {pool}{self.options}"


class Config(Struct, frozen=True, kw_only=True):
    """A compiled HAProxy configuration.

    Attributes:
        sections: the configuration text without the server lines, by section. Changes require a reload.
        servers: the backend servers, by target and replica. These and `addresses` can change without a reload.
        files: the contents of the map files, by name. Changes require a reload.
        addresses: lists of client addresses, and of login users and tokens, by file name.
        left_out: the omitted targets, which respond with 503, each with the reason in its `problem` field.
        targets: the targets that are served, without their replicas.
        certified: the names of the targets that have a certificate.
    """

    sections: tuple[tuple[str, str], ...]
    servers: Mapping[str, Mapping[str, Server]]
    files: Mapping[str, str]
    addresses: Mapping[str, frozenset[str]]
    left_out: tuple[RouteTarget, ...] = ()
    targets: tuple[RouteTarget, ...] = ()
    certified: frozenset[str] = frozenset()

    @property
    def guards(self) -> frozenset[str]:
        """The name of each served target, plus ``TARGET=DIGEST`` for each access restriction on any of its paths."""
        return frozenset(self.files[GUARDS].split())

    def list_replicas(self, target: str) -> list[str]:
        return [name for name in self.servers.get(target, ()) if name != request_holding.SERVER]

    @property
    def text(self) -> str:
        parts = []
        for name, lines in self.sections:
            parts.append(lines)
            for replica, server in self.servers.get(name, {}).items():
                parts.append(f"  server {replica} {server.server_line_arguments}\n")
        return "".join(parts)


def compile_config(
    targets: Sequence[RouteTarget],
    *,
    listening: ListenSettings,
    surroundings: NodeEnvironment,
    served: Mapping[str, str],
    access: Mapping[str, BasicAuthAccess],
    addresses: Mapping[str, Mapping[str, str]],
    clients: Mapping[str, AllowedClients],
    logins: login_rules.RouteLoginData = login_rules.NO_LOGINS,
    memo: Memo | None = None,
) -> Config:
    """Compile routes into an HAProxy configuration.

    Args:
        served: the certificate file name of each target that has a certificate.
        access: the allowed users of each target that has `basic_auth`.
        addresses: the addresses of the replicas, by target and task.
        clients: the clients that network policies allow, by target. A target without an entry allows all.
        logins: the users and keys for routes that require a login to the cluster.
    """
    apps_with_login = {target.app for target in targets if target.route.login_groups}
    routed, left_out, compiled = _compile_targets(
        targets,
        listening,
        surroundings,
        access,
        addresses,
        clients,
        dict.fromkeys(apps_with_login, logins),
        memo or Memo(),
    )
    targets = [each.target for each in compiled]
    backends = [section for each in compiled for section in each.sections]
    servers = {name: replicas for each in compiled for name, replicas in each.servers.items()}
    tickets = {ticket: name for each in compiled for ticket, name in each.tickets.items()}
    access = {name: each for name, each in access.items() if name in servers}
    hosts, paths = _split_host_and_path_routes(routed)
    plain = _render_routing_maps(hosts, paths, lambda target: _choose_http_backend(target, served))
    secure = _render_routing_maps(hosts, paths, lambda target: "no-route" if target.route.tls == OFF else target.name)
    maps = {"http": plain, "https": secure}
    if listening.trusted_proxies:
        # An upstream proxy has its own certificate, even for routes that have none here.
        maps["proxied"] = _render_routing_maps(hosts, paths, lambda target: target.name)
    guards = build_protected_path_maps(list(paths.values()))
    has_addresses = any(_is_ip_address(target.route.domain) for target in targets if target.name in served)
    scripts = _collect_lua_scripts(targets, access)
    if script := forward_auth.render_lua_script(targets, surroundings.folder):
        scripts[forward_auth.FILE] = script
        lines = forward_auth.render_auth_server_frontend(surroundings.folder, (surroundings.run_as or (None,))[0])
        backends.append((forward_auth.FRONTEND, _render_section(f"frontend {forward_auth.FRONTEND}", lines)))
    if twins := durable_responses.render_write_backend_map(targets):
        scripts[durable_responses.FILE] = durable_responses.render_lua_script(surroundings.folder)
    if tickets:
        resent = _render_resend_frontend(surroundings, has_twins=bool(twins))
        backends.append((request_holding.FRONTEND, _render_section(f"frontend {request_holding.FRONTEND}", resent)))
    has_logins = bool(apps_with_login) and not logins.problem and any(each.route.login_groups for each in targets)
    signing_key_lines = [login_rules.render_signing_key_line(logins)] if has_logins else []
    sections = [("", _render_global_and_defaults(surroundings, scripts, signing_key_lines))]
    for name, port in (("http", listening.http_port), ("https", listening.https_port)):
        if port is not None:
            lines = _render_frontend(
                name,
                port,
                listening,
                surroundings,
                has_paths=bool(plain.paths),
                has_guards=bool(guards),
                has_addresses=has_addresses,
                has_twins=bool(twins),
                has_logins=bool(apps_with_login),
                has_holds=bool(tickets),
            )
            sections.append((name, _render_section(f"frontend {name}", lines)))
    sections += _render_builtin_backends(listening, surroundings)
    if has_logins:
        sections += [(name, _render_section(f"backend {name}", [table])) for name, table in login_rules.TABLES.items()]
    return Config(
        sections=(*sections, *backends),
        servers=servers,
        files={
            **{f"{kind}.hosts": each.hosts for kind, each in maps.items()},
            **{f"{kind}.paths": each.paths for kind, each in maps.items()},
            **error_pages.make_page_files(target.page for target in targets),
            "certificates.list": _render_certificate_list(targets, served, surroundings.folder),
            GUARDS: "".join(f"{line}\n" for line in sorted(_list_access_restrictions(targets, access, clients))),
            **({durable_responses.MAP: twins} if twins else {}),
            **guards,
            **scripts,
            **request_holding.make_lua_and_map_files(tickets, surroundings.folder, surroundings.max_connections),
            truncated_responses.FILE: truncated_responses.SCRIPT,
        },
        addresses={name: listed for each in compiled for name, listed in each.lists.items()},
        left_out=tuple(left_out),
        targets=tuple(targets),
        certified=frozenset(served),
    )


class _CompiledTarget(Struct, frozen=True):
    """The parts of `Config` that belong to one target."""

    target: RouteTarget
    sections: Sequence[tuple[str, str]]
    servers: Mapping[str, Mapping[str, Server]]
    lists: Mapping[str, frozenset[str]]
    tickets: Mapping[str, str]


def _compile_targets(
    targets: Sequence[RouteTarget],
    listening: ListenSettings,
    surroundings: NodeEnvironment,
    access: Mapping[str, BasicAuthAccess],
    addresses: Mapping[str, Mapping[str, str]],
    clients: Mapping[str, AllowedClients],
    logins_by_app: Mapping[str, login_rules.RouteLoginData],
    memo: Memo,
) -> tuple[dict[str, RouteTarget], list[RouteTarget], list[_CompiledTarget]]:
    """Return the routed targets by `make_route_map_key`, the omitted targets, and the compiled targets.

    A target that cannot be compiled is omitted but stays routed, so that its requests get a 503.
    """
    routed, left_out = _deduplicate_routes(targets, memo)
    compiled, backend_names = list[_CompiledTarget](), set[str]()
    for key, target in routed.items():
        name, problem = target.name, target.problem
        if not problem and name in backend_names:
            problem = "another route of the app has the same id"
        result = problem or memo.call(
            name,
            _compile_target,
            target,
            access.get(name),
            clients.get(name, _ALL_CLIENTS),
            addresses.get(name),
            addresses.get(forward_auth.make_auth_server_backend_name(target)) if target.verifier else None,
            logins_by_app.get(target.app),
            listening.public_https_port,
            surroundings,
        )
        if isinstance(result, _CompiledTarget):
            compiled.append(result)
            backend_names.update(result.servers)
        else:
            routed[key] = replace(target, problem=result)
            left_out.append(routed[key])
    return routed, left_out, compiled


def _compile_target(
    target: RouteTarget,
    access: BasicAuthAccess | None,
    clients: AllowedClients,
    addresses: Mapping[str, str] | None,
    verifier_addresses: Mapping[str, str] | None,
    logins: login_rules.RouteLoginData | None,
    public_https_port: int,
    surroundings: NodeEnvironment,
) -> _CompiledTarget | str:
    """Compile one target, or return an error message if it cannot be encoded.

    `logins` is None unless a route of the target's app requires a login.
    """
    try:
        lists, checks = _build_client_ip_lists(target, clients), []
        if logins is not None:
            # Strip identity headers on all routes, because the app cannot tell which route a request came through.
            checks.append(login_rules.STRIP_IDENTITY)
            if target.route.login_groups:
                checks += login_rules.render_login_rules(
                    target.name, target.route, logins, surroundings.folder, public_https_port
                )
        ticket = request_holding.make_resend_ticket(target, app_has_login=logins is not None)
        sections = _render_target_sections(target, access, lists, surroundings, checks, ticket)
        lists |= login_rules.make_access_lists(target.route, logins or login_rules.NO_LOGINS)
        by_backend = {
            target.name: addresses or {},
            forward_auth.make_auth_server_backend_name(target): verifier_addresses or {},
        }
        servers = build_backend_servers(target, by_backend, surroundings.folder)
    except Unencodable as error:
        return str(error)
    return _CompiledTarget(
        target.omit_servers(), sections, servers, lists, {ticket: target.name} if target.may_queue_requests else {}
    )


def _deduplicate_routes(targets: Sequence[RouteTarget], memo: Memo) -> tuple[dict[str, RouteTarget], list[RouteTarget]]:
    """Deduplicate routes. Return the targets to serve, by `make_route_map_key`, and the omitted targets.

    If two routes have the same path in different spellings, the one with an access restriction is kept.
    """
    kept: dict[str, RouteTarget] = {}
    others = []
    for target in targets:
        try:
            key = memo.call(target.name, make_route_map_key, target.route)
        except Unencodable as error:
            others.append(replace(target, problem=f"domain: {error}"))
            continue
        twin = kept.setdefault(key, target)
        if twin is not target:
            if target.route.is_guarded and not twin.route.is_guarded:
                kept[key], twin = target, kept[key]
            else:
                twin = target
            others.append(replace(twin, problem="another route has the same path in another spelling"))
    return kept, others


def _list_access_restrictions(
    targets: Sequence[RouteTarget], access: Mapping[str, BasicAuthAccess], clients: Mapping[str, AllowedClients]
) -> Iterator[str]:
    """Yield the lines that list each served route and its access restrictions.

    A route's access restriction is also listed for the routes that would receive its requests if it were absent.
    """
    by_domain: dict[str, list[tuple[str, str]]] = {}
    for target in targets:
        if (route := target.route).is_guarded:
            guard = repr((route.key, route.allow_from, access.get(target.name))).encode()
            guard += b"" if route.login is None else repr(route.login).encode()
            for domain in {route.domain, wildcard_of(route.domain)}:
                digest = hashlib.blake2s(guard, digest_size=16).hexdigest()
                by_domain.setdefault(domain, []).append((f"{route.decoded_path.lower()}/", digest))
    for target in targets:
        yield target.name
        if target.name in clients:
            yield from (f"{target.name}={name}" for name in _build_client_ip_lists(target, clients[target.name]))
        for path, digest in by_domain.get(target.route.domain, ()):
            if path.startswith(f"{target.route.decoded_path.lower().rstrip('/')}/"):
                yield f"{target.name}={digest}"


def _render_target_sections(
    target: RouteTarget,
    access: BasicAuthAccess | None,
    lists: Iterable[str],
    surroundings: NodeEnvironment,
    checks: Sequence[str],
    ticket: str,
) -> list[tuple[str, str]]:
    """Return a target's userlist and backend sections. `checks` are the login rules. Raises Unencodable."""
    name, sections = validate_unquoted_name(target.name), []
    for field, problem in (*target.route.path_problems(), *target.route.rule_problems()):
        raise Unencodable(f"{field}: {problem}")
    if access is not None and access.users:
        users = (
            f"user {quote_word(user.name)} password {quote_word(user.hash)}"
            for user in access.users
            if not user.is_verified_by_lua
        )
        sections.append((f"{name} users", _render_section(f"userlist {name}", users)))
    if target.verifier is not None:
        verifier = forward_auth.make_auth_server_backend_name(target)
        sections.append((verifier, _render_section(f"backend {verifier}", forward_auth.render_auth_server_backend())))
    if target.route.rate_limit is not None:
        table = rate_limits.make_stick_table_name(target)
        sections.append(
            (table, _render_section(f"backend {table}", [rate_limits.render_stick_table(target.route.rate_limit)]))
        )
    checks = [*checks, *error_pages.render_page_rules(target.page, surroundings.folder)]
    rules = list(_render_backend_rules(target, access, checks))
    if target.may_queue_requests and any(rule.startswith("http-request") for rule in rules):
        rules.insert(0, request_holding.SKIP_IF_RESENT)
    rules[:0] = _render_admission_rules(target, ticket, lists, surroundings)
    if target.app == API:
        # API URLs may contain tokens, and the API has its own audit log.
        rules += [
            "http-request set-log-level silent",
            f"server api {validate_server_address(f'unix@{surroundings.api_socket}')}",
        ]
    if target.route.durable_responses:
        twin = durable_responses.make_write_backend_name(target)
        sections.append(
            (twin, _render_section(f"backend {twin}", [*durable_responses.render_write_backend_rules(target), *rules]))
        )
    return [*sections, (name, _render_section(f"backend {name}", rules))]


def _render_section(title: str, lines: Iterable[str]) -> str:
    return "".join([f"{title}\n", *(f"  {line}\n" for line in lines)])


def _collect_lua_scripts(targets: Iterable[RouteTarget], access: Mapping[str, BasicAuthAccess]) -> dict[str, str]:
    """Return the Lua scripts that the routes need, by file name."""
    scripts = {}
    if by_lua := {
        name: own for name, each in access.items() if (own := [user for user in each.users if user.is_verified_by_lua])
    }:
        scripts[apache_hashes.FILE] = apache_hashes.render_lua_script(by_lua)
    if any(target.route.max_body is not None for target in targets):
        scripts[body_limit.FILE] = body_limit.SCRIPT
    return scripts


_LUA_SETTINGS = (".if version_atleast(3.2)", "tune.lua.bool-sample-conversion normal", ".endif")
"""HAProxy warns at each reload unless this option is set before the scripts, which work with either value."""


def _render_global_and_defaults(surroundings: NodeEnvironment, scripts: Iterable[str], variables: Iterable[str]) -> str:
    run_as = surroundings.run_as
    loads = [f"lua-load-per-thread {surroundings.folder}/{name}" for name in scripts]
    return _render_section(
        "global",
        [
            f"maxconn {surroundings.max_connections}",
            f"tune.bufsize {_BUFFER_BYTES}",
            f"tune.maxrewrite {_RESERVED_BYTES}",
            f"tune.http.maxhdr {_MAX_HEADERS}",
            *_H2_WINDOW,
            "ssl-default-bind-options ssl-min-ver TLSv1.2",
            "tune.ssl.default-dh-param 2048",
            *request_holding.wrap_in_lua_support_check(
                *_LUA_SETTINGS, f"lua-load-per-thread {surroundings.folder}/{request_holding.FILE}"
            ),
            *loads,
            *variables,
            *truncated_responses.wrap_in_old_version_check(
                f"lua-load-per-thread {surroundings.folder}/{truncated_responses.FILE}"
            ),
            *([] if run_as is None else [f"user {quote_word(run_as[0])}", f"group {quote_word(run_as[1])}"]),
        ],
    ) + _render_section(
        "defaults",
        [
            "mode http",
            "option dontlognull",
            "option http-ignore-probes",
            # After a reload, clients may still send requests on their existing connections.
            "option idle-close-on-response",
            # Without this option, the request of a disconnected client stays open until the replica sends something.
            # HAProxy 2.6 ignores the option in a backend unless the frontend also has it.
            "option abortonclose",
            # Idle connections may last for days, so only keepalive probes detect a peer that has vanished.
            *(f"option {side}tcpka" for side in ("cli", "srv")),
            *(f"{side}tcpka-{probes}" for side in ("cli", "srv") for probes in ("idle 60s", "intvl 15s", "cnt 8")),
            "option redispatch 1",
            "retries 3",
            f"timeout connect {CONNECT_TIMEOUT_S}s",
            "timeout client 60s",
            "timeout http-request 30s",
            "timeout http-keep-alive 60s",
            "timeout server 60s",
            f"timeout tunnel {TUNNEL_TIMEOUT_S}s",
            *error_pages.render_error_page_rules(surroundings.folder),
        ],
    )


def _render_frontend(
    name: str,
    port: int,
    listening: ListenSettings,
    surroundings: NodeEnvironment,
    *,
    has_paths: bool,
    has_guards: bool,
    has_addresses: bool,
    has_twins: bool,
    has_logins: bool,
    has_holds: bool,
) -> Iterator[str]:
    """Yield the frontend's rules: identify the client, and choose the target by domain and longest path."""
    folder, is_https = surroundings.folder, name == "https"
    # Clients that connect by IP address send no SNI. They get the first certificate in the list.
    strict = "" if has_addresses else " strict-sni"
    tls = f" ssl crt-list {folder}/certificates.list{strict} alpn h2,http/1.1" if is_https else ""
    for address in (*listening.addresses, *listening.floating):
        options = f" transparent{tls}" if address in listening.floating else tls
        yield f"bind [{address}]:{port} v6only{options}" if ":" in address else f"bind {address}:{port}{options}"
    yield "log stdout len 8192 format raw local0 info"
    yield f"log-format {quote_word(_LOG)}"
    if has_holds:
        yield request_holding.TICKET_FORMAT
    # An old worker lives as long as its connections. Their clients must not stay under its outdated access restrictions
    # for that long.
    yield "tcp-request session set-var(proc.current_at) date"
    yield "http-request set-var(proc.current_at) date unless { stopping }"
    yield "http-request capture req.fhdr(user-agent) len 256"
    yield f"http-request return status 421 if {{ stopping }} {{ date,sub(proc.current_at) gt {OLD_GUARDS_S} }}"
    yield _COUNT_TUNNELS
    # Replicas must not parse a different domain from the request than the proxy does.
    odd_host = f"{{ req.fhdr_cnt(host) eq 1 }} !{{ req.fhdr(host) -m reg {quote_word(_HOST)} }}"
    yield f"http-request deny deny_status 400 if {{ req.fhdr_cnt(host) gt 1 }} || {odd_host}"
    # After this upgrade, a client would send requests for any path through the tunnel.
    yield "http-request del-header Upgrade if { req.hdr(upgrade) -i -m beg h2 }"
    own = " ".join(sorted({"127.0.0.1", "::1", surroundings.own_address, *listening.addresses} - {"0.0.0.0", "::"}))
    yield f"http-request set-log-level silent if {{ src {own} }} {{ req.fhdr({QUIET_HEADER.lower()}) -m found }}"
    proxies = listening.trusted_proxies
    if proxies:
        yield from _KEEP_PROXY_CONNECTIONS
    yield from _render_source_acl("from_proxy", proxies)
    yield from render_forwarded_header_rules(name, has_proxies=bool(proxies))
    yield "http-request set-var(txn.host) req.hdr(host),host_only,rtrim(.)"
    if has_logins:
        yield from login_rules.render_login_cookie_rules()
    if is_https:
        yield from truncated_responses.wrap_in_old_version_check(*truncated_responses.RULES)
    kinds = [(name, "")]
    if proxies and not is_https:
        # The upstream proxy has terminated TLS for some of the requests.
        kinds = [("proxied", "{ var(txn.secure) -m bool }"), ("http", "!{ var(txn.secure) -m bool }")]
    chosen = [(f"var(txn.host),map_str({folder}/{kind}.hosts,no-route)", condition) for kind, condition in kinds]
    if has_paths:
        for kind, condition in kinds:
            yield _render_set_target_rule(f"var(txn.host),map_str({folder}/{kind}.hosts)", condition)
        maps = [(f"{folder}/{kind}.paths", condition) for kind, condition in kinds]
        yield from render_path_routing_rules(maps, folder, has_guards=has_guards)
        chosen = [("var(txn.target)", "{ var(txn.target) -m found }")]
    for backend, condition in chosen:
        # An upstream proxy may redirect the CA's ACME challenge to HTTPS.
        if proxies or not is_https:
            challenge = f"{{ path_beg {CHALLENGES} }} !{{ {backend} -m end :{PLAIN_HTTP_SUFFIX} }}"
            yield f"use_backend challenges if {challenge}"
        if has_twins:
            yield durable_responses.render_write_backend_selector(backend, condition, folder)
        yield f"use_backend %[{backend}]" + (f" if {condition}" if condition else "")
    yield "default_backend no-route"


def _render_resend_frontend(surroundings: NodeEnvironment, *, has_twins: bool) -> Iterator[str]:
    yield from request_holding.render_resend_frontend(surroundings.folder, (surroundings.run_as or (None,))[0])
    yield _COUNT_TUNNELS
    if has_twins:
        yield durable_responses.render_write_backend_selector("var(txn.target)", "", surroundings.folder)
    yield "use_backend %[var(txn.target)]"


def _render_set_target_rule(expression: str, *conditions: str) -> str:
    all_conditions = " ".join(filter(None, conditions))
    return f"http-request set-var(txn.target) {expression}" + (f" if {all_conditions}" if all_conditions else "")


class _RoutingMaps(Struct, frozen=True):
    """The contents of the two map files that choose the backend for a request.

    `hosts` maps by domain, for domains whose only route is `/`. `paths` maps by domain and path.
    """

    hosts: str
    paths: str


def _split_host_and_path_routes(
    routed: Mapping[str, RouteTarget],
) -> tuple[dict[str, RouteTarget], dict[str, RouteTarget]]:
    """Split targets into those for `_RoutingMaps.hosts`, by domain, and the others, by `make_route_map_key`.

    `make_route_map_key` has already validated the domains.
    """
    routes_of = Counter([target.route.domain for target in routed.values()])
    hosts, paths = {}, {}
    for key, target in routed.items():
        route = target.route
        if route.path == "/" and not route.exact and routes_of[route.domain] == 1 and WILDCARD not in route.domain:
            hosts[route.domain] = target
        else:
            paths[key] = target
    return hosts, paths


def _render_routing_maps(
    hosts: Mapping[str, RouteTarget], paths: Mapping[str, RouteTarget], answer: Callable[[RouteTarget], str]
) -> _RoutingMaps:
    def lines(keys: Mapping[str, RouteTarget]) -> str:
        return "".join([f"{key} {_LEFT_OUT if each.problem else answer(each)}\n" for key, each in keys.items()])

    closed = "".join(f"{key} no-route\n" for key in wildcard_exclusion_keys(list(paths.values())) if key not in paths)
    return _RoutingMaps(lines(hosts), lines(paths) + closed)


def _choose_http_backend(target: RouteTarget, served: Mapping[str, str]) -> str:
    """Return the name of the backend that handles plain HTTP requests for `target`."""
    route = target.route
    has_credentials = route.basic_auth is not None or route.login is not None
    if route.tls == OFF or route.keep_http or (route.redirect is not None and not has_credentials):
        return target.name
    return "to-https" if target.name in served else "no-certificate"


def _render_certificate_list(targets: Iterable[RouteTarget], served: Mapping[str, str], folder: Path) -> str:
    """Return HAProxy's certificate list, with the certificates for IP addresses first.

    Each domain uses the certificate of its first target that has one.
    """
    files: dict[str, str] = {}
    for target in targets:
        if target.name in served:
            files.setdefault(target.route.domain, served[target.name])
    domains: dict[str, list[str]] = {}
    for domain, file in sorted(files.items()):
        domains.setdefault(file, []).append(domain)
    ordered = sorted(domains.items(), key=lambda item: (not any(map(_is_ip_address, item[1])), item))
    return "".join(
        f"{folder}/{file} {' '.join(map(validate_unquoted_name, names[first : first + _MAX_VALUES_PER_LINE]))}\n"
        for file, names in ordered
        for first in range(0, len(names), _MAX_VALUES_PER_LINE)
    )


def _is_ip_address(domain: str) -> bool:
    return domain.replace(".", "").isdecimal()


def _render_source_acl(acl: str, ranges: Sequence[str]) -> Iterator[str]:
    """Yield the lines of an ACL that matches clients in `ranges`. Raises Unencodable."""
    networks = [normalize_cidr(each) for each in ranges]
    for first in range(0, len(networks), _MAX_VALUES_PER_LINE):
        yield f"acl {acl} src {' '.join(networks[first : first + _MAX_VALUES_PER_LINE])}"


def _render_builtin_backends(listening: ListenSettings, surroundings: NodeEnvironment) -> Iterator[tuple[str, str]]:
    """Yield the built-in backends that have no replicas, such as those for ACME challenges and error pages."""
    scheme, _, place = surroundings.api.partition("://")
    api = f"server api {place}" + (" ssl verify none" if scheme == "https" else "")
    port = "" if listening.public_https_port == 443 else f":{listening.public_https_port}"
    secure = [f"http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq]"]
    if port and listening.http_port != 80:
        # A client that specifies no port has reached port 80 of a load balancer, which also serves port 443.
        usual = "http-request redirect code 308 location https://%[var(txn.host)]%[pathq]"
        secure.insert(0, f"{usual} unless {{ req.hdr(host) -m sub : }}")
    waits = "This domain has no certificate yet. `hivemind domain info` says why.\\n"
    yield (
        "challenges",
        _render_section("backend challenges", ["retries 0", "timeout server 15s", _AWAIT_HALF_CLOSED, api]),
    )
    yield "to-https", _render_section("backend to-https", secure)
    yield "no-certificate", _render_section("backend no-certificate", [_static_response_rule(503, waits)])
    left_out = "This address is out of service. `hivemind domain info` says why.\\n"
    yield _LEFT_OUT, _render_section(f"backend {_LEFT_OUT}", [_static_response_rule(503, left_out)])
    table = "stick-table type string len 255 size 100k expire 1m store conn_cur"
    yield TUNNELS, _render_section(f"backend {TUNNELS}", [table])
    yield GUARDS, _render_section("backend guards", [f"acl loaded be_name -f {surroundings.folder}/{GUARDS}"])
    yield "no-route", _render_section("backend no-route", [_static_response_rule(404, "No app has this address.\\n")])


def _static_response_rule(status: int, text: str) -> str:
    return f'http-request return status {status} content-type text/plain string "{text}"'


def _build_client_ip_lists(target: RouteTarget, clients: AllowedClients) -> dict[str, frozenset[str]]:
    # The hash within the target's name is so short that another tenant could find a path that collides with it.
    name = hashlib.blake2s(target.name.encode(), digest_size=16).hexdigest()
    lists = {} if clients.admitted is None else {f"{name}.{ADMITTED}": clients.admitted}
    return lists | ({f"{name}.{REFUSED}": clients.refused} if clients.refused else {})


def _render_network_policy_rules(lists: Iterable[str], surroundings: NodeEnvironment) -> Iterator[str]:
    """Yield the rules that enforce network policies. Requests from the node itself are exempt."""
    for name in lists:
        yield f"acl this_node src 127.0.0.0/8 ::1 {surroundings.own_address}"
        listed = f"{{ src -f {surroundings.folder}/{name} }}"
        condition = f"unless {listed} || this_node" if name.endswith(ADMITTED) else f"if {listed} !this_node"
        yield f"http-request deny deny_status 403 {condition}"


def _render_admission_rules(
    target: RouteTarget, ticket: str, lists: Iterable[str], surroundings: NodeEnvironment
) -> Iterator[str]:
    """Yield the first rules of a backend.

    A request may be queued until a replica is ready, and then resent. A resent request passes through these rules
    again, but skips the later `http-request` rules.
    """
    route = target.route
    if route.hsts is not None:
        header = f"Strict-Transport-Security max-age={round(duration_s(route.hsts))}"
        yield f"http-after-response set-header {header} if {{ ssl_fc }} || {{ var(txn.secure) -m bool }}"
    if route.allow_from:
        yield from _render_source_acl("allowed", route.allow_from)
        yield "http-request deny deny_status 403 unless allowed"
    if target.may_queue_requests:
        yield from request_holding.render_hold_rules(target, ticket, surroundings.folder)
    # Policies depend on the replicas, so they are checked after the wait.
    yield from _render_network_policy_rules(lists, surroundings)
    if (surroundings.relayed or route.durable_responses) and route.redirect is None:
        # A relay accepts the connection before it knows whether the replica will, and an idle connection may lead to a
        # lost node. Other routes skip retries, which saves the buffer that each retryable request needs.
        yield "retry-on conn-failure empty-response"
        yield "http-request disable-l7-retry unless { method GET HEAD OPTIONS }"
        if not surroundings.relayed:
            yield durable_responses.SKIP_RETRY_IF_BUSY
    if route.sticky:
        # Earlier versions had one cookie for all apps.
        for name in (STICKY_COOKIE, _make_sticky_cookie_name(target)):
            yield f"http-request set-var(txn.stuck) req.cook({name})"


def _make_sticky_cookie_name(target: RouteTarget) -> str:
    """Return the name of the sticky session cookie for the target's app.

    Each app on a domain needs its own cookie. All routes of one app share a cookie.
    """
    return f"{STICKY_COOKIE}_{hashlib.blake2s(target.app.encode(), digest_size=4).hexdigest()}"


def _render_backend_rules(target: RouteTarget, access: BasicAuthAccess | None, checks: Sequence[str]) -> Iterator[str]:
    route = target.route
    if route.cors is not None:
        yield from headers.render_cors_rules(route.cors)
    if route.headers is not None:
        yield from headers.render_response_header_rules(route.headers)
    if route.cors is not None and route.cors.anonymous_preflight:
        yield headers.render_preflight_rule(route.cors)
    if route.rate_limit is not None:
        yield from rate_limits.render_rate_limit_rules(target, route.rate_limit)
    yield from checks
    if access is not None:
        yield from _render_basic_auth_rules(target, access)
    if route.forward_auth is not None:
        yield from forward_auth.render_forward_auth_rules(target, route.forward_auth)
    if route.cors is not None and not route.cors.anonymous_preflight:
        yield headers.render_preflight_rule(route.cors)
    stripped = route.stripped_prefix
    if route.redirects or route.rewrites:
        yield from rewrites.render_normalisation_rules(route.path)
        stripped = rewrites.normalise_path(stripped)
    if route.redirects:
        yield from rewrites.render_redirect_rules(route.redirects)
    redirect = route.redirection
    if redirect is not None:
        if not redirect.keep_path:
            place = f"location {quote_format_literal(redirect.to)}"
        elif route.exact and urlsplit(redirect.to).path.strip("/"):
            place = f"location {quote_format_literal(redirect.to)}%[pathq,regsub(^[^?]*,)]"
        else:
            place = f"prefix {quote_format_literal(redirect.to.rstrip('/'))}"
        yield f"http-request redirect code {redirect.status} {place}"
        return
    yield from _BALANCE.get(target.strategy, ("balance roundrobin",))
    timeout_ms = round(min(route.timeout_s, MAX_TIMEOUT_S) * 1000)
    yield f"timeout server {timeout_ms}ms"
    if route.timeout_s > TUNNEL_TIMEOUT_S:
        yield f"timeout tunnel {timeout_ms}ms"
    else:
        yield _AWAIT_HALF_CLOSED
    if target.may_queue_requests and target.is_single:
        yield f"timeout connect {_SINGLE_CONNECT_TIMEOUT_S}s"
    if route.max_body_bytes is not None:
        yield from body_limit.render_body_limit_rules(route.max_body_bytes)
    if route.compress:
        yield from ("filter compression", "compression algo gzip", f"compression type {_COMPRESSED_TYPES}")
        yield from truncated_responses.wrap_in_old_version_check(truncated_responses.BEFORE_COMPRESSION)
    if stripped:
        yield f"http-request set-header X-Forwarded-Prefix {quote_format_literal(route.stripped_prefix)}"
        # Other spellings of the same path have a different length.
        yield f"http-request deny deny_status 400 unless {{ path -m beg {quote_word(stripped)} }}"
        yield f"http-request set-path /%[path,bytes({len(stripped)}),ltrim(/)]"
    if route.rewrites:
        yield from rewrites.render_rewrite_rules(route.rewrites)
    if route.headers is not None:
        yield from headers.render_request_header_rules(route.headers)
    if target.may_queue_requests:
        yield request_holding.RESEND
    if route.sticky:
        # The pattern keeps clients from choosing `request_holding.SERVER`.
        yield "use-server %[var(txn.stuck)] if { var(txn.stuck) -m reg ^[A-Za-z0-9] }"
        yield "http-response set-var(txn.server) srv_name"
        cookie = f"{_make_sticky_cookie_name(target)}=%[srv_name]; Path=/; HttpOnly; SameSite=Lax"
        is_known = f"{{ var(txn.stuck),strcmp(txn.server) eq 0 }} || {request_holding.WAS_RESENT}"
        yield f"http-response add-header Set-Cookie '{cookie}' unless {is_known}"


def _render_basic_auth_rules(target: RouteTarget, access: BasicAuthAccess) -> Iterator[str]:
    """Yield the basic auth rules of a backend.

    A table caches the digests of valid credentials, so that the slow password hash is computed only once for each.
    """
    if access.problem:
        yield _static_response_rule(
            503, "The users of this address cannot be read. `hivemind domain info` says why.\\n"
        )
        return
    yield "stick-table type binary len 32 size 10k expire 10m store gpt0"
    yield "acl named req.hdr(authorization) -m found"
    yield "http-request track-sc0 req.fhdr(authorization,1),sha2(256) if named"
    is_known = f"named {{ sc0_get_gpt0 eq 1 }} || named {{ http_auth({target.name}) }}"
    if any(user.is_verified_by_lua for user in access.users):
        is_known += f" || named {{ lua.apache_login({target.name}) -m bool }}"
    yield f"http-request auth realm {quote_word(target.route.domain)} unless {is_known}"
    yield "http-request sc-set-gpt0(0) 1"


def build_backend_servers(
    target: RouteTarget, addresses: Mapping[str, Mapping[str, str]], folder: Path
) -> dict[str, dict[str, Server]]:
    """Return the servers of the target's backends, by backend name. Raises Unencodable."""
    servers = {
        target.name: _build_replica_servers(target.replicas, target.route.scheme, addresses.get(target.name, {}))
    }
    if target.may_queue_requests:
        # This server is listed last, so it is updated after replicas are added and before any is removed.
        servers[target.name][request_holding.SERVER] = Server(
            address=request_holding.backup_server_address(folder),
            weight=target.hold,
            options=request_holding.render_backup_server_options(target.route.scheme),
            reuses_connections=False,
        )
    if (verifier := target.verifier) is not None:
        name, replicas = (
            forward_auth.make_auth_server_backend_name(target),
            [Replica(each, 1) for each in verifier.backends],
        )
        servers[name] = _build_replica_servers(replicas, verifier.scheme, addresses.get(name, {}))
    if target.route.durable_responses:
        # A write on an idle connection to a lost node would fail, because writes must not be retried.
        servers[durable_responses.make_write_backend_name(target)] = {
            name: replace(server, reuses_connections=False) for name, server in servers[target.name].items()
        }
    return servers


def _build_replica_servers(replicas: Sequence[Replica], scheme: str, addresses: Mapping[str, str]) -> dict[str, Server]:
    """Return the HAProxy server for each replica, by name. Replicas without an address are skipped."""
    largest = max((replica.weight for replica in replicas), default=1)
    options = _SERVER_OPTIONS[scheme]
    servers = {}
    for replica in replicas:
        task_id = replica.backend.task_id
        if task_id in addresses:
            weight = replica.weight if largest <= _MAX_WEIGHT else -(-replica.weight * _MAX_WEIGHT // largest)
            servers[validate_unquoted_name(task_id)] = Server(
                address=validate_server_address(addresses[task_id]), weight=weight, options=options
            )
    return servers
