"""Lets local CLI commands call the daemon of a data directory, authenticated with that node's own identity."""

from pathlib import Path
from typing import Any

from hivemind.cluster import known_peers
from hivemind.peer.client import call_once
from hivemind.peer.identity import Identity
from runtime.peers.errors import PeerUnreachable

_TIMEOUT_S = 20.0


async def call_own_daemon(data_dir: Path, service: str, request: Any) -> Any:
    """Call a peer service on the local daemon, and return its response.

    Raises:
        PeerUnreachable, PeerTimeout, PeerRefusal
        IdentityMissing, IdentityBroken: `data_dir` does not belong to a member, or cannot be read.
    """
    identity = Identity.load(data_dir)
    places = [(address, port) for name, address, port in known_peers.load(data_dir) if name == identity.node_id]
    # This machine may not reach its daemon by the address that other nodes use.
    places += [(loopback, port) for _, port in places for loopback in ("127.0.0.1", "::1")]
    for place in places:
        try:
            return await call_once(identity, identity.node_id, place, service, request, timeout_s=_TIMEOUT_S)
        except PeerUnreachable as error:
            if error.ambiguous:
                raise
    raise PeerUnreachable(identity.node_id, f"its daemon does not respond: start it with {data_dir}, and try again")
