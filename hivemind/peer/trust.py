"""The identity in use, with its TLS contexts. It can be replaced while connections are open."""

from __future__ import annotations

from hivemind.peer.hello import LocalNode
from hivemind.peer.identity import Identity
from runtime.peers.errors import PeerUntrusted


class Trust:
    """The identity, names and TLS contexts for new connections."""

    def __init__(self, identity: Identity) -> None:
        self._set(identity)

    def use(self, identity: Identity) -> None:
        """Use another certificate or CA set of this node. Raises PeerUntrusted for another node's identity."""
        if (identity.node_id, identity.cluster_id) != (self.identity.node_id, self.identity.cluster_id):
            raise PeerUntrusted(identity.node_id, "this identity belongs to another node or cluster")
        self._set(identity)

    def _set(self, identity: Identity) -> None:
        identity.check()
        self.server_context = identity.server_context()
        self.client_context = identity.client_context()
        self.us = LocalNode(node_id=identity.node_id, cluster_id=identity.cluster_id)
        self.identity = identity
