"""Joins a new node to a cluster: tries each seed address until a member admits or rejects the node."""

from collections.abc import Sequence
from typing import Any

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus.model.node import NodeFacts
from hivemind.observability import systemd_notify
from hivemind.peer.ca import generate_private_key_pem, make_csr
from hivemind.peer.identity import Identity
from hivemind.peer.join_client import request_join
from hivemind.peer.join_token import JoinToken
from runtime.peers.errors import PeerError, PeerIncompatible, PeerRefusal, PeerUntrusted

log = structlog.get_logger()

REQUEST_TIMEOUT_S = 15.0
_BACKOFF_S = (0.2, 0.5, 1.0, 2.0, 5.0)
_TEMPORARY = frozenset({"unavailable", "busy", "internal"})


class JoinRefused(Exception):
    """A member rejected this node, or is in a different cluster than the join token names. Retrying cannot help."""


class JoinAcceptance(Struct, frozen=True):
    """A member's response to a successful join request: the new node's certificate, keys and peers.

    `joined_at` is the term and the index of a log entry at which the node was admitted and had no vote.
    """

    cluster_id: str
    certificate_pem: str
    ca_pems: tuple[str, ...]
    member_key: bytes
    keyring: bytes
    voters: list[str]
    peers: list[tuple[str, str, int]]
    other_member_keys: tuple[bytes, ...] = ()
    ca_step: int = 0
    joined_at: tuple[int, int] = (0, 0)


async def join_cluster(
    node_id: str, facts: NodeFacts, seeds: Sequence[tuple[str, int]], token: JoinToken, *, patience_s: float = 0.0
) -> tuple[Identity, JoinAcceptance]:
    """Send join requests to the seeds until a member admits this node.

    Name conflicts are retried for `patience_s` seconds, which gives the cluster time to declare this node's previous
    daemon lost and free its name.

    Raises:
        JoinRefused: a member rejected the node. The message has the member's reason.
    """
    key_pem = generate_private_key_pem()
    csr_pem = make_csr(key_pem, node_id)
    body: dict[str, Any] = {"facts": msgspec.to_builtins(facts)}
    attempt, until_s = 0, trio.current_time() + patience_s
    while True:
        for seed in seeds:
            where = f"{seed[0]}:{seed[1]}"
            log.info("joining", seed=where, attempt=attempt + 1)
            try:
                answer = await request_join(
                    seed, token, node_id=node_id, csr_pem=csr_pem, body=body, timeout_s=REQUEST_TIMEOUT_S
                )
                admission = msgspec.convert(answer, JoinAcceptance)
            except PeerRefusal as error:
                is_awaited = error.code == "conflict" and trio.current_time() < until_s
                if error.code not in _TEMPORARY and not is_awaited:
                    raise JoinRefused(f"{where} refused this node: {error.message}") from error
                log.warning("join_delayed", seed=where, reason=error.message)
            except (PeerUntrusted, PeerIncompatible) as error:
                raise JoinRefused(f"{where} was not joined: {error.reason}") from error
            except PeerError as error:
                log.warning("join_failed", seed=where, reason=str(error))
            else:
                identity = Identity(
                    node_id=node_id,
                    cluster_id=admission.cluster_id,
                    key_pem=key_pem,
                    certificate_pem=admission.certificate_pem,
                    ca_pems=admission.ca_pems,
                    ca_step=admission.ca_step,
                    member_key=admission.member_key,
                    other_member_keys=admission.other_member_keys,
                    keyring=admission.keyring,
                )
                log.info("joined", seed=where, cluster=admission.cluster_id, peers=len(admission.peers))
                return identity, admission
        pause_s = _BACKOFF_S[min(attempt, len(_BACKOFF_S) - 1)]
        log.info("join_retry", after_s=pause_s)
        systemd_notify.notify_started("waiting: no member of the cluster admits this node yet")
        await trio.sleep(pause_s)
        attempt += 1
