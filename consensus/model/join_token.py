"""Additional join tokens, which can expire or be limited to a number of nodes.

The cluster's main join token is in `consensus.model.cluster`.
"""

from msgspec import Struct

RETRY_S = 300.0
"""How long after first using a token a node may use it again, in case the response was lost."""


class JoinToken(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A token that lets nodes join the cluster. Times are Unix time.

    Attributes:
        secret_hash: the SHA-256 hash of the secret. The secret itself is returned only once, to the token's creator.
        uses: how many nodes may join with the token; None for no limit.
        used_by: maps each node that joined with the token to the time of its first use.
        key_id: the API key that created the token, or "" if a user did. Revoking the key revokes the token.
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

    def explain_refusal(self, node_id: str, now_s: float) -> str | None:
        """Return the reason why the node cannot join with this token now, or None if it can."""
        if self.expires_at_s is not None and self.expires_at_s <= now_s:
            return "the join token has expired"
        first_s = self.used_by.get(node_id)
        if first_s is not None and now_s < first_s + RETRY_S:
            return None
        if self.uses is not None and len(self.used_by) >= self.uses:
            return "the join token was used already"
        return None
