"""Checks at startup that the seed nodes (the `join` setting) are in the same cluster as this node."""

from collections.abc import Iterable, Mapping
from pathlib import Path

import trio

from hivemind.peer.ca import fingerprint, load_certificate
from hivemind.peer.identity import Identity
from hivemind.peer.join_client import UnverifiedPeer, identify_peer
from hivemind.peer.join_token import parse_token
from hivemind.peer.shared_secret_auth import NO_CLUSTER_ID
from runtime.peers.errors import PeerError, TokenInvalid

RESPONSE_TIMEOUT_S = 2.0
"""How long startup waits for a response. All members may be down."""
_REMAINING_SEEDS_TIMEOUT_S = 0.2
"""How long to wait for the remaining seeds after one member has responded."""

Address = tuple[str, int]


class NotAMember(Exception):
    """The node belongs to a different cluster than its settings name, or is a clone.

    The message is written for the user.
    """


async def identify_seeds(
    identity: Identity, addresses: Iterable[Address], *, timeout_s: float = RESPONSE_TIMEOUT_S
) -> dict[str, UnverifiedPeer]:
    """Contact the addresses, and return the responses of the nodes that are in a cluster, by HOST:PORT.

    Returns early once a node of `identity`'s cluster has responded.
    """
    met: dict[str, UnverifiedPeer] = {}

    async def ask(address: Address) -> None:
        try:
            answer = await identify_peer(address, node_id=identity.node_id)
        except PeerError:
            return
        if answer.cluster_id == NO_CLUSTER_ID:
            return
        met[f"{address[0]}:{address[1]}"] = answer
        if answer.cluster_id == identity.cluster_id:
            scope.deadline = min(scope.deadline, trio.current_time() + _REMAINING_SEEDS_TIMEOUT_S)

    with trio.move_on_after(timeout_s) as scope:
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(ask, address)
    return met


def check_node_is_in_named_cluster(
    identity: Identity, met: Mapping[str, UnverifiedPeer], token: str | None, data_dir: Path
) -> None:
    """Check that this node belongs to the cluster that its settings name. Does no I/O.

    `met` holds the seed nodes' responses, which decide. The join token `token` is used only if no seed responded,
    because it may be left over from before a restore.

    Raises:
        NotAMember: the node is a clone or belongs to another cluster. The message says what to do.
    """
    node, cluster = identity.node_id, identity.cluster_id
    for where, other in met.items():
        if (other.node_id, other.cluster_id) == (node, cluster):
            raise NotAMember(f"{where} is node {node!r}, and {data_dir} is a copy of its data-dir: empty it to join")
    if any(other.cluster_id == cluster for other in met.values()):
        return
    if met:
        where, other = next(iter(met.items()))
        problem = f"{where} belongs to cluster {other.cluster_id}"
    elif _is_other_clusters_token(token, identity):
        problem = "the join token belongs to another cluster"
    else:
        return
    raise NotAMember(
        f"{problem}, but node {node!r} in {data_dir} is a member of cluster {cluster}. To join, start it without join,"
        " run `hivemind leave`, and start it again as now; to keep it where it is, start it without join"
    )


def clock_is_ahead(met: Iterable[UnverifiedPeer], now_s: float) -> bool:
    """Return whether `now_s` (Unix time) is past the expiry of a running member's certificate.

    Members renew their certificates in time, so this means that the local clock is ahead.
    """
    return any(other.certificate.not_valid_after_utc.timestamp() < now_s for other in met)


def _is_other_clusters_token(token: str | None, identity: Identity) -> bool:
    try:
        named = parse_token(token or "").fingerprint
    except TokenInvalid:
        return False
    return named not in {
        *identity.earlier_fingerprints,
        *(fingerprint(load_certificate(pem)) for pem in identity.ca_pems),
    }
