"""Renew this node's certificate when it is due.

It is due after two thirds of its lifetime, or if it was signed with a clock that was ahead.

Every member can decrypt the CA's key, so each node signs its own certificate.
"""

from collections.abc import Callable

import structlog
import trio

from consensus import clock
from consensus.model.cluster import Cluster
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.identity_store import IdentityStore
from hivemind.peer.ca import CERTIFICATE_LIFETIME_S, KNOWN_PAST_S, ClusterCA, make_csr
from hivemind.peer.channel import PeerChannel
from hivemind.peer.identity import Identity
from runtime.peers.errors import CertificateInvalid
from runtime.supervision.problems import end_problem, record_problem

log = structlog.get_logger()

POLL_INTERVAL_S = 10.0
RETRY_S = 3600.0


def reissue_certificate(identity: Identity, cluster: Cluster, now_s: float) -> str:
    """Sign a new certificate for the node, and return it in PEM. Raises CertificateInvalid."""
    ca = ClusterCA.load_with_encrypted_key(
        cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *identity.member_keys
    )
    # Never shorten the validity. If the current clock is behind, the certificate must stay valid once it is corrected.
    end_s = max(now_s + CERTIFICATE_LIFETIME_S, identity.certificate.not_valid_after_utc.timestamp())
    request = make_csr(identity.key_pem, identity.node_id)
    return ca.sign_node_csr(request, identity.node_id, now_s=now_s, lifetime_s=end_s - now_s, any_clock=True)


class CertificateRenewer:
    """Renews this node's certificate before it expires.

    Args:
        now_s: returns the Unix time.
        can_sign_certificates: returns whether the clock can be trusted for signing. A clock that is ahead would extend
            the lifetime.
    """

    def __init__(
        self,
        keeper: IdentityStore,
        fsm: StateMachine,
        channel: PeerChannel,
        *,
        now_s: Callable[[], float] = clock.now_s,
        is_reliable: Callable[[], bool] = lambda: clock.CLOCK.can_sign_certificates,
    ) -> None:
        self._is_reliable = is_reliable
        self._keeper = keeper
        self._fsm = fsm
        self._channel = channel
        self._now_s = now_s

    async def run(self) -> None:
        """Renew the certificate when it is due, until cancelled.

        A failed renewal is retried later, which is safe because a third of the lifetime remains.
        """
        while True:
            cluster, identity, now_s = self._fsm.state.cluster, self._keeper.identity, self._now_s()
            # A joining node signs with its machine's clock, which may already have been corrected while the cluster's
            # clock has not.
            is_early = identity.is_not_yet_valid(min(now_s, max(KNOWN_PAST_S, now_s + clock.CLOCK.error_s)))
            is_due = is_early or (identity.is_renewal_due(now_s) and self._is_reliable())
            if cluster is not None and is_due and cluster.ca_step == identity.ca_step:
                try:
                    await self.renew(cluster)
                except (CertificateInvalid, OSError) as error:
                    log.error("certificate_not_renewed", reason=str(error))
                    record_problem("certificate_not_renewed", str(error), again_s=RETRY_S)
                    await trio.sleep(RETRY_S)
                else:
                    end_problem("certificate_not_renewed")
            await trio.sleep(POLL_INTERVAL_S)

    async def renew(self, cluster: Cluster) -> None:
        """Sign, store and start using a new certificate. Raises CertificateInvalid or OSError."""
        certificate_pem = reissue_certificate(self._keeper.identity, cluster, self._now_s())
        self._channel.use(await self._keeper.change(certificate_pem=certificate_pem))
