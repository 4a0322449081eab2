"""Asks the nodes of the setting `join` whether a node with an identity belongs to their cluster."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

import trio

from hivemind.peer.ca import fingerprint, load_certificate
from hivemind.peer.identity import Identity
from hivemind.peer.join import Met, meet
from hivemind.peer.token import parse_token
from hivemind.peer.vouch import UNFOUNDED
from runtime.peers.errors import PeerError, TokenInvalid

ANSWER_S = 2.0
"""How long a start waits for an answer; all members may be down."""
_OTHERS_S = 0.2
"""How long it waits for the others once a member has answered."""

Address = tuple[str, int]


class NotAMember(Exception):
    """The node belongs to another cluster than its settings say, or is a copy; the text is for the user."""


async def meet_all(identity: Identity, addresses: Iterable[Address], *, timeout_s: float = ANSWER_S) -> dict[str, Met]:
    """The answers of nodes that have a cluster, by HOST:PORT. Returns early when one of `identity`'s cluster has
    answered."""
    met: dict[str, Met] = {}

    async def ask(address: Address) -> None:
        try:
            answer = await meet(address, node_id=identity.node_id)
        except PeerError:
            return
        if answer.cluster_id == UNFOUNDED:
            return
        met[f"{address[0]}:{address[1]}"] = answer
        if answer.cluster_id == identity.cluster_id:
            scope.deadline = min(scope.deadline, trio.current_time() + _OTHERS_S)

    with trio.move_on_after(timeout_s) as scope:
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(ask, address)
    return met


def check_membership(identity: Identity, met: Mapping[str, Met], token: str | None, data_dir: Path) -> None:
    """Checks that the node of `identity`, in `data_dir`, belongs to the cluster that its settings name. Pure.

    The answers of `met` decide. `token` counts only where there are none: it may have been left in the settings, and be
    of a cluster from before a restore.

    Raises:
        NotAMember: the text says what to do.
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
    elif _names_another_cluster(token, identity):
        problem = "the join token belongs to another cluster"
    else:
        return
    raise NotAMember(
        f"{problem}, but node {node!r} in {data_dir} is a member of cluster {cluster}. To join, start it without join,"
        " run `hivemind leave`, and start it again as now; to keep it where it is, start it without join"
    )


def clock_is_ahead(met: Iterable[Met], now_s: float) -> bool:
    """Whether a running member's certificate has expired by `now_s` (Unix time). Members renew theirs in time. Pure."""
    return any(other.certificate.not_valid_after_utc.timestamp() < now_s for other in met)


def _names_another_cluster(token: str | None, identity: Identity) -> bool:
    try:
        named = parse_token(token or "").fingerprint
    except TokenInvalid:
        return False
    return named not in {
        *identity.earlier_fingerprints,
        *(fingerprint(load_certificate(pem)) for pem in identity.ca_pems),
    }
