"""The cluster itself: its foundation, secrets and feature level."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.cluster import CaRotation, Cluster
from consensus.model.secret import DataKey
from consensus.model.user import User


class FoundCluster(Command, frozen=True):
    """The first entry of every cluster."""

    cluster: Cluster
    admin: User


class RotateJoinSecret(Command, frozen=True):
    join_secret_hash: str
    join_secret_sealed: bytes


class RaiseFeatureLevel(Command, frozen=True):
    """All nodes support `level`. From now on, commands that need this level can be proposed."""

    level: int


class RotateMemberKey(Command, frozen=True):
    """All members have a new key. `successors`: each value that the old one seals → the same sealed with the new one.

    Refused if another rotation came first. `data_key` seals the values of secrets from now on. Values that were sealed
    meanwhile stay as they are, because members keep old keys.
    """

    successors: dict[bytes, bytes]
    data_key: DataKey


class StepCaRotation(Command, frozen=True, kw_only=True):
    """Takes the next step of the rotation of the CA.

    Attributes:
        certificate_pem, key_sealed: of the CA that signs from now on.
        in_place_of: the CA's sealed key that the proposer has seen. Refused if the member key was replaced since.
        ready: the nodes that have taken the previous step. Refused if the cluster has others.
    """

    rotation: CaRotation
    certificate_pem: bytes
    key_sealed: bytes
    in_place_of: bytes
    ready: list[str]


class RotateTokenKey(Command, frozen=True):
    """Replaces the key that signs tokens. Tokens of the old key stay valid until `previous_until_s` (Unix time).

    Refused if `in_place_of` is set and is not the present key.
    """

    token_key_sealed: bytes
    previous_until_s: float
    in_place_of: bytes | None = None
