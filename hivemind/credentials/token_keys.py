"""The keys that sign and verify API tokens. They are stored encrypted in the replicated state.

The leader rotates the key when it gets old. Tokens signed with the previous key stay valid until they expire.
"""

import hashlib
import secrets
from collections.abc import Callable

import structlog
import trio
from nacl.exceptions import CryptoError

from api.deps import TOKEN_LIFETIME_S
from consensus import clock
from consensus.commands import RotateTokenKey
from consensus.log.errors import Unavailable
from consensus.model.cluster import Cluster
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.sealing import MemberKeys

log = structlog.get_logger()

POLL_INTERVAL_S = 600.0


class TokenSigningKeys:
    """Provides the decrypted token keys.

    The `cluster` callback, and therefore every method, raises Unavailable until this node has loaded its cluster's
    state.
    """

    def __init__(self, cluster: Callable[[], Cluster], member_keys: MemberKeys) -> None:
        self._cluster = cluster
        self._member_keys = member_keys
        self._unsealed: dict[bytes, bytes] = {}

    def current(self) -> bytes:
        return self._unseal(self._cluster().token_key_sealed)

    def previous(self) -> bytes | None:
        """Return the previous key while tokens signed with it may still be valid, or else None."""
        cluster = self._cluster()
        sealed = cluster.previous_token_key_sealed
        if sealed is None or cluster.previous_token_key_until_s <= clock.now_s():
            return None
        return self._unseal(sealed)

    def get_fingerprint_key(self) -> bytes:
        """Return the secret key for fingerprints. It is derived from the first CA's key, and never changes."""
        cluster = self._cluster()
        if cluster.ca_rotation is not None:
            return self._unseal(cluster.ca_rotation.lasting_key_sealed)
        return derive_fingerprint_key(self._unseal(cluster.ca_key_sealed))

    def _unseal(self, sealed: bytes) -> bytes:
        plain = self._unsealed.get(sealed)
        if plain is None:
            if len(self._unsealed) >= 4:
                self._unsealed.clear()
            try:
                plain = self._unsealed[sealed] = self._member_keys.unseal(sealed)
            except CryptoError as error:
                raise Unavailable("this node has not received the cluster's new key yet") from error
        return plain


def derive_fingerprint_key(ca_key_pem: bytes) -> bytes:
    return hashlib.blake2b(ca_key_pem, person=b"fingerprints").digest()


def is_due(cluster: Cluster, now_s: float, lifetime_s: float) -> bool:
    """Return whether the current token key is at least `lifetime_s` old, and so due for rotation."""
    return now_s - (cluster.token_key_since_s or cluster.created_at_s) >= lifetime_s


class TokenKeyRotator:
    """A background task that rotates the token key when it gets old, while `leads` returns True.

    If two nodes rotate it at the same time, the second proposal is rejected.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: UserCommandProposer,
        *,
        leads: Callable[[], bool],
        member_keys: MemberKeys,
        lifetime_s: float,
        now_s: Callable[[], float] = clock.now_s,
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._leads = leads
        self._member_keys = member_keys
        self._lifetime_s = lifetime_s
        self._now_s = now_s

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            cluster = self._fsm.state.cluster
            if cluster is not None and self._leads() and is_due(cluster, self._now_s(), self._lifetime_s):
                await self._rotate(cluster)
            await trio.sleep(POLL_INTERVAL_S)

    async def _rotate(self, cluster: Cluster) -> None:
        command = RotateTokenKey(
            token_key_sealed=self._member_keys.seal(secrets.token_bytes(32)),
            previous_until_s=self._now_s() + TOKEN_LIFETIME_S,
            in_place_of=cluster.token_key_sealed,
        )
        if (await try_propose(self._proposer, command)).is_accepted:
            log.info("token_key_rotated")
