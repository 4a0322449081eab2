"""Renews the expired certificate of a single-node cluster, where no other node could readmit the node."""

from pathlib import Path

import structlog

from hivemind.cluster import known_peers
from hivemind.peer.identity import Identity
from hivemind.recovery import backup_file, offline
from runtime.peers.errors import IdentityBroken, IdentityMissing

log = structlog.get_logger()


def renew_certificate_if_expired(data_dir: Path, now_s: float) -> None:
    """Renew the node's certificate if it has expired and this is the cluster's only node.

    Does blocking I/O. If the renewal fails, `obtain_identity` later tells the user what to do.
    """
    try:
        identity = Identity.load(data_dir)
    except IdentityBroken, IdentityMissing:
        return
    if not identity.expired(now_s) or any(name != identity.node_id for name, _, _ in known_peers.load(data_dir)):
        return
    try:
        if offline.replay(data_dir / "raft").state.nodes.keys() == {identity.node_id}:
            offline.renew_certificate(data_dir, now_s)
            log.warning("certificate_expired", node=identity.node_id, action="renewed, because this is the only node")
    except backup_file.BACKUP_ERRORS as error:
        log.warning("certificate_not_renewed", reason=str(error))
