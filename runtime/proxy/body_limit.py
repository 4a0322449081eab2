"""Lua for HAProxy that enforces a route's body size limit on requests without a Content-Length.

Such requests, as sent by `git push`, are measured while they arrive. Does no I/O.
"""

from collections.abc import Iterator

FILE = "body_limit.lua"
SCRIPT = """\
local Limit = {id = "body limit", flags = filter.FLT_CFG_FL_HTX}
Limit.__index = Limit

function Limit:new()
  return setmetatable({left = self.bytes}, Limit)
end

function Limit:http_headers(txn, message)
  if not message.channel:is_resp() and message:get_headers()["content-length"] == nil then
    filter.register_data_filter(self, message.channel)
  end
end

function Limit:http_payload(txn, message)
  self.left = self.left - #(message:body() or "")
  if self.left < 0 then
    txn:set_var("txn.too_large", true)
    -- Only an error ends the request here.
    error("a request is larger than max_body", 0)
  end
end

core.register_filter("body_limit", Limit, function(class, arguments)
  class.bytes = math.tointeger(arguments[1])
  return class
end)
"""


def render_body_limit_rules(limit_bytes: int) -> Iterator[str]:
    """Yield the HAProxy backend lines that limit request bodies to `limit_bytes`."""
    yield f"http-request deny deny_status 413 if {{ req.body_size gt {limit_bytes} }}"
    yield f"filter lua.body_limit {limit_bytes}"
    yield 'http-error status 400 content-type text/plain string "The request is malformed, or too large.\\n"'
    yield "http-after-response set-status 413 if { var(txn.too_large) -m bool }"
