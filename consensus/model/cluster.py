"""The cluster itself: its identity and secrets, created at its foundation and changed by commands."""

from __future__ import annotations

from msgspec import Struct, field

from consensus.model.network import Network


class Cluster(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The identity and secrets of the cluster. Times are Unix time.

    `*_sealed` values are NaCl boxes, encrypted with the member key. That key is on the disk of each member, and never
    in the replicated state.

    Attributes:
        epoch: changes when the cluster is restored from a backup, so that event ids from before are recognised.
        previous_token_key_sealed: still verifies tokens until `previous_token_key_until_s`.
        token_key_since_s: when the present token key was introduced; 0 if the cluster was founded with it.
        feature_level: the level that all nodes support (consensus/log/features.py).
        earlier_ids: the clusters from whose backups this one was restored. Machines may still have their volumes.
        unguarded: by name, the creation time of the apps and jobs that an older version may have run without their
            guards, and that may go on so (consensus/queries/isolation_needs.py).
    """

    id: str
    epoch: str
    created_at_s: float
    ca_certificate_pem: bytes
    ca_key_sealed: bytes
    token_key_sealed: bytes
    previous_token_key_sealed: bytes | None = None
    previous_token_key_until_s: float = 0.0
    token_key_since_s: float = 0.0
    join_secret_hash: str
    join_secret_sealed: bytes
    feature_level: int = 1
    network: Network = Network()
    earlier_ids: tuple[str, ...] = ()
    unguarded: dict[str, float] = field(default_factory=dict)
