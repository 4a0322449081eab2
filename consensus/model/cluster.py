"""The cluster itself: its identity and secrets, created at its foundation and changed by commands."""

from __future__ import annotations

from msgspec import Struct, field

from consensus.model.network import Network

REHEARSAL = "this cluster is a restore rehearsal"
"""The reason given for everything that a rehearsal suspends."""


class CaLink(Struct, frozen=True, kw_only=True):
    """An earlier CA, and its certificate for the key of its successor, by which its clients accept the successor."""

    earlier_pem: bytes
    cross_pem: bytes


class NextCa(Struct, frozen=True, kw_only=True):
    """A CA that all nodes are to trust before it signs anything."""

    certificate_pem: bytes
    key_sealed: bytes
    cross_pem: bytes


class CaRotation(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The rotations of a cluster's CA. Each takes three steps: trust the next CA, sign by it, refuse the earlier one.

    Attributes:
        step: counts the steps of all rotations.
        links: the newest first.
        lasting_key_sealed: the secret that was made from the first CA's key. The secrets of webhooks depend on it.
    """

    step: int
    lasting_key_sealed: bytes
    next: NextCa | None = None
    links: tuple[CaLink, ...] = ()

    @property
    def is_done(self) -> bool:
        return self.step % 3 == 0

    @property
    def trusts_earlier(self) -> bool:
        """Whether nodes may still have certificates of the CA before the present one."""
        return self.step % 3 == 2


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
        rehearsal: whether the cluster was restored only as a test. The original still runs, so this one must not
            change anything outside itself.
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

    @property
    def ca_step(self) -> int:
        return 0 if self.ca_rotation is None else self.ca_rotation.step

    @property
    def trusted_ca_pems(self) -> tuple[str, ...]:
        """The CAs whose certificates nodes accept from each other, the present one first."""
        rotation, pems = self.ca_rotation, [self.ca_certificate_pem]
        if rotation is not None and rotation.next is not None:
            pems.append(rotation.next.certificate_pem)
        elif rotation is not None and rotation.trusts_earlier:
            pems.append(rotation.links[0].earlier_pem)
        return tuple(pem.decode() for pem in pems)

    @property
    def ca_chain_pem(self) -> str:
        """What follows a server's certificate, so that the clients of earlier CAs accept it, too.

        It ends with the CA that clients are to pin. That is the new one only when all nodes have its certificates.
        """
        rotation = self.ca_rotation
        links = () if rotation is None else rotation.links
        newest = () if rotation is not None and rotation.trusts_earlier else (self.ca_certificate_pem,)
        crosses, earlier = (link.cross_pem for link in links), (link.earlier_pem for link in reversed(links))
        return b"".join((*crosses, *earlier, *newest)).decode()
