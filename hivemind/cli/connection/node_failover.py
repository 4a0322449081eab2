"""Fail over to another node of the cluster when the node that the user logged in to is down.

This module chooses the node before a command's first request; `hivemind.client.continuity` handles later failures.
Failover requires a pinned CA. A node receives credentials only after it has presented a certificate from that CA.
"""

import socket
from collections.abc import Sequence
from urllib.parse import urlsplit
lazy from queue import SimpleQueue
lazy from threading import Thread

from hivemind.cli.connection.connection_target import ConnectionTarget, list_saved_node_urls
from hivemind.client.errors import ServerUnreachable
from hivemind.client.http_connection import Unconnected, connect_to, has_proxy
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.client.pinning import accepts, pinned_context

_LOGIN_NODE_TIMEOUT_S = 1.0
"""How long to try the login node before trying the others.

A timeout is needed because a powered-off machine does not refuse connections.
"""


def choose_reachable_node(link: ConnectionTarget) -> tuple[ConnectionTarget, socket.socket | None]:
    """Return the connection target of a reachable node, and the socket of the check if it is still open.

    If the first server of `link` accepts a connection, return `link` unchanged with that connection, which the caller
    must close.

    Raises:
        ServerUnreachable: no node responds.
    """
    others = [] if link.ca is None else [url for url in list_saved_node_urls(link.ca) if url not in link.servers]
    first = urlsplit(link.servers[0])
    if link.ca is None or not others or has_proxy() or not first.netloc.isascii():
        return link, None
    try:
        return link, connect_to(first.hostname or "", first.port or 443, _LOGIN_NODE_TIMEOUT_S)
    except Unconnected as error:
        problem = f"{link.servers[0]}: {error}"
    chosen = _find_first_trusted_node([*link.servers, *others], link.ca)
    if chosen is None:
        raise ServerUnreachable(f"{problem}; no other node responds either: {', '.join(others)}", refused=True)
    if chosen != link.servers[0]:
        print_note(f"note: {link.servers[0]} is not responding; using {chosen}")
    return ConnectionTarget([chosen], link.ca), None


def _find_first_trusted_node(servers: Sequence[str], ca: str) -> str | None:
    """Try all servers in parallel, and return the first to present a certificate signed by `ca`, or None."""
    context, results = pinned_context(ca), SimpleQueue[str | None]()

    def verify(server: str) -> None:
        is_member = False
        try:
            is_member = accepts(context, server)
        except ServerUnreachable:
            return
        finally:
            results.put(server if is_member else None)

    for server in servers:
        # Use daemon threads, so that the command can exit without waiting for unreachable machines.
        Thread(target=verify, args=(server,), daemon=True).start()
    return next(filter(None, (results.get() for _ in servers)), None)
