"""Join tokens that expire, or that only some nodes may use. The cluster's own token is in `consensus.model.cluster`."""

from __future__ import annotations

from msgspec import Struct

RETRY_S = 300.0
"""For this time after its first use of a token, a node may use it again, because the answer may have been lost."""


class JoinToken(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A token with which nodes join. Times are Unix time.

    Attributes:
        secret_hash: SHA-256. Only the answer to the token's creator has the secret.
        uses: how many nodes may join with it; None for any number.
        used_by: the nodes that have joined with it → the time of their first use.
        key_id: the API key that created it, with which it is revoked; "" if a user did.
    """

    id: str
    secret_hash: str
    created_by: str
    created_at_s: float
    description: str = ""
    expires_at_s: float | None = None
    uses: int | None = None
    used_by: dict[str, float] = {}
    key_id: str = ""

    def problem_for(self, node_id: str, now_s: float) -> str | None:
        """Why a node cannot join with it now; None if it can."""
        if self.expires_at_s is not None and self.expires_at_s <= now_s:
            return "the join token has expired"
        first_s = self.used_by.get(node_id)
        if first_s is not None and now_s < first_s + RETRY_S:
            return None
        if self.uses is not None and len(self.used_by) >= self.uses:
            return "the join token was used already"
        return None
