"""The API's dependencies on the rest of the daemon.

`hivemind/node/components/api_deps.py` provides them; tests use fakes.

Reads use the node's replica of the cluster state, and changes go through the Raft proposer. Data that only one node
has, such as logs and images, is fetched through `NodeRpc`.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from msgspec import Struct

from api.interfaces.cloud import CloudGateway
from api.interfaces.exports import ExportGateway
from api.interfaces.inspection_types import InspectionRequest, ProjectDescription
from api.interfaces.installer import Installer
from api.interfaces.maintenance import ClusterMaintenance
from api.interfaces.tracing import NoTracer, Tracer
from consensus import clock
from consensus.model.app_spec import AppSpec
from consensus.model.certificate import IssuedCertificate, PemBundle
from consensus.model.image import ImageFound
from consensus.model.restore import Restore
from consensus.model.secret import DataKey, SealedValue
from consensus.outcomes import Refusal
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.builds.build_router import BuildGateway
from runtime.container_gateway.client import ContainerGateway
from runtime.engine.image_metadata import ImageFacts
from runtime.engine.registry_login import RegistryLogins
from runtime.images.image_pulls import ImageRequest
from runtime.node.resource_sample import NodeResourceSample
from runtime.peers.rpc import NodeRpc
from runtime.registry.messages import RegistryHandler
from runtime.scanning.scan_dispatch import ScanGateway
from runtime.ssrf_protection import Network, UserUrlGuard
from runtime.volumes.folders.store import FolderStore
from runtime.volumes.gateway import VolumeGateway

# -- the cluster as this node sees it


class MemberView(Struct, frozen=True, kw_only=True):
    """A node's gossip membership status. `state` is alive, suspect, dead or left. `last_seen_s` is Unix time."""

    state: str
    vitals: NodeResourceSample | None = None
    rtt_s: float | None = None
    last_seen_s: float | None = None


class ClusterView(Protocol):
    """This node's view of the cluster's leadership and membership. The attributes are read for each response."""

    @property
    def node_id(self) -> str: ...
    @property
    def leader_id(self) -> str | None: ...
    @property
    def term(self) -> int: ...
    @property
    def last_leader_contact_s(self) -> float | None:
        """Seconds since this node last heard from a leader: 0 on the leader itself, and None if it never has."""
        ...

    @property
    def voters(self) -> tuple[str, ...]: ...
    @property
    def unfit(self) -> str | None:
        """Why this node must not serve requests from its local state at the moment; None if it may."""
        ...

    @property
    def failing_parts(self) -> list[str]:
        """The names of the daemon's components that are currently failing."""
        ...

    @property
    def is_behind(self) -> bool:
        """Whether this node knows of unapplied log entries that may already have been acknowledged to a client."""
        ...

    def members(self) -> Mapping[str, MemberView]: ...

    def add_uncommitted_observations(self, state: State) -> State:
        """Return `state` plus this node's observations that cannot be committed because the quorum is lost."""
        ...

    def explain_quorum_loss(self) -> str:
        """Describe which voters are unreachable and how to recover.

        Return "" if this node has a leader or reaches a majority.
        """
        ...

    async def wait_for_leader_change(self, leader_id: str | None) -> None:
        """Wait until the leader that this node knows differs from `leader_id`."""
        ...

    async def catch_up(self, *, confirmed: bool = False) -> None:
        """Wait until this node has applied everything that the leader has committed.

        With `confirmed`, a quorum first confirms that the leader has not been deposed.

        Raises:
            consensus.errors.Unavailable: there is no leader, or it does not respond.
        """
        ...

    async def read_barrier(self) -> None:
        """Wait until this node has applied everything that was committed before the call.

        Raises:
            consensus.errors.Unavailable: no leader confirmed that in time.
        """
        ...


# -- images


class ImageUnresolved(Exception):
    """An image name could not be resolved to a digest. The message gives the reason."""


class ImageMissing(ImageUnresolved):
    """The registry responded that it has no such image."""


ResolveImage = Callable[[str, str], Awaitable[ImageFound | None]]
"""Resolves an image name to its current digest in its registry, or returns None if the image is not from a registry.
The second argument is the namespace whose registry credentials are used.

Raises ImageUnresolved, after a few seconds at most.
"""
CompareImages = Callable[[str, str, str, str, frozenset[str]], Awaitable[bool]]
"""Returns whether two digests of an image have the same files and settings on all given architectures, or False if
unknown. The arguments are the image name, the namespace, both digests and the architectures.
"""
InspectImage = Callable[[str, str], Awaitable[ImageFacts | None]]
"""Returns the declared metadata of a namespace's image, or None if it cannot be read. If this node lacks the image and
the name has a digest, the registry is queried. The image is never pulled.
"""
ImageVolumes = Callable[[str, str], Awaitable[Sequence[str] | None]]
"""Returns the `VOLUME` paths of a namespace's image, or None if this node lacks the image. The image is never
pulled.
"""


# -- gossip keys


class KeyUnknown(Exception):
    """This node has no gossip key with that fingerprint."""


class KeyRoundRefused(Exception):
    """A member is not ready for a key change, so no keyring was changed.

    The message names the member and the reason.
    """


class KeyRoundIncomplete(Exception):
    """Only some members applied a key change.

    The message names the members that did not. The request can safely be repeated.
    """


class MemberKeyrings(Struct, frozen=True, kw_only=True):
    """The gossip keyrings of all live members. Keys are identified by their fingerprints.

    `rings` maps each member to its keys, primary key first. `failed` maps members to their errors, and is set only by
    `GossipKeys.list`.
    """

    rings: Mapping[str, Sequence[str]]
    failed: Mapping[str, str] = {}


class GossipKeys(Protocol):
    """Manages the cluster's gossip encryption keys.

    Changes may raise KeyUnknown, KeyRoundRefused or KeyRoundIncomplete.
    """

    async def list(self) -> MemberKeyrings: ...

    async def install(self, key: bytes) -> str:
        """Make all members accept messages encrypted with `key` (32 bytes), and return its fingerprint."""
        ...

    async def use(self, fingerprint: str) -> None: ...

    async def remove(self, fingerprint: str) -> None: ...

    async def rotate(self) -> str:
        """Replace all keys with a new key, and return its fingerprint."""
        ...


# -- credentials


class PasswordHasher(Protocol):
    """Hashes passwords without blocking the event loop. `api.auth.passwords.Argon2Hasher` implements it."""

    async def hash(self, password: str) -> str: ...

    async def verify(self, password_hash: str, password: str) -> bool: ...


class SecretCipher(Protocol):
    """Encrypts secret values before they enter the replicated state. `hivemind/credentials` implements it."""

    def seal(self, value: bytes, namespace: str, name: str, version: int) -> SealedValue:
        """Encrypt `value` as the given version of the secret `name` in `namespace`."""
        ...

    def open(self, state: State, name: str, version: int) -> bytes:
        """Decrypt a version of the secret whose key in the state is `name`. Raises SecretUnavailable."""
        ...


class CertificateRefused(Exception):
    """An uploaded certificate cannot be used. The message names the field, and the reason."""


class CertificateUploads(Protocol):
    """Validates uploaded certificates, and encrypts their private keys. `hivemind/certificates` implements it."""

    async def read(self, certificate: str, key: str) -> tuple[IssuedCertificate, DataKey]:
        """Validate an uploaded certificate. Return its record for the state, and the key that encrypts its private key.

        Args:
            certificate: in PEM format, optionally with its intermediate CA certificates.
            key: the private key in PEM format; "" if `certificate` includes it.

        Raises:
            CertificateRefused: the certificate is malformed or expired, or the private key does not match.
        """
        ...

    def open(self, state: State, issued: IssuedCertificate) -> PemBundle:
        """Return the certificate with its private key, for a backup. Raises CertificateUnavailable."""
        ...


class ScoreParts(Struct, frozen=True, kw_only=True):
    """The scheduler's score for a selected node: its weighted components and their sum."""

    total: float
    load: float
    network: float
    affinity: float
    anti_affinity: float
    strategy: float


class PlannedReplica(Struct, frozen=True, kw_only=True):
    """The planned placement of a replica.

    Attributes:
        node_id: the selected node; null if no node is suitable.
        message: why this node was selected, or why none is suitable.
        replicas_there: how many replicas of the app the node already has. Nodes with the fewest are preferred.
        turned_down: for each scheduler filter, how many nodes it rejected.
    """

    node_id: str | None
    message: str
    score: ScoreParts | None
    replicas_there: int
    turned_down: list[str]


class DeployPlan(Struct, frozen=True):
    """The result of a dry run: the placement of each replica, and the tasks that would be preempted."""

    placements: list[PlannedReplica]
    preempted: list[str]


class StaticFile(Struct, frozen=True):
    """A static file of the dashboard or the manual.

    Attributes:
        app: whether it is a single-page app, which is also served for all paths below its own and may connect to other
            nodes.
        framed: whether this server's pages may embed it in a frame. It may then contain inline styles.
        lasting: whether its path changes with its content, so that browsers may cache it indefinitely.
    """

    body: bytes
    content_type: str
    app: bool = False
    framed: bool = False
    lasting: bool = False


TOKEN_LIFETIME_S = 86400.0


class Settings(Struct, frozen=True, kw_only=True):
    """The settings of the API.

    Attributes:
        requests_per_ip_per_minute: the rate limit per client address. None means unlimited, here and in
            `requests_per_user_per_hour`.
        trusted_proxies: proxies whose headers are trusted to give the client's address.
        scheme: the scheme of URLs that the API gives to other programs: ``http`` while it serves plain HTTP, otherwise
            ``https``.
        requires_tls: whether plain HTTP from other machines is refused.
        cors_origins: other origins whose web pages may use this API in a browser.
        public_catalogs: the URLs of the catalogue's default sources, by name.
    """

    version: str
    requests_per_ip_per_minute: int | None = 100
    requests_per_user_per_hour: int | None = 1000
    body_limit_bytes: int = 4 * 1024 * 1024
    propose_timeout_s: float = 15.0
    token_lifetime_s: float = TOKEN_LIFETIME_S
    leader_wait_s: float = 5.0
    heartbeat_s: float = 15.0
    trusted_proxies: tuple[Network, ...] = ()
    scheme: str = "http"
    requires_tls: bool = False
    cors_origins: frozenset[str] = frozenset()
    public_catalogs: Mapping[str, str] = {}


def _raise_error(unit: str, error: BaseException) -> None:
    raise error


class Deps(Struct, frozen=True, kw_only=True):
    """All dependencies of the API.

    Attributes:
        token_key: returns the Ed25519 private key (32 bytes) that signs JWTs. It is the same on all nodes.
        previous_token_key: returns the key from before the last rotation while tokens that it signed are valid,
            otherwise None.
        seal: encrypts secrets for the members of the cluster before they enter the replicated state.
        unseal: decrypts what `seal` has encrypted. Raises CryptoError if this node lacks the key.
        rotate_ca: replaces the cluster's CA, and returns the new CA's fingerprint. Raises KeyRoundRefused.
        rotate_member_key: replaces the key that encrypts all secrets, and returns the new key's fingerprint. Raises
            KeyRoundRefused.
        fingerprint_key: returns the secret for fingerprinting requests. It is constant, and the same on all nodes.
        join_token: returns the token with which a new node joins.
        explain_homeless: takes a state and a node ID, and returns, by app, why the node's replicas could not be
            scheduled elsewhere. It blocks.
        foresee_restore: takes a state and a restore, and returns why the restored stack could not start (or ""), and
            the images that nodes need for it. It blocks.
        plan_deploy: takes `spec`, `namespaces` and `updates`, and returns a deploy's plan without executing it. The
            plan mentions only apps in those namespaces (all if None). `updates` says whether the app may already exist.
        resolve_image: resolves an image's name to a digest.
        inspect_checkout: describes a git checkout, in a child process with limits on CPU time and memory.
        list_branches: takes a git repository's URL, credentials and host keys, and returns its default branch and all
            its branches. Raises CheckoutFailed.
        logins: the credentials for image registries, which also serve Helm charts.
        urls: validates the addresses that user-supplied URLs resolve to.
        backup_cache: the directory in which this node caches the index of the backup repository.
        registry: handles the requests of clients that push and pull images.
        builder: builds images.
        scans: scans images for vulnerabilities.
        check_login: tests a host, user name and password by logging in to an image registry once. Raises LoginRefused.
        exports: gives access to the cluster's data exports to external systems.
        cloud: queries cloud providers.
        tracer: creates tracing spans for requests that change something.
        render_metrics: returns the body of ``GET /metrics`` in Prometheus' text format.
        static: returns the dashboard's files by path. Called in a worker thread, on first use. No path is below
            ``/api``.
        manual: builds the files below ``/docs``. Called in a worker thread, on the first request for one of them.
        installer: serves the Hivemind program to new machines.
        public_key_pin: returns the hash of the key in this node's certificate, in the format of curl's
            ``--pinnedpubkey``; None without TLS.
        now_s: returns Unix time.
        deploy_watch_s: how long new replicas must keep running before a deploy counts as successful.
    """

    replica: StateMachine
    proposer: UserCommandProposer
    cluster: ClusterView
    containers: ContainerGateway
    nodes: NodeRpc
    volumes: VolumeGateway
    folders: FolderStore
    check_login: Callable[[str, str, str], Awaitable[None]]
    upkeep: ClusterMaintenance
    gossip_keys: GossipKeys
    passwords: PasswordHasher
    secret_values: SecretCipher
    certificates: CertificateUploads
    rotate_ca: Callable[[], Awaitable[str]]
    rotate_member_key: Callable[[], Awaitable[str]]
    token_key: Callable[[], bytes]
    join_token: Callable[[], Awaitable[str]]
    render_metrics: Callable[[], bytes]
    settings: Settings
    plan_deploy: Callable[[AppSpec, frozenset[str] | None, bool], Awaitable[DeployPlan | Refusal]]
    explain_homeless: Callable[[State, str], Mapping[str, str]]
    foresee_restore: Callable[[State, Restore], tuple[str, Sequence[tuple[str, ImageRequest]]]]
    resolve_image: ResolveImage
    compare_images: CompareImages
    image_volumes: ImageVolumes
    list_branches: Callable[[str, str, Sequence[str]], Awaitable[tuple[str, list[str]]]]
    inspect_image: InspectImage
    inspect_checkout: Callable[[InspectionRequest], Awaitable[ProjectDescription]]
    logins: RegistryLogins
    urls: UserUrlGuard
    backup_cache: Path | None = None
    registry: RegistryHandler
    builder: BuildGateway
    scans: ScanGateway
    exports: ExportGateway
    cloud: CloudGateway
    installer: Installer
    seal: Callable[[bytes], bytes]
    unseal: Callable[[bytes], bytes]
    tracer: Tracer = NoTracer()
    contain: Callable[[str, BaseException], None] = _raise_error
    """Reports an unexpected error in background work, with the name of the affected object, so that the API keeps
    running.
    """
    static: Callable[[], Mapping[str, StaticFile]] = dict
    manual: Callable[[], Mapping[str, StaticFile]] = dict
    public_key_pin: Callable[[], str | None] = lambda: None
    now_s: Callable[[], float] = clock.now_s
    deploy_watch_s: float = 0.0
    previous_token_key: Callable[[], bytes | None] = lambda: None
    fingerprint_key: Callable[[], bytes] = lambda: b""
    run_key: bytes | None = None
    """The key that verifies the tokens of this daemon's pipeline runs."""

    def token_keys(self) -> tuple[bytes, ...]:
        """Return all keys that verify tokens, with the signing key first."""
        previous = self.previous_token_key()
        return (self.token_key(),) if previous is None else (self.token_key(), previous)
