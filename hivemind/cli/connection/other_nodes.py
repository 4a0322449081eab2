"""Chooses another node of the cluster when the node of the login is off.

This is the choice before the first request; `hivemind.client.continuity` covers later failures. Only
clusters with a pinned CA have other nodes here, and each must prove its membership before it gets credentials.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from urllib.parse import urlsplit

from hivemind.cli.connection.link import Link, list_saved_nodes
from hivemind.client.errors import ServerUnreachable
from hivemind.client.http_connection import Unconnected, connect_to, has_proxy
from hivemind.terminal.remarks import print_remark

_HEAD_START_S = 1.0
"""How long only the node of the login is tried. A machine without power refuses nothing, so it has to time out."""


def choose_node(link: Link) -> tuple[Link, socket.socket | None]:
    """Return `link`, or if its first server accepts no connection, a link to a node that does.

    The socket, which the caller must close, is the connection to the first server of `link`, if one was made.

    Raises:
        ServerUnreachable: no node answers.
    """
    others = [] if link.ca is None else [url for url in list_saved_nodes(link.ca) if url not in link.servers]
    first = urlsplit(link.servers[0])
    if link.ca is None or not others or has_proxy() or not first.netloc.isascii():
        return link, None
    try:
        return link, connect_to(first.hostname or "", first.port or 443, _HEAD_START_S)
    except Unconnected as error:
        problem = f"{link.servers[0]}: {error}"
    chosen = _find_member([*link.servers, *others], link.ca)
    if chosen is None:
        raise ServerUnreachable(f"{problem}; no other node responds either: {', '.join(others)}", refused=True)
    if chosen != link.servers[0]:
        print_remark(f"note: {link.servers[0]} is not responding; using {chosen}")
    return Link([chosen], link.ca), None


def _find_member(servers: Sequence[str], ca: str) -> str | None:
    """Try all servers at once, and return the first one with a certificate of `ca`; None if there is none."""
    from queue import SimpleQueue
    from threading import Thread

    from hivemind.client.pinning import accepts, pinned_context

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
        # The command must not wait at its end for machines that are off.
        Thread(target=verify, args=(server,), daemon=True).start()
    return next(filter(None, (results.get() for _ in servers)), None)
