"""The fixed headers and constants of rtnetlink messages for links, addresses, routes and neighbours.

Source: rtnetlink(7).
"""

import struct

LINK = struct.Struct("=BxHiII")
"""ifinfomsg: family, device type, index, flags, change mask."""
ADDRESS = struct.Struct("=BBBBI")
"""ifaddrmsg: family, prefix length, flags, scope, link index."""
ROUTE = struct.Struct("=8BI")
"""rtmsg: family, destination and source prefix lengths, TOS, table, protocol, scope, type, flags."""
NEIGHBOUR = struct.Struct("=BxHiHBB")
"""ndmsg: family, padding, link index, state, flags, type."""

PROTOCOL = 0
"""NETLINK_ROUTE, the protocol of the socket."""
BRIDGE_FAMILY = 7
LINK_NAME = 3
"""IFLA_IFNAME."""
LINK_IS_UP = 1
"""IFF_UP."""
LINK_SCOPE = 253
"""RT_SCOPE_LINK, the scope of the link-local IPv6 address that the kernel assigns to every link."""
PERMANENT = 0x80
"""NUD_PERMANENT, the state of a static neighbour entry."""
