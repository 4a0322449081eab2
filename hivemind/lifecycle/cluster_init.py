"""Initializes a new cluster: generates its CA, keys, join secret and admin user."""

import secrets
from collections.abc import Awaitable, Callable, Sequence

from msgspec import Struct
from nacl.secret import SecretBox

from consensus.commands import FoundCluster
from consensus.log import feature_levels
from consensus.model.cluster import Cluster
from consensus.model.overlay_network import Network
from consensus.model.user import Role, User
from hivemind.credentials.sealing import seal, unseal
from hivemind.peer.ca import ClusterCA, generate_private_key_pem, make_csr
from hivemind.peer.identity import Identity
from hivemind.peer.join_token import JoinToken, make_token, secret_hash
from membership import KEY_BYTES, Keyring

ADMIN = "admin"
TOKEN_KEY_BYTES = 32
_JOIN_SECRET_BYTES = 20
_PASSWORD_BYTES = 15


class ClusterInitResult(Struct, frozen=True):
    """The result of initializing a cluster: the first node's identity, and the command that creates the cluster.

    `admin_password` is the plaintext password. The command contains only its hash.
    """

    identity: Identity
    command: FoundCluster
    admin_password: str


async def init_cluster(
    node_id: str,
    *,
    admin_password: str | None,
    hash_password: Callable[[str], Awaitable[str]],
    now_s: float,
    member_keys: Sequence[bytes] = (),
    network: Network | None = None,
    join_secret: str | None = None,
) -> ClusterInitResult:
    """Generate a new cluster's CA, keys, join secret and admin user.

    Args:
        admin_password: None to generate a random password.
        join_secret: None to generate a random secret.
        member_keys: another cluster's keys, so that its encrypted secrets stay readable. Empty to generate a new key.
    """
    cluster_id = secrets.token_hex(8)
    ca = ClusterCA.generate(cluster_id, now_s=now_s, any_clock=True)
    key_pem = generate_private_key_pem()
    member_key, *others = member_keys or (secrets.token_bytes(SecretBox.KEY_SIZE),)
    password = admin_password or secrets.token_urlsafe(_PASSWORD_BYTES)
    identity = Identity(
        node_id=node_id,
        cluster_id=cluster_id,
        key_pem=key_pem,
        certificate_pem=ca.sign_node_csr(make_csr(key_pem, node_id), node_id, now_s=now_s, any_clock=True),
        ca_pems=(ca.certificate_pem,),
        member_key=member_key,
        other_member_keys=tuple(others),
        keyring=Keyring([secrets.token_bytes(KEY_BYTES)]).serialise(),
    )
    secret = join_secret or make_token(ca.fingerprint, secrets.token_bytes(_JOIN_SECRET_BYTES)).secret
    cluster = Cluster(
        id=cluster_id,
        epoch=secrets.token_hex(4),
        created_at_s=now_s,
        ca_certificate_pem=ca.certificate_pem.encode(),
        ca_key_sealed=ca.encrypt_private_key(member_key),
        token_key_sealed=seal(secrets.token_bytes(TOKEN_KEY_BYTES), member_key),
        join_secret_hash=secret_hash(secret),
        join_secret_sealed=seal(secret.encode(), member_key),
        feature_level=feature_levels.LEVEL,
        network=network or Network(),
    )
    admin = User(
        id=ADMIN, username=ADMIN, password_hash=await hash_password(password), role=Role.ADMIN, created_at_s=now_s
    )
    return ClusterInitResult(identity, FoundCluster(cluster=cluster, admin=admin), password)


def join_token(cluster: Cluster, member_keys: Sequence[bytes]) -> JoinToken:
    """Return the token with which a new node can currently join `cluster`."""
    ca = ClusterCA.load_with_encrypted_key(cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *member_keys)
    return JoinToken(ca.fingerprint, unseal(cluster.join_secret_sealed, *member_keys).decode())
