"""Generates Lua for HAProxy that verifies the two `htpasswd` hash formats that crypt(3) does not support.

The formats are ``$apr1$`` and ``{SHA}``. The first is the default of `htpasswd`, and appears in most guides for nginx
and Traefik. Does no I/O.

Source: Apache Portable Runtime, `crypto/apr_md5.c`.
"""

from collections.abc import Iterable, Mapping

from runtime.proxy.htpasswd import User

FILE = "apache_hashes.lua"
_SCRIPT = """\
local alphabet = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
local order = {{0, 6, 12}, {1, 7, 13}, {2, 8, 14}, {3, 9, 15}, {4, 10, 5}}

local function encoded(value, length)
  local text = ""
  for _ = 1, length do
    text = text .. alphabet:sub((value & 63) + 1, (value & 63) + 1)
    value = value >> 6
  end
  return text
end

local function apr1(txn, password, salt)
  local function md5(data) return txn.c:digest(data, "md5") end
  local data, inner = password .. "$apr1$" .. salt, md5(password .. salt .. password)
  for left = #password, 1, -16 do
    data = data .. inner:sub(1, math.min(16, left))
  end
  local bits = #password
  while bits > 0 do
    data = data .. ((bits & 1) == 1 and "\\0" or password:sub(1, 1))
    bits = bits >> 1
  end
  local sum = md5(data)
  for i = 0, 999 do
    local odd = i % 2 == 1
    sum = md5((odd and password or sum) .. (i % 3 > 0 and salt or "") .. (i % 7 > 0 and password or "")
      .. (odd and sum or password))
  end
  local text = ""
  for _, places in ipairs(order) do
    local first, second, third = sum:byte(places[1] + 1), sum:byte(places[2] + 1), sum:byte(places[3] + 1)
    text = text .. encoded(first << 16 | second << 8 | third, 4)
  end
  return text .. encoded(sum:byte(12), 2)
end

core.register_fetches("apache_login", function(txn, target)
  local hash = (users[target] or {})[txn.f:http_auth_user() or ""]
  local password = txn.f:http_auth_pass() or ""
  if hash == nil then
    return false
  end
  local salt, sum = hash:match("^%$apr1%$([^$]*)%$(.*)$")
  if salt ~= nil then
    return apr1(txn, password, salt) == sum
  end
  return "{SHA}" .. txn.c:base64(txn.c:digest(password, "sha1")) == hash
end)
"""


def render_lua_script(users: Mapping[str, Iterable[User]]) -> str:
    """Return a Lua script that registers the HAProxy fetch `lua.apache_login(TARGET)`.

    `users` maps each route's name (TARGET) to its users. The fetch returns whether a request has the basic auth
    credentials of one of that route's users.
    """
    tables = (
        f"[{_lua_string(target)}]={{"
        f"{','.join(f'[{_lua_string(user.name)}]={_lua_string(user.hash)}' for user in own)}}}"
        for target, own in users.items()
    )
    return f"local users = {{{','.join(tables)}}}\n{_SCRIPT}"


def _lua_string(value: str) -> str:
    """Return `value` as a Lua string literal in which every byte is a numeric escape."""
    return '"' + "".join(f"\\{byte:03}" for byte in value.encode()) + '"'
