"""Raft commands for the cluster itself: its creation, its keys and its feature level."""

from consensus.commands.base import Command
from consensus.model.cluster import CaRotation, Cluster
from consensus.model.secret import DataKey
from consensus.model.user import User


class FoundCluster(Command, frozen=True):
    """Create the cluster and its admin user. This is the first command in every cluster's log."""

    cluster: Cluster
    admin: User


class RotateJoinSecret(Command, frozen=True):
    join_secret_hash: str
    join_secret_sealed: bytes


class RaiseFeatureLevel(Command, frozen=True):
    """Record that all nodes support feature `level`, so that commands that need it can be proposed."""

    level: int


class StartEpoch(Command, frozen=True):
    """Give the cluster a new epoch after a forced recovery.

    The lost nodes may have used the next log indexes, and therefore the next event IDs, for other events.
    """

    epoch: str


class RotateMemberKey(Command, frozen=True):
    """Re-encrypt the cluster's keys with a new member key: the encryption key that all cluster members share.

    All members already have the new one.

    `successors` maps each value encrypted with the old key to the same value encrypted with the new one. `data_key`
    encrypts secret values from now on. Values that were encrypted in the meantime stay as they are, because members
    keep old keys. Rejected if another rotation came first.
    """

    successors: dict[bytes, bytes]
    data_key: DataKey


class StepCaRotation(Command, frozen=True, kw_only=True):
    """Advance the rotation of the cluster's CA by one step.

    Attributes:
        certificate_pem, key_sealed: the certificate and encrypted key of the CA that signs from now on.
        in_place_of: the encrypted CA key that the proposer saw. The command is rejected if the member key has been
            replaced since.
        ready: the nodes that have completed the previous step. The command is rejected if the cluster has other nodes.
    """

    rotation: CaRotation
    certificate_pem: bytes
    key_sealed: bytes
    in_place_of: bytes
    ready: list[str]


class RotateTokenKey(Command, frozen=True):
    """Replace the key that signs tokens. Old tokens stay valid until `previous_until_s` (Unix time).

    Rejected if `in_place_of` is set and is not the current key.
    """

    token_key_sealed: bytes
    previous_until_s: float
    in_place_of: bytes | None = None
