"""Decide whether the daemon's listeners may serve a client of a published port. See `port_restrictions`."""

import ipaddress

import structlog

from runtime.network.nft import conntrack
from runtime.network.nft.udp_backends import Endpoint
from runtime.network.overlay.marking_rules import PASSED_BIT
from runtime.network.port_restrictions import PortRestrictions

log = structlog.get_logger()


async def is_client_admitted(restrictions: PortRestrictions, protocol: str, client: Endpoint, server: Endpoint) -> bool:
    """Return whether the listener at `server` may serve a new connection or UDP flow from `client`."""
    await restrictions.wait_until_known()
    if (6 if ":" in client[0] else 4) not in restrictions.versions:
        return True
    if client[0] == server[0] or ipaddress.ip_address(client[0]).is_loopback:
        return True
    try:
        return bool(conntrack.look_up_mark(protocol, client, server) & PASSED_BIT)
    except OSError as error:
        # Without any rules, the kernel tracks no connections.
        log.debug("connection_mark_unknown", client=client[0], reason=str(error))
        return False
