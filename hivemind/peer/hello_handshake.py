"""Validates the hello handshake that opens each peer connection: protocol version, cluster and node id.

Each side states its lowest and highest protocol version, and the highest version that both support is used. This module
does no I/O.
"""

import msgspec

from hivemind.peer.certificate_names import CertificateName
from hivemind.peer.messages import DUPLICATE, NAME_IN_USE, REJOIN_ADVICE, Hello, Refused, Welcome
from runtime.peers.errors import (
    NameInUse,
    NodeDuplicated,
    PeerIncompatible,
    PeerRefusal,
    PeerUnreachable,
    PeerUntrusted,
)

MIN_VERSION = 1
MAX_VERSION = 1


class LocalHandshakeInfo(msgspec.Struct, frozen=True):
    """This node's ids and protocol versions, which it sends to peers in the handshake."""

    node_id: str
    cluster_id: str
    min_version: int = MIN_VERSION
    max_version: int = MAX_VERSION


def respond_to_hello(hello: Hello, certificate: CertificateName | None, us: LocalHandshakeInfo) -> Welcome | Refused:
    """Validate a client's hello, and return the server's response.

    `certificate` has the names in the client's verified certificate, or is None if the client has none.
    """
    version = min(hello.max_version, us.max_version)
    if version < max(hello.min_version, us.min_version):
        return Refused(
            "version",
            f"you speak protocol versions {hello.min_version} to {hello.max_version}, "
            f"{us.node_id} speaks {us.min_version} to {us.max_version}",
        )
    welcome = Welcome(version, us.node_id, us.cluster_id)
    if hello.kind == "join":
        return welcome
    if certificate is None:
        return Refused("untrusted", "a node without a certificate can only join")
    theirs = CertificateName(cluster_id=hello.cluster_id, node_id=hello.node_id)
    problem = _explain_name_mismatch(certificate, theirs, us.cluster_id)
    return Refused("untrusted", problem) if problem else welcome


def check_welcome(welcome: Welcome, certificate: CertificateName, node_id: str, us: LocalHandshakeInfo) -> None:
    """Check on the client side that the response came from node `node_id` of this cluster.

    Raises:
        PeerUntrusted: a different node responded, or a node of another cluster.
        PeerIncompatible: the peer chose a protocol version that this node does not support.
    """
    theirs = CertificateName(cluster_id=welcome.cluster_id, node_id=welcome.node_id)
    problem = _explain_name_mismatch(certificate, theirs, us.cluster_id)
    if not problem and welcome.node_id != node_id:
        problem = f"the node at its address is {welcome.node_id}"
    if problem:
        raise PeerUntrusted(node_id, problem)
    if not us.min_version <= welcome.version <= us.max_version:
        raise PeerIncompatible(node_id, f"it chose protocol version {welcome.version}, which we do not speak")


def make_refusal_error(node_id: str, refused: Refused) -> PeerUnreachable | PeerRefusal:
    """Convert a peer's rejection of the hello into the matching exception."""
    if refused.code in (DUPLICATE, NAME_IN_USE):
        return (NodeDuplicated if refused.code == DUPLICATE else NameInUse)(node_id, refused.message)
    reason = f"it refused us: {refused.message.removesuffix(REJOIN_ADVICE)}"
    match refused.code:
        case "version":
            return PeerIncompatible(node_id, reason)
        case "untrusted":
            return PeerUntrusted(node_id, reason)
        case "unknown_service":
            return PeerRefusal(refused.code, refused.message)
        case _:
            return PeerUnreachable(node_id, reason)


def _explain_name_mismatch(certificate: CertificateName, said: CertificateName, our_cluster_id: str) -> str:
    if certificate.cluster_id != our_cluster_id:
        return f"the certificate is of cluster {certificate.cluster_id}, not of {our_cluster_id}"
    if said.cluster_id != our_cluster_id:
        return f"the hello is of cluster {said.cluster_id}, not of {our_cluster_id}"
    if certificate.node_id != said.node_id:
        return f"the certificate is for {certificate.node_id}, the hello says {said.node_id}"
    return ""
