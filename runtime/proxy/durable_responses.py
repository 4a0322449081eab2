"""Generates the HAProxy Lua script for durable responses. Does no I/O.

With durable responses, a successful response to a write is delayed until the daemon confirms that the write is
replicated. Some apps send the headers first and write later. So each part of the response needs a confirmation that was
requested after that part arrived. For a large response, only the headers and the last `_TAIL_BYTES` are delayed.

A Lua action holds the headers, and can still replace them with an error. A Lua filter holds the body, and can only
abort. A filter slows every request of its backend, so writes use a separate copy of the route's backend. The module
`gate` implements the daemon's side.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path

from runtime.proxy.encoding import validate_unquoted_name
from runtime.proxy.request_holding import WAS_RESENT
from runtime.proxy.route_targets import RouteTarget

FILE = "durable.lua"
MAP = "durable.map"
SOCKET = "relays/durable"
"""The daemon's confirmation socket, relative to the proxy's directory."""
TIMEOUT_S = 55
"""How long a response waits for the daemon, which may be restarting."""
SKIP_RETRY_IF_BUSY = "http-request disable-l7-retry if { be_sess_rate gt 1000 }"
"""Disables retries on busy routes.

To retry a read, HAProxy copies its buffer, which costs a fifth of peak throughput. Retries mainly help reads that fail
on an idle connection. On a busy route, connections are idle only briefly, so such a failure is no worse than that of
the requests already in progress.
"""
_SUFFIX = ":writes"
_TAIL_BYTES = 16384
_LUA = """
local END, NEVER_MS = math.maxinteger, 1 << 30

local function now_ms()
  local now = core.now()
  return now.sec * 1000 + now.usec // 1000
end

local function ask(gate)
  local deadline_ms = now_ms() + TIMEOUT_S * 1000
  repeat
    local socket, verdict = core.tcp(), nil
    socket:settimeout(math.max(1, (deadline_ms - now_ms()) // 1000))
    -- The age is read after the daemon's greeting, so that no delay can make the request seem younger.
    if socket:connect(SOCKET) and socket:receive("*l") then
      socket:send(("%s %d\\n"):format(gate.namespace, now_ms() - gate.began_ms))
      verdict = socket:receive("*l")
    end
    socket:close()
    if verdict == "confirmed" or verdict == "failed" then
      return verdict == "confirmed"
    end
    core.msleep(200)
  until now_ms() >= deadline_ms
  return false
end

-- Filters cannot wait, so tasks ask for them. They share this function, since HAProxy 2.6 never frees that of a task.
local questions = {}
local function ask_next()
  local gate, position = table.unpack(table.remove(questions))
  if ask(gate) then
    gate.confirmed = math.max(gate.confirmed, position)
  else
    gate.has_failed = true
  end
end

-- Asks about the body up to `position`, and returns when to look again. The end does not wait for an earlier question.
local function request(gate, position)
  if position > gate.asked and (position == END or gate.confirmed >= gate.asked) then
    gate.asked, gate.asked_ms = position, now_ms()
    questions[#questions + 1] = {gate, position}
    core.register_task(ask_next)
  end
  local waited_ms = now_ms() - gate.asked_ms
  gate.has_failed = gate.has_failed or waited_ms > (TIMEOUT_S + 2) * 1000
  return math.min(2 + waited_ms // 20, 200)
end

local function measure_arrived(txn)
  -- Without this fetch, the filter would ask once more.
  local has_ended = txn.sf.internal_htx_has_eom and txn.sf:internal_htx_has_eom() == "1"
  return has_ended and END or txn.f:res_body_len() or 0
end

core.register_action("durable_head", {"http-res"}, function(txn, namespace)
  local began_ms = now_ms() - tonumber(txn:get_var("txn.durable_age_ms"))
  local gate = {namespace = namespace, began_ms = began_ms, asked = -1, confirmed = -1}
  local arrived = measure_arrived(txn)
  while arrived < END and gate.confirmed < 0 and not gate.has_failed do
    core.msleep(request(gate, arrived))
    arrived = measure_arrived(txn)
  end
  if not gate.has_failed and (arrived < END or ask(gate)) then
    txn:set_var("txn.durable_began_ms", began_ms)
    txn:set_var("txn.durable_confirmed", arrived == END and END or gate.confirmed)
  end
end, 1)

local Gate = {id = "durable responses", flags = filter.FLT_CFG_FL_HTX}
Gate.__index = Gate

function Gate:new()
  return setmetatable({namespace = self.namespace, sent = 0}, Gate)
end

function Gate:http_headers(txn, message)
  local confirmed = txn:get_var("txn.durable_confirmed")
  if confirmed and confirmed < END then
    self.began_ms, self.asked, self.confirmed = txn:get_var("txn.durable_began_ms"), confirmed, confirmed
    filter.register_data_filter(self, message.channel)
  end
end

function Gate:await(position)
  -- HAProxy 2.6 would spin on a timer that has expired and is not replaced.
  filter.wake_time(self.confirmed < position and request(self, position) or NEVER_MS)
  if self.has_failed then
    -- Only an error ends the response here.
    error("a write was not confirmed by a replica", 0)
  end
end

-- HAProxy only appends to held bytes, and spins once they touch the end of its buffer. This moves them to the start.
local function compact(message, size)
  local body = message:body() or ""
  assert(#body < size or message:set(body) == size, "the response could not be moved")
end

function Gate:http_payload(txn, message)
  local size, has_ended = message:input(), message:eom()
  self:await(has_ended and END or self.sent + size)
  local most = has_ended and self.confirmed < END and size - 1 or size
  local count = math.max(0, math.min(most, self.confirmed - self.sent), size - TAIL_BYTES)
  if count == 0 and size > 0 and not has_ended and self.compacted_at ~= self.sent and message:output() == 0 then
    compact(message, size)
    -- HAProxy 3 resumes reading only after it has sent something.
    count = size == TAIL_BYTES and 1 or 0
    self.compacted_at = self.sent + count
  end
  self.sent = self.sent + count
  return count
end

function Gate:http_end()
  self:await(END)
  return self.confirmed == END and filter.CONTINUE or filter.WAIT
end

core.register_filter("durable_body", Gate, function(class, arguments)
  class.namespace = arguments[1]
  return class
end)
"""


def make_write_backend_name(target: RouteTarget) -> str:
    """Return the name of the backend for the target's writes."""
    return target.name + _SUFFIX


def parse_target_name(backend: str) -> str:
    """Return the name of the target to which a backend belongs."""
    return backend.removesuffix(_SUFFIX)


def render_lua_script(folder: Path) -> str:
    return f'local SOCKET, TIMEOUT_S, TAIL_BYTES = "unix@{folder}/{SOCKET}", {TIMEOUT_S}, {_TAIL_BYTES}\n{_LUA}'


def render_write_backend_map(targets: Iterable[RouteTarget]) -> str:
    return "".join(
        f"{target.name} {make_write_backend_name(target)}\n" for target in targets if target.route.durable_responses
    )


def render_write_backend_selector(target: str, condition: str, folder: Path) -> str:
    """Return the frontend rule that sends writes to the target's write backend.

    `target` is the HAProxy expression that selects the normal backend when `condition` holds.
    """
    twin = f"{target},map_str({folder}/{MAP})"
    return f"use_backend %[{twin}] if !{{ method GET HEAD OPTIONS TRACE }} {{ {twin} -m found }} {condition}".rstrip()


def render_write_backend_rules(target: RouteTarget) -> Iterator[str]:
    """Yield the extra lines that precede the normal backend's lines in the write backend. Raises Unencodable."""
    # The response to a resent request was already confirmed by the worker that received the resent request.
    namespace, is_success = validate_unquoted_name(target.namespace), f"{{ status 200:399 }} !{WAS_RESENT}"
    yield f"filter lua.durable_body {namespace}"
    # Behind a filter, the kernel would otherwise wait 200 ms for more data after each chunk of a stream.
    yield "option http-no-delay"
    # Measured from the connection to the replica, so the time that the request was queued is excluded.
    yield "http-response set-var-fmt(txn.durable_age_ms) %Tr"
    yield f"http-response lua.durable_head {namespace} if {is_success}"
    # Not 503, which would tell clients that the app has not seen the request.
    yield f"http-response deny deny_status 502 if {is_success} !{{ var(txn.durable_confirmed) -m found }}"
