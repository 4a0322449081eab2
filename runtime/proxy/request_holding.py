"""Generates the HAProxy rules and Lua that hold (queue) requests while their app is briefly unavailable.

Each backend has a backup server, `SERVER`, whose weight encodes the route's `HoldReason` state. A hold therefore starts
and ends without a reload, and no Lua runs while the weight is 0.

The backup server forwards through a Unix socket to the same backend in the newest worker. Two kinds of requests are
resent this way. The first kind failed to connect to a lost replica: these are already past the hold rules, and could
not be held otherwise. The second kind waits in an old worker: these would never reach the next replica, because old
workers reject commands that change servers.

This module does no I/O.
"""

import hashlib
from collections.abc import Iterator, Mapping
from pathlib import Path

from consensus.model.http_route import MAX_TIMEOUT_S
from runtime.proxy.encoding import quote_word
from runtime.proxy.route_targets import HoldReason, RouteTarget

FILE = "holding.lua"
FRONTEND = "resent"
SERVER = "_hold"
OUTDATED = "outdated.list"
"""ACL file that lists, in an old worker, the backends whose servers have changed since the reload."""
PROBE_AGENT = "hivemind-probe"
"""The user agent of the node's own probes. Probes are never held, so that site health checks detect an outage."""
WAS_RESENT = f"{{ srv_name -m str {SERVER} }}"
"""HAProxy condition that matches responses to resent requests, which have already passed the backend once."""
TICKET_FORMAT = "unique-id-format %[var(txn.ticket)]"
"""Frontend line that puts a resent request's ticket (which identifies its backend) and deadline into its PROXY protocol
header.
"""
MAX_PER_ROUTE = 1000
MAX_PER_NODE = 4000
_FAIR_SHARE = 50
"""A per-route limit on held requests. It applies once half of the node's overall limit is used."""
_SOCKET = "hold.sock"
_DEADLINES = "deadlines.map"
"""Map file from each backend to the deadline of the first request in its current hold."""
_TICKETS = "tickets.map"
_IS_HELD = f"{{ srv_uweight({SERVER}) gt 0 }}"
_IS_RESENT = "{ var(txn.is_resent) -m found }"
_MUST_RESEND = "{ var(txn.must_resend) -m found }"
SKIP_IF_RESENT = f"http-request allow if {_IS_RESENT}"
RESEND = f"use-server {SERVER} if {_MUST_RESEND}"
_LUA = """
local POLL_MS, SECOND = 200, 1 << 20
local deadlines, threads = Map.new(DEADLINES, Map._str), nil

local function now_ms()
  local now = core.now()
  return now.sec * 1000 + now.usec // 1000
end

-- Lua is not told of a client that leaves, so a counter would leak. Instead, each request is counted anew every second.
-- Each thread has its own variables, since there is no atomic increment. A value holds the second and its count.
local function read_count(txn, key, thread, second)
  local name = ("proc.held_%s_%d_%d"):format(key, thread, second % 2)
  local value = txn:get_var(name) or 0
  return value // SECOND == second and value % SECOND or 0, name
end

local function add_request(txn, route, second)
  for _, key in ipairs({route, "node"}) do
    local count, name = read_count(txn, key, core.thread, second)
    txn:set_var(name, second * SECOND + count + 1)
  end
end

local function count_requests(txn, key, second)
  threads = threads or math.tointeger(core.get_info().Nbthread)
  local total = 0
  for thread = 1, threads do
    total = total + math.max((read_count(txn, key, thread, second - 1)), (read_count(txn, key, thread, second)))
  end
  return total
end

local function admit(txn, route, second)
  local own, all = count_requests(txn, route, second), count_requests(txn, "node", second)
  if all >= MAX_PER_NODE or own >= (all < MAX_PER_NODE // 2 and MAX_PER_ROUTE or FAIR_SHARE) then
    return false
  end
  -- The last second's count is the larger one until all requests have woken up.
  add_request(txn, route, second - 1)
  return true
end

local function is_stopping(txn)
  local stopping = txn.f:stopping()
  return stopping == true or stopping == 1
end

local function wait(txn, route, until_ms)
  local first_ms, counted = tonumber(deadlines:lookup(txn.f:be_name()) or ""), nil
  if not first_ms then
    core.set_map(DEADLINES, txn.f:be_name(), tostring(until_ms))
  end
  -- After the first request's deadline the app is not merely interrupted, so new requests do not wait.
  local may_wait = now_ms() < (first_ms or until_ms) and txn.sf:req_fhdr("user-agent") ~= PROBE_AGENT
  while not is_stopping(txn) do
    local hold, now = txn.f:srv_uweight(SERVER), now_ms()
    local second = now // 1000
    if hold == 0 then
      return "pass"
    elseif not (may_wait and now < until_ms and (counted or admit(txn, route, second))) then
      -- The app may not need its dependency for this request. A resent one might circle through the backup server.
      return hold == FOR_DEPENDENCY and not txn:get_var("txn.is_resent") and "pass" or "refuse"
    end
    if counted ~= second then
      counted = second
      add_request(txn, route, second)
    end
    core.msleep(POLL_MS)
  end
  return "resend"
end

core.register_action("hold", {"http-req"}, function(txn, route, timeout_ms)
  local until_ms = tonumber(txn:get_var("txn.hold_until") or "") or now_ms() + tonumber(timeout_ms)
  txn:set_var("txn.ticket", route .. ":" .. until_ms)
  -- HAProxy continues with the next rule if it aborts the script.
  txn:set_var("txn.is_refused", 1)
  local verdict = wait(txn, route, until_ms)
  if verdict == "resend" then
    txn:set_var("txn.must_resend", 1)
  end
  if verdict ~= "refuse" then
    txn:unset_var("txn.is_refused")
  end
end, 2)
"""


def wrap_in_lua_support_check(*lines: str) -> tuple[str, ...]:
    """Wrap `lines` in a check for Lua support.

    Holding is on by default, so it must not break HAProxy builds without Lua.
    """
    return ".if feature(LUA)", *lines, ".endif"


def make_resend_ticket(target: RouteTarget, *, app_has_login: bool) -> str:
    """Return the ticket that identifies the target's backend for resent requests.

    Resent requests skip authentication, so the ticket changes whenever the authentication settings do.
    """
    identity = target.name, target.route.basic_auth, target.route.login, app_has_login
    return hashlib.blake2s(repr(identity).encode(), digest_size=16).hexdigest()


def make_lua_and_map_files(tickets: Mapping[str, str], folder: Path, max_connections: int) -> dict[str, str]:
    """Return the Lua script and its map files, by file name. `tickets` maps each ticket to its backend."""
    per_node = min(MAX_PER_NODE, max_connections // 4)
    constants = (
        f'local SERVER, PROBE_AGENT, FOR_DEPENDENCY = "{SERVER}", "{PROBE_AGENT}", {HoldReason.FOR_DEPENDENCY}\n'
        f'local DEADLINES = "{folder}/{_DEADLINES}"\n'
        f"local MAX_PER_ROUTE, MAX_PER_NODE, FAIR_SHARE = {MAX_PER_ROUTE}, {per_node}, {_FAIR_SHARE}\n"
    )
    return {
        FILE: constants + _LUA,
        OUTDATED: "",
        _DEADLINES: "",
        _TICKETS: "".join(f"{ticket} {backend}\n" for ticket, backend in tickets.items()),
    }


def render_resend_frontend(folder: Path, user: str | None) -> Iterator[str]:
    """Yield the lines that accept a resent request and set its `txn.target`. `user` is the workers' user, if any."""
    yield f"bind {backup_server_address(folder)} accept-proxy mode 600" + (f" user {quote_word(user)}" if user else "")
    yield TICKET_FORMAT
    yield "http-request set-var(txn.is_resent) int(1)"
    yield "http-request set-var(txn.hold_until) fc_pp_unique_id,field(2,:)"
    yield f"http-request set-var(txn.target) fc_pp_unique_id,field(1,:),map_str({folder}/{_TICKETS})"


def backup_server_address(folder: Path) -> str:
    return f"unix@{folder}/{_SOCKET}"


def render_backup_server_options(scheme: str) -> str:
    """Return the options for the backup server `SERVER`. gRPC needs HTTP/2 end to end."""
    protocol = "" if scheme == "http" else " proto h2 ws h1"
    return f" backup send-proxy-v2 proxy-v2-options unique-id{protocol}"


def render_hold_rules(target: RouteTarget, ticket: str, folder: Path) -> Iterator[str]:
    """Yield the rules that hold a request. Rules before `SKIP_IF_RESENT` also run again for a resent request."""
    route = target.route
    yield f"http-request set-var(txn.ticket) str({ticket})"
    is_outdated = f"{{ stopping }} {{ be_name -f {folder}/{OUTDATED} }}"
    yield from wrap_in_lua_support_check(
        f"http-request lua.hold {ticket} {round(route.hold_timeout_s * 1000)} if {_IS_HELD} || {is_outdated}",
        "http-request deny deny_status 503 if { var(txn.is_refused) -m found }",
        ".else",
        f"http-request deny deny_status 503 if {_IS_RESENT}",
    )
    timeout_ms = round(min(route.timeout_s + route.hold_timeout_s, MAX_TIMEOUT_S) * 1000)
    yield f"http-request set-timeout server {timeout_ms}ms if {_MUST_RESEND}"


def make_deadline_reset_command(backend: str, folder: Path) -> str:
    """Return the command that clears the deadline of the backend's previous hold."""
    return f"del map {folder}/{_DEADLINES} {backend}"
