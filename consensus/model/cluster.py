"""The cluster's identity, certificate authority (CA) and keys, generated when the cluster is created."""

from msgspec import Struct, field

from consensus.model.backup_policy import PolicySettings
from consensus.model.overlay_network import Network

REHEARSAL = "this cluster is a restore rehearsal"
"""The reason shown for each feature that is suspended because the cluster is only a test restore."""


class CaLink(Struct, frozen=True, kw_only=True):
    """A previous CA, with the cross-certificate that it signed for the next CA.

    Clients that trust the previous CA therefore also trust the next one.
    """

    earlier_pem: bytes
    cross_pem: bytes


class NextCa(Struct, frozen=True, kw_only=True):
    """The incoming CA of a rotation. All nodes must trust it before it signs anything."""

    certificate_pem: bytes
    key_sealed: bytes
    cross_pem: bytes


class CaRotation(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of the cluster's CA rotation.

    Each rotation has three steps: trust the new CA, start signing with it, and stop trusting the old CA.

    Attributes:
        step: the total number of steps over all rotations.
        links: the previous CAs, newest first.
        lasting_key_sealed: the secret derived from the first CA's key. Webhook secrets depend on it.
    """

    step: int
    lasting_key_sealed: bytes
    next: NextCa | None = None
    links: tuple[CaLink, ...] = ()

    @property
    def is_done(self) -> bool:
        return self.step % 3 == 0

    @property
    def trusts_previous_ca(self) -> bool:
        """Whether the previous CA is still trusted, because nodes may still have its certificates."""
        return self.step % 3 == 2


EPOCH_INDEXES = 10**9
"""How far each new epoch advances `Cluster.index_offset`: more than the log entries that can have been lost."""


class Cluster(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The identity and secrets of the cluster. Times are Unix time.

    The fields whose names end in "sealed" are NaCl boxes, encrypted with the member key. That key is on the disk of
    each member, and never in the replicated state.

    Attributes:
        epoch: changes when the cluster is restored or recovered, so that older event IDs can be recognised.
        previous_token_key_sealed: the previous token key, which still verifies tokens until
            `previous_token_key_until_s`.
        token_key_since_s: when the current token key was introduced; 0 if it is the cluster's first.
        feature_level: the level that all nodes support (consensus/log/feature_levels.py).
        earlier_ids: the clusters from whose backups this one was restored. Machines may still have their volumes.
        unguarded: the apps and jobs that an older version may have run without network isolation, and that may continue
            that way (consensus/queries/network/isolation_needs.py). Maps each name to its creation time.
        rehearsal: whether the cluster was restored only as a test. The original still runs, so this one must not change
            anything outside itself.
        index_offset: added to the log index in API responses, which would otherwise decrease when a recovery or a
            restore discards log entries.
        boots_before_recovery: each node's `boot_id` at the last forced recovery.
        disabled_backup_settings: the settings that the backup policy had when it was last disabled.
        former_repositories: the backup repositories that the cluster no longer uses, by id, each with its
            `BackupPolicy.exposed_to`.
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
    ca_rotation: CaRotation | None = None
    rehearsal: bool = False
    index_offset: int = 0
    boots_before_recovery: dict[str, str] = field(default_factory=dict)
    disabled_backup_settings: PolicySettings | None = None
    former_repositories: dict[str, str] = field(default_factory=dict)

    @property
    def ca_step(self) -> int:
        return 0 if self.ca_rotation is None else self.ca_rotation.step

    @property
    def trusted_ca_pems(self) -> tuple[str, ...]:
        """The CAs that nodes trust for peer connections, with the current CA first."""
        rotation, pems = self.ca_rotation, [self.ca_certificate_pem]
        if rotation is not None and rotation.next is not None:
            pems.append(rotation.next.certificate_pem)
        elif rotation is not None and rotation.trusts_previous_ca:
            pems.append(rotation.links[0].earlier_pem)
        return tuple(pem.decode() for pem in pems)

    @property
    def ca_chain_pem(self) -> str:
        """The chain to send after a server certificate, so that clients that trust earlier CAs accept it too.

        The chain ends with the CA that clients should pin. That becomes the new CA only once all nodes have
        certificates from it.
        """
        rotation = self.ca_rotation
        links = () if rotation is None else rotation.links
        newest = () if rotation is not None and rotation.trusts_previous_ca else (self.ca_certificate_pem,)
        crosses, earlier = (link.cross_pem for link in links), (link.earlier_pem for link in reversed(links))
        return b"".join((*crosses, *earlier, *newest)).decode()
