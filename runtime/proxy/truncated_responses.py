"""Lua for HAProxy that makes an HTTP/2 client see an error when a response is truncated.

A response is truncated if the replica aborts it or exceeds the timeout. HAProxy 2.6 ends such a stream like a complete
one, and without a Content-Length the client cannot tell the difference. Lua cannot reset a stream, but it can send the
headers of a second response, which clients must treat as an error (RFC 9113, §8.1). From 2.7 on, HAProxy resets the
stream itself.

Each Lua callback is expensive, because HAProxy rebuilds its `txn` object for it. So all callbacks are disabled (set to
`false`) until a rule finds a response that needs them. A rule cannot access the filter of its own request, so it
enables `http_headers` for all filters of its thread. HAProxy calls the filter right after the last rule, and the filter
then disables the callback again. The filter class must still define all callbacks, because HAProxy decides from the
class which ones it will ever call.

Does no I/O.
"""

FILE = "cut_responses.lua"
RULES = (
    "filter lua.cut_responses",
    "http-response lua.watch_response if { fc_http_major eq 2 } !{ res.fhdr(content-length) -m found } !{ status 101 }"
    # gRPC clients notice the missing trailers. They would treat a second set of headers as a connection error.
    " !{ res.fhdr(content-type) -m beg application/grpc }"
    # `durable` aborts responses on purpose.
    " || { fc_http_major eq 2 } { var(txn.durable_confirmed) -m found }"
    " || { fc_http_major eq 2 } { var(txn.may_lose_length) -m found }",
)
"""The configuration lines for a frontend with HTTP/2. No `http-response` rule may follow them."""
BEFORE_COMPRESSION = "http-response set-var(txn.may_lose_length) bool(true)"
"""The line for a backend with compression, which removes the Content-Length after `RULES` have run."""
SCRIPT = """\
local Watch = {id = "cut responses", flags = filter.FLT_CFG_FL_HTX}
local Covered = {http_headers = false, end_analyze = false}
Covered.__index = Covered

function Watch:new()
  -- HAProxy adds a field, for which an empty table would have to grow.
  return setmetatable({__filter = false}, Covered)
end

core.register_action("watch_response", {"http-res"}, function(txn)
  txn:set_var("txn.is_watched", true)
  Covered.http_headers = Watch.http_headers
end)

function Watch:http_headers(txn, message)
  -- Others get here if that response has failed before its filter.
  if txn:get_var("txn.is_watched") then
    Covered.http_headers = false
    self.status, self.http_end, self.end_analyze = txn.f:status(), Watch.http_end, Watch.end_analyze
    -- Only filters of data are told of the end.
    self.http_payload = Watch.http_payload
    filter.register_data_filter(self, message.channel)
  end
end

-- Without this callback HAProxy miscounts the forwarded bytes. The stream then stays open until its timeout, and takes
-- a whole core once the client has left.
function Watch:http_payload()
  return 1 << 30
end

function Watch:http_end(txn, message)
  if message.channel:is_resp() then
    self.end_analyze = false
  end
end

function Watch:end_analyze(txn, channel)
  self.end_analyze = false
  -- The log keeps the first status, since the cause may also be a client that has left.
  -- Without a body, lenient clients would take the head for trailers.
  txn:done({status = self.status, body = "\\n"})
end

core.register_filter("cut_responses", Watch, function(class)
  return class
end)
"""


def wrap_in_old_version_check(*lines: str) -> tuple[str, ...]:
    """Wrap `lines` in a condition, so that only HAProxy versions that need and can run the script read them."""
    return ".if version_before(2.7) && feature(LUA)", *lines, ".endif"
