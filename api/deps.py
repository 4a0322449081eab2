"""What the API needs from the rest of the daemon. `hivemind/node/api_deps.py` provides it; tests use fakes.

Reads use the replica, and changes the proposer. What only one node has, such as logs and images, comes through `Nodes`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from api.interfaces.cloud import CloudGateway
from api.interfaces.exports import ExportGateway
from api.interfaces.installer import Installer
from api.interfaces.tracing import NoTracer, Tracer
from api.interfaces.upkeep import ClusterUpkeep
from consensus import clock
from consensus.model.app_spec import AppSpec
from consensus.model.certificate import IssuedCertificate, PemBundle
from consensus.model.image import ImageFound
from consensus.model.restore import Restore
from consensus.model.secret import DataKey, SealedValue
from consensus.outcomes import Refusal
from consensus.replica.proposer import UserProposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.builds.gateway import BuildGateway
from runtime.engine.image_facts import ImageFacts
from runtime.engine.registry_login import RegistryLogins
from runtime.gateway.client import ContainerGateway
from runtime.node.node_vitals import NodeVitals
from runtime.peers.nodes import Nodes
from runtime.registry.messages import AnswerRegistry
from runtime.scanning.gateway import ScanGateway
from runtime.tasks.image_pulls import ImageRequest
from runtime.user_urls import Network, UserUrls
from runtime.volumes.folders.store import FolderStore
from runtime.volumes.gateway import VolumeGateway

if TYPE_CHECKING:
    from api.formats.detection.description import InspectionRequest, ProjectDescription

# -- the cluster as this node sees it


class MemberView(Struct, frozen=True, kw_only=True):
    """A node as membership sees it: `state` is alive, suspect, dead or left; `last_seen_s` is unix time."""

    state: str
    vitals: NodeVitals | None = None
    rtt_s: float | None = None
    last_seen_s: float | None = None


class ClusterView(Protocol):
    """The cluster as this node sees it. The attributes are read for each response."""

    @property
    def node_id(self) -> str: ...
    @property
    def leader_id(self) -> str | None: ...
    @property
    def term(self) -> int: ...
    @property
    def last_leader_contact_s(self) -> float | None:
        """Seconds since this node last heard from a leader (0 at the leader); None: never."""
        ...

    @property
    def voters(self) -> tuple[str, ...]: ...
    @property
    def unfit(self) -> str | None:
        """Why this node must not answer requests from its replica now; None if it may."""
        ...

    @property
    def failing_parts(self) -> list[str]:
        """The names of the parts of this node's daemon that fail now."""
        ...

    @property
    def is_behind(self) -> bool:
        """Whether this node knows of log entries that it has not applied, and that may have been acknowledged."""
        ...

    def members(self) -> Mapping[str, MemberView]: ...

    def add_observations(self, state: State) -> State:
        """Return `state` with what this node knows but cannot store, because the quorum is lost."""
        ...

    def explain_quorum_loss(self) -> str:
        """Return which voters this node cannot reach and what to do; "" if it has a leader or reaches a majority."""
        ...

    async def wait_for_leader_change(self, leader_id: str | None) -> None:
        """Return once the leader that this node knows is not `leader_id`."""
        ...

    async def catch_up(self, *, confirmed: bool = False) -> None:
        """Return when this replica has applied all that the leader has committed.

        With `confirmed`, a quorum first confirms that the leader has not been deposed.

        Raises:
            consensus.errors.Unavailable: there is no leader, or it does not respond.
        """
        ...

    async def read_barrier(self) -> None:
        """Returns when this replica has applied everything that was committed before the call.

        Raises:
            consensus.errors.Unavailable: no leader confirmed that in time.
        """
        ...


# -- images


class ImageUnresolved(Exception):
    """An image's name could not be resolved to a digest; the text says why."""


class ImageMissing(ImageUnresolved):
    """The registry has answered that it has no such image."""


ResolveImage = Callable[[str, str], Awaitable[ImageFound | None]]
"""Resolves an image's name to the digest that its registry has now; None if the image is not from a registry. The
second argument is the namespace whose logins to registries are used.

Raises ImageUnresolved, after a few seconds at most.
"""
CompareImages = Callable[[str, str, str, str, frozenset[str]], Awaitable[bool]]
"""Whether two digests of an image mean the same files and settings on machines of all given architectures; False if
that is unknown. The arguments are the image's name, the namespace, both digests and the architectures."""
InspectImage = Callable[[str, str], Awaitable[ImageFacts | None]]
"""What an image of a namespace declares; None if it cannot be read. The registry is asked if this node does not have
the image and the name has a digest. Pulls nothing."""
ImageVolumes = Callable[[str, str], Awaitable[Sequence[str] | None]]
"""The `VOLUME` paths of an image of a namespace; None if this node does not have the image. Pulls nothing."""


# -- gossip keys


class KeyUnknown(Exception):
    """This node has no gossip key with that fingerprint."""


class KeyRoundRefused(Exception):
    """A member is not ready for the change, so no keyring was changed. The text names the member and the reason."""


class KeyRoundIncomplete(Exception):
    """Only some members made the change; the text names the others. The request may safely be repeated."""


class KeyRound(Struct, frozen=True, kw_only=True):
    """The keyrings of all live members. Keys are identified by their fingerprints.

    `rings`: member → its keys, the primary key first. `failed`: member → reason; only `GossipKeys.list` sets it.
    """

    rings: Mapping[str, Sequence[str]]
    failed: Mapping[str, str] = {}


class GossipKeys(Protocol):
    """Changes raise KeyUnknown, KeyRoundRefused and KeyRoundIncomplete."""

    async def list(self) -> KeyRound: ...

    async def install(self, key: bytes) -> str:
        """Makes all members accept messages that are sealed with `key` (32 bytes). Returns its fingerprint."""
        ...

    async def use(self, fingerprint: str) -> None: ...

    async def remove(self, fingerprint: str) -> None: ...

    async def rotate(self) -> str:
        """Replaces all keys by a new one. Returns its fingerprint."""
        ...


# -- credentials


class PasswordHasher(Protocol):
    """Hashes passwords without blocking the event loop. `api.auth.passwords.Argon2Hasher` implements it."""

    async def hash(self, password: str) -> str: ...

    async def verify(self, password_hash: str, password: str) -> bool: ...


class SecretValues(Protocol):
    """Seals the values of secrets before they enter the replicated state. `hivemind/credentials` implements it."""

    def seal(self, value: bytes, namespace: str, name: str, version: int) -> SealedValue:
        """`value` as that version of the secret `name` in `namespace`."""
        ...

    def open(self, state: State, name: str, version: int) -> bytes:
        """The value of a version of the secret with the key `name`. Raises SecretUnavailable."""
        ...


class CertificateRefused(Exception):
    """An uploaded certificate cannot be used. The message names the field, and the reason."""


class CertificateUploads(Protocol):
    """Checks certificates, and seals their private keys. `hivemind/certificates` implements it."""

    async def read(self, certificate: str, key: str) -> tuple[IssuedCertificate, DataKey]:
        """The certificate for the replicated state, and the key that seals its private key.

        Args:
            certificate: PEM; also with the certificates of the CAs between it and the root.
            key: PEM; "" if `certificate` has it, too.

        Raises:
            CertificateRefused: it is damaged, has expired, or the private key is another one's.
        """
        ...

    def open(self, state: State, issued: IssuedCertificate) -> PemBundle:
        """Return the certificate with its private key, for a backup. Raises CertificateUnavailable."""
        ...


class ScoreParts(Struct, frozen=True, kw_only=True):
    """The score that selected a node: its weighted parts and their sum."""

    total: float
    load: float
    network: float
    affinity: float
    anti_affinity: float
    strategy: float


class PlannedReplica(Struct, frozen=True, kw_only=True):
    """The planned placement of a replica.

    Attributes:
        node_id: null if no node is suitable.
        message: why this node was selected, or why none is suitable.
        replicas_there: the replicas of the app that the node has already; nodes with the fewest are preferred.
        turned_down: for each filter, how many nodes it rejected.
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
    """A file of the dashboard or the manual.

    Attributes:
        app: whether it is also the page of all paths below its own, and may connect to other nodes.
        framed: whether pages of this server may embed it. It may then contain inline styles.
        lasting: whether its path changes with its content, so that browsers need not ask for it again.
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
        requests_per_ip_per_minute: None: unlimited; `requests_per_user_per_hour` likewise.
        trusted_proxies: proxies whose headers are trusted to name the client's address.
        scheme: of the URLs that the API gives to other programs: ``http`` while it answers that, else ``https``.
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
        token_key: returns the Ed25519 private key (32 bytes) that signs JWTs; all nodes of the cluster have the same.
        previous_token_key: returns the key before the last rotation while tokens that it signed are valid, else None.
        seal: encrypts secrets for the members of the cluster before they enter the replicated state.
        unseal: decrypts what `seal` has encrypted. Raises CryptoError if this node lacks the key.
        rotate_ca: replaces the cluster's CA, and returns the new one's fingerprint. Raises KeyRoundRefused.
        rotate_member_key: replaces the key that encrypts all secrets, and returns the new one's fingerprint. Raises
            KeyRoundRefused.
        fingerprint_key: returns a secret that is always the same on all nodes, for fingerprints of requests.
        join_token: returns the token with which a new node joins.
        explain_homeless: `(state, node id)` → why replicas of the node would find no other place, by app. It blocks.
        foresee_restore: `(state, restore)` → why the restored stack could not start, or "", and the images that
            nodes need for that. It blocks.
        plan_deploy: `(spec, namespaces, updates)` → the plan of a deploy, without executing it. It mentions only apps
            in these namespaces (None: all). `updates`: whether the app may exist.
        resolve_image: resolves an image's name to a digest.
        inspect_checkout: describes a git checkout, in a child process with limits on CPU time and memory.
        list_branches: `(url, login, host keys)` → the default branch of a git repository, and all of its branches.
            Raises CheckoutFailed.
        logins: the logins to image registries, which serve Helm charts, too.
        urls: checks where the URLs of users lead.
        backup_cache: the directory in which this node caches the index of the backup repository.
        registry: answers the requests of clients that push and pull images.
        builder: builds images.
        scans: scans images.
        check_login: `(host, username, password)` logs in to an image registry once. Raises LoginRefused.
        exports: the exports to other systems.
        cloud: asks cloud providers.
        tracer: makes spans of requests that change something.
        render_metrics: returns the body of ``GET /metrics`` in Prometheus' text format.
        static: makes the dashboard's files by path, as `manual` does. No path is below ``/api``.
        manual: makes the files below ``/docs``; called in a worker thread, at the first request for one.
        installer: gives new machines the program.
        public_key_pin: returns the hash of the key in this node's certificate, as curl's ``--pinnedpubkey`` takes it;
            None without TLS.
        now_s: returns unix time.
        deploy_watch_s: how long new replicas must keep running until a deploy has succeeded.
    """

    replica: StateMachine
    proposer: UserProposer
    cluster: ClusterView
    containers: ContainerGateway
    nodes: Nodes
    volumes: VolumeGateway
    folders: FolderStore
    check_login: Callable[[str, str, str], Awaitable[None]]
    upkeep: ClusterUpkeep
    gossip_keys: GossipKeys
    passwords: PasswordHasher
    secret_values: SecretValues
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
    urls: UserUrls
    backup_cache: Path | None = None
    registry: AnswerRegistry
    builder: BuildGateway
    scans: ScanGateway
    exports: ExportGateway
    cloud: CloudGateway
    installer: Installer
    seal: Callable[[bytes], bytes]
    unseal: Callable[[bytes], bytes]
    tracer: Tracer = NoTracer()
    contain: Callable[[str, BaseException], None] = _raise_error
    """Reports an unexpected error of work beside the requests, with the name of its object, so that the API goes on."""
    static: Callable[[], Mapping[str, StaticFile]] = dict
    manual: Callable[[], Mapping[str, StaticFile]] = dict
    public_key_pin: Callable[[], str | None] = lambda: None
    now_s: Callable[[], float] = clock.now_s
    deploy_watch_s: float = 0.0
    previous_token_key: Callable[[], bytes | None] = lambda: None
    fingerprint_key: Callable[[], bytes] = lambda: b""
    run_key: bytes | None = None
    """Verifies the tokens of this daemon's runs of pipelines."""

    def token_keys(self) -> tuple[bytes, ...]:
        """All keys that verify tokens, the signing key first."""
        previous = self.previous_token_key()
        return (self.token_key(),) if previous is None else (self.token_key(), previous)
