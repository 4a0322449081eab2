"""Records of when namespaces got their names on shared networks, so that a newcomer cannot take a name."""

from msgspec import Struct


class NameClaim(Struct, frozen=True, kw_only=True):
    """When a namespace joined a network, or got a name on it. It exists while the namespace has that name there.

    No claim is stored if nobody could have been earlier, as on a stack's private network, or before feature level 9.
    A missing claim counts as the oldest.

    Attributes:
        id: see `make_claim_id`.
        index: the `Draft.moment_index` of the change.
    """

    id: str
    index: int


def make_claim_id(namespace: str, network: str, name: str) -> str:
    """Return the key of a claim. `name` is "" for the membership itself, and `network` for a service without any."""
    return f"{namespace}/{network}/{name}"
