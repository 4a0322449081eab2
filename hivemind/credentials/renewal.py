"""Renews this node's certificate after two thirds of its lifetime.

Every member can open the CA's key, so each signs its own certificate.
"""

from __future__ import annotations

import time
from collections.abc import Callable

import structlog
import trio

from consensus.model.cluster import Cluster
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.identity_keeper import IdentityKeeper
from hivemind.peer.ca import ClusterCA, make_csr
from hivemind.peer.channel import PeerChannel
from runtime.peers.errors import CertificateInvalid

log = structlog.get_logger()

CHECK_S = 3600.0


class Renewal:
    """Renews this node's certificate before it expires.

    Args:
        now_s: Unix time.
    """

    def __init__(
        self,
        keeper: IdentityKeeper,
        fsm: StateMachine,
        channel: PeerChannel,
        *,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._keeper = keeper
        self._fsm = fsm
        self._channel = channel
        self._now_s = now_s

    async def run(self) -> None:
        """Until cancelled. A failed renewal is tried again at the next check, and a third of the lifetime is left."""
        while True:
            cluster = self._fsm.state.cluster
            if cluster is not None and self._keeper.identity.renew_due(self._now_s()):
                try:
                    await self.renew(cluster)
                except (CertificateInvalid, OSError) as error:
                    log.error("certificate_not_renewed", reason=str(error))
            await trio.sleep(CHECK_S)

    async def renew(self, cluster: Cluster) -> None:
        """Signs, stores and uses a new certificate. Raises CertificateInvalid, OSError."""
        old = self._keeper.identity
        ca = ClusterCA.unseal(cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *old.member_keys)
        certificate_pem = ca.sign(make_csr(old.key_pem, old.node_id), old.node_id, now_s=self._now_s())
        self._channel.use(await self._keeper.change(certificate_pem=certificate_pem))
