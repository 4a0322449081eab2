"""Generates the HAProxy Lua script and configuration sections for forward authentication. Does no I/O.

The script asks an authentication server (the verifier) whether to allow each request. It connects through a socket of
HAProxy itself, so the verifier's replicas are load-balanced, retried and updated without a reload like any others. A
request passes only if the script has set a variable, so any error denies it.

Sources: the ForwardAuth middleware of Traefik 3.7, and the template of ingress-nginx.
"""

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from consensus.model.forward_auth import FRAMING_HEADERS, OWN_HOST, ForwardAuth
from runtime.proxy.auth_servers import ResolvedAuthServer
from runtime.proxy.encoding import Unencodable, quote_word
from runtime.proxy.route_targets import RouteTarget

FILE = "forward_auth.lua"
FRONTEND = "verifiers"
TIMEOUT_S = 30
"""Inactivity timeout for the authentication server. The value matches Traefik's."""
_SOCKET = "verifiers.sock"
_VERIFIER_HEADER = "x-hivemind-verifier"
"""Header that the script uses to select a backend, and to distinguish the server's responses from HAProxy's."""
PATH_TRAVERSAL = r"(?i)(/|%2f|%5c|\\)([.]|%2e){1,2}($|[/;\\]|%2f|%5c)"
_REPLY_BYTES = 56_000
"""A reply built in Lua must fit into one HAProxy buffer."""
_LUA = """
local OF_PROXIES = {"x-forwarded-*", "x-original-*", "x-real-ip", "x-scheme", "x-sent-from", "x-auth-request-redirect",
  "forwarded", CHOICE}

-- CGI and WSGI read underscores and dots in the names of headers as hyphens.
local function is_among(name, patterns)
  name = name:gsub("[_.]", "-")
  for _, pattern in ipairs(patterns) do
    if name == pattern or (pattern:sub(-1) == "*" and name:sub(1, #pattern - 1) == pattern:sub(1, -2)) then
      return true
    end
  end
  return false
end

local function describe(txn)
  local fetch = txn.sf
  local proto, uri = fetch:req_hdr("x-forwarded-proto"):lower(), fetch:pathq()
  return {
    scheme = (proto == "https" or proto == "wss") and "https" or "http",
    host = txn:get_var("txn.host"),
    http_host = fetch:req_fhdr("host"),
    request_method = fetch:method(),
    request_uri = uri,
    escaped_request_uri = uri:gsub("[^%w._~-]", function(byte) return ("%%%02X"):format(byte:byte()) end),
  }
end

local function write_question(txn, route, request, host, method)
  local lines = {method .. " " .. route.target .. " HTTP/1.1"}
  local function add(name, value)
    lines[#lines + 1] = name .. ": " .. value
  end
  add("host", host)
  add(CHOICE, route.backend)
  add("connection", "close")
  if method ~= "GET" and method ~= "HEAD" then
    add("content-length", "0")
  end
  for name, values in pairs(txn.http:req_get_headers()) do
    local is_wanted = #route.request_headers == 0 or is_among(name, route.request_headers)
    if is_wanted and not FRAMING[name] and not is_among(name, OF_PROXIES) then
      for i = 0, #values do
        add(name, values[i])
      end
    end
  end
  add("x-forwarded-for", txn.sf:src())
  add("x-real-ip", txn.sf:src())
  add("x-forwarded-method", txn.sf:method())
  add("x-forwarded-proto", request.scheme)
  add("x-forwarded-host", request.http_host)
  add("x-forwarded-port", txn.sf:req_hdr("x-forwarded-port"))
  if route.style == "nginx" then
    add("x-original-url", request.scheme .. "://" .. request.http_host .. request.request_uri)
    add("x-original-uri", request.request_uri)
    add("x-original-method", txn.sf:method())
    add("x-auth-request-redirect", request.request_uri)
    add("x-scheme", request.scheme)
  else
    add("x-forwarded-uri", request.request_uri)
  end
  return table.concat(lines, "\\r\\n") .. "\\r\\n\\r\\n"
end

-- The functions that read return nil for an answer that breaks off.
local function read_head(socket)
  local status = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.%d (%d%d%d)") or "")
  local headers = {}
  while status do
    local line = socket:receive("*l")
    if line == "" and status < 200 and status ~= 101 then
      return read_head(socket)
    elseif line == "" then
      local is_answered = headers[CHOICE] ~= nil
      headers[CHOICE] = nil
      return is_answered and {status = status, headers = headers} or nil
    end
    local name, value = (line or ""):match("^([^:]+): *(.*)$")
    if not name then
      return nil
    end
    name = name:lower()
    headers[name] = headers[name] or {}
    table.insert(headers[name], value)
  end
end

local function read_body(socket, headers, limit)
  if headers["content-length"] then
    local size = tonumber(headers["content-length"][1])
    return size > 0 and size <= limit and socket:receive(size) or nil
  end
  local pieces = {}
  if not headers["transfer-encoding"] then
    -- The size of one read is not known in advance, so this one goes by bytes.
    for byte in function() return socket:receive(1) end do
      pieces[#pieces + 1] = byte
      if #pieces > limit then
        return nil
      end
    end
    return table.concat(pieces)
  end
  while true do
    local size = tonumber((socket:receive("*l") or ""):match("^%x+") or "", 16)
    if size == 0 then
      return table.concat(pieces)
    end
    local piece = size and size <= limit and socket:receive(size)
    if not piece or not socket:receive("*l") then
      return nil
    end
    pieces[#pieces + 1], limit = piece, limit - size
  end
end

local function ask(question, wants_body)
  local socket, answer = core.tcp(), nil
  socket:settimeout(TIMEOUT_S + 5)
  if socket:connect(SOCKET) and socket:send(question) then
    answer = read_head(socket)
  end
  if answer and wants_body and answer.status >= 300 then
    local room = REPLY_BYTES
    for name, values in pairs(answer.headers) do
      room = room - #table.concat(values) - #values * (#name + 8)
    end
    answer.body = read_body(socket, answer.headers, room)
  end
  socket:close()
  return answer
end

local function choose_cookies(route, answer)
  local chosen = {}
  for _, cookie in ipairs(answer.headers["set-cookie"] or {}) do
    if route.cookies["*"] or route.cookies[cookie:match("^[^=]*")] then
      chosen[#chosen + 1] = cookie
    end
  end
  return chosen
end

local function admit(txn, route, answer)
  for name in pairs(txn.http:req_get_headers()) do
    if is_among(name, route.response_headers) and not FRAMING[name] then
      txn.http:req_del_header(name)
    end
  end
  for name, values in pairs(answer.headers) do
    if is_among(name, route.response_headers) and not FRAMING[name] then
      for _, value in ipairs(values) do
        txn.http:req_add_header(name, value)
      end
      -- HAProxy silently leaves out a header for which the request has no room.
      if txn.f:req_fhdr_cnt(name) ~= #values then
        return txn:done({status = 431})
      end
    end
  end
  local cookies = choose_cookies(route, answer)
  if #cookies > 0 then
    txn:set_var("txn.verifier_cookies", table.concat(cookies, "\\n"))
  end
  txn:set_var("txn.verified", true)
end

local function refuse(txn, route, request, origin, answer)
  local status, headers, body = answer.status, answer.headers, answer.body
  if status == 401 and route.signin ~= "" then
    local location = route.signin:gsub("%$([%w_]+)", request)
    status, headers, body = 302, {location = {location}, ["set-cookie"] = choose_cookies(route, answer)}, nil
  elseif route.style == "nginx" or status < 200 then
    headers = {["www-authenticate"] = status == 401 and headers["www-authenticate"] or nil}
    status = (status == 401 or status == 403) and status or 500
  elseif headers.location and not route.keep_location and (headers.location[1] .. " "):match("^/[^/]") then
    headers.location = {origin .. headers.location[1]}
  end
  local reply = txn:reply()
  reply:set_status(status)
  for name, values in pairs(headers) do
    if not FRAMING[name] and (body or name ~= "content-encoding") then
      for _, value in ipairs(values) do
        reply:add_header(name, value)
      end
    end
  end
  if body and txn.sf:method() ~= "HEAD" then
    reply:set_body(body)
  end
  txn:done(reply)
end

core.register_action("forward_auth", {"http-req"}, function(txn, name)
  local route, request = ROUTES[name], describe(txn)
  local host = route.host ~= "" and route.host or request.http_host
  local method = route.method == "original" and txn.sf:method() or route.method
  local answer = ask(write_question(txn, route, request, host, method), route.style == "traefik" and method ~= "HEAD")
  if answer and answer.status >= 200 and answer.status < 300 then
    admit(txn, route, answer)
  elseif answer then
    refuse(txn, route, request, route.scheme .. "://" .. host, answer)
  end
end, 1)

core.register_action("forward_auth_cookies", {"http-res"}, function(txn)
  for cookie in txn:get_var("txn.verifier_cookies"):gmatch("[^\\n]+") do
    txn.http:res_add_header("set-cookie", cookie)
  end
end)
"""


def make_auth_server_backend_name(target: RouteTarget) -> str:
    """Return the backend name for the target's verifier.

    The name has no colon, so request metrics do not attribute the backend to an app.
    """
    return f"verifier-{hashlib.blake2s(target.name.encode(), digest_size=16).hexdigest()}"


def render_forward_auth_rules(target: RouteTarget, auth: ForwardAuth) -> Iterator[str]:
    """Yield the forward authentication rules for the target's own backend. Raises Unencodable."""
    for field, problem in auth.problems():
        raise Unencodable(f"login.forward.{field}: {problem}")
    if target.verifier is None:
        raise Unencodable("login.forward: its server was not looked up")
    # Reject path traversal: the server might allow `/public/../admin` under a rule for `/public`.
    yield f"http-request deny deny_status 400 if {{ path -m reg {quote_word(PATH_TRAVERSAL)} }} || !{{ path -m beg / }}"
    yield f"http-request lua.forward_auth {make_auth_server_backend_name(target)}"
    text = "The login server of this address does not respond.\\n"
    is_verified = "{ var(txn.verified) -m bool }"
    yield f'http-request return status 503 content-type text/plain string "{text}" unless {is_verified}'
    if auth.cookies:
        yield "http-response lua.forward_auth_cookies if { var(txn.verifier_cookies) -m found }"


def render_auth_server_backend() -> Iterator[str]:
    """Yield the lines of a verifier's backend, without its servers."""
    yield "balance roundrobin"
    yield f"timeout server {TIMEOUT_S}s"
    # Each authentication request is the first on its connection, and would otherwise open a new connection to the
    # server.
    yield "http-reuse always"
    yield "retry-on conn-failure empty-response"


def render_auth_server_frontend(folder: Path, user: str | None) -> Iterator[str]:
    """Yield the lines of the frontend that the script connects to. `user` is the workers' user, if any."""
    yield f"bind unix@{folder}/{_SOCKET} mode 600" + (f" user {quote_word(user)}" if user else "")
    yield f"http-request set-var(txn.verifier) req.hdr({_VERIFIER_HEADER})"
    yield f"http-request del-header {_VERIFIER_HEADER}"
    # This rule is not applied to errors that HAProxy generates itself.
    yield f"http-response set-header {_VERIFIER_HEADER} answered"
    yield "use_backend %[var(txn.verifier)] if { var(txn.verifier) -m beg verifier- }"


def render_lua_script(targets: Iterable[RouteTarget], folder: Path) -> str:
    """Return the Lua script for the targets that have a verifier, or "" if there are none."""
    routes = [
        f"  [{_quote_lua_string(make_auth_server_backend_name(target))}] ="
        f" {_encode_route_as_lua(target, auth, target.verifier)},\n"
        for target in targets
        if (auth := target.route.forward_auth) is not None and target.verifier is not None
    ]
    if not routes:
        return ""
    return (
        f"local SOCKET, CHOICE = {_quote_lua_string(f'unix@{folder}/{_SOCKET}')},"
        f" {_quote_lua_string(_VERIFIER_HEADER)}\n"
        f"local TIMEOUT_S, REPLY_BYTES = {TIMEOUT_S}, {_REPLY_BYTES}\n"
        f"local FRAMING = {_encode_lua_set(FRAMING_HEADERS)}\n"
        f"local ROUTES = {{\n{''.join(routes)}}}\n{_LUA}"
    )


def _encode_route_as_lua(target: RouteTarget, auth: ForwardAuth, verifier: ResolvedAuthServer) -> str:
    server = auth.server
    fields = {
        "backend": _quote_lua_string(make_auth_server_backend_name(target)),
        "scheme": _quote_lua_string(server.scheme),
        "host": _quote_lua_string(
            "" if server.host == OWN_HOST else server.host + (f":{server.port}" if server.port else "")
        ),
        "target": _quote_lua_string(verifier.target or server.target),
        "style": _quote_lua_string(auth.style),
        "method": _quote_lua_string(auth.method),
        "signin": _quote_lua_string(auth.signin or ""),
        "keep_location": str(auth.keep_location).lower(),
        "request_headers": _encode_header_names_as_lua(auth.request_headers),
        "response_headers": _encode_header_names_as_lua(auth.response_headers),
        "cookies": _encode_lua_set(auth.cookies),
    }
    return "{" + ", ".join(f"{name} = {value}" for name, value in fields.items()) + "}"


def _encode_header_names_as_lua(names: Iterable[str]) -> str:
    return "{" + ", ".join(_quote_lua_string(name.lower().replace("_", "-")) for name in names) + "}"


def _encode_lua_set(items: Iterable[str]) -> str:
    return "{" + ", ".join(f"[{_quote_lua_string(item)}] = true" for item in sorted(items)) + "}"


def _quote_lua_string(text: str) -> str:
    """Encode `text` as a Lua string literal."""
    plain = (chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\{byte:03}" for byte in text.encode())
    return f'"{"".join(plain)}"'
