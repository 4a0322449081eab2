"""The daemon components that obtain, renew and serve TLS certificates for domains."""

from functools import partial

from consensus import clock
from consensus.model.namespace import DEFAULT, split
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.replica.acme_challenges import AcmeChallengeResponder
from consensus.replica.state_machine import StateMachine
from consensus.store.name_resolution import find_or_make_row_key
from hivemind.certificates.acme_accounts import CredentialSources
from hivemind.certificates.backoff import FAST_TIMING
from hivemind.certificates.challenge_readiness import make_challenge_waiter
from hivemind.certificates.challenge_responder import ChallengeResponder
from hivemind.certificates.controller import CertificateController
from hivemind.certificates.decrypted_cache import DecryptedCertificateCache
from hivemind.certificates.uploads import CertificateUploadHandler
from hivemind.cluster.orchestrator_deps import RaftViewAdapter
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.credentials.sealing import MemberKeys
from hivemind.node.core import NodeCore
from hivemind.node.secret_reader import SecretReader
from hivemind.peer.ca import ClusterCA
from runtime.peers.errors import CertificateInvalid
from runtime.registry.listener import choose_loopback_address
from runtime.supervision.supervisor import Component


class CertificateComponents:
    """Builds the certificate components of a node.

    This node's proxy uses `served`, and the API uses `uploads`. `answers_at` is a URL that responds to ACME challenges.
    """

    def __init__(self, core: NodeCore, keys: DataKeyCipher, member_keys: MemberKeys, secrets: SecretReader) -> None:
        self.served = DecryptedCertificateCache(core.fsm, keys)
        self.uploads = CertificateUploadHandler(keys, clock.now_s)
        # If the API requires client certificates, the proxy cannot reach it, so ACME challenges get their own
        # responder.
        self._responder = (
            None
            if core.config.tls_client_ca is None
            else ChallengeResponder(AcmeChallengeResponder(core.fsm), choose_loopback_address(core.config.bind))
        )
        self.answers_at = core.config.own_url if self._responder is None else self._responder.url
        self._keeper = CertificateController(
            core.fsm,
            core.leader_proposer,
            RaftViewAdapter(core.raft),
            keys,
            CredentialSources(
                secret=secrets.read_by_reference,
                config_file=partial(_read_config_file, core.fsm),
                ca=partial(_decrypt_cluster_ca, core.fsm, member_keys),
            ),
            rng=core.rng,
            now_s=clock.now_s,
            pace=FAST_TIMING if core.config.preset == "local" else None,
            answering=make_challenge_waiter(lambda: core.fsm.state),
        )

    def list_components(self) -> list[Component]:
        answering = [] if self._responder is None else [Component("acme-responder", self._responder.run)]
        return [Component("certificates", self._keeper.run), *answering]

    def close(self) -> None:
        """Close the ACME responder's port. Call this after all components have stopped."""
        if self._responder is not None:
            self._responder.close()


def _read_config_file(fsm: StateMachine, reference: str) -> bytes:
    """Return the current content of a config file. Raises `LookupError` if the file does not exist."""
    state, (namespace, name) = fsm.state, split(reference)
    row = state.config_files.get(
        find_or_make_row_key(make_namespace_lookup(state, "config_files"), namespace or DEFAULT, name)
    )
    if row is None:
        raise LookupError(f"there is no config file {reference!r}")
    return state.config_versions[make_version_row_key(row.name, row.version)].content


def _decrypt_cluster_ca(fsm: StateMachine, member_keys: MemberKeys) -> ClusterCA:
    """Return the cluster's CA with its key decrypted. Raises `CertificateInvalid` if it is unavailable."""
    cluster = fsm.state.cluster
    if cluster is None:
        raise CertificateInvalid("the cluster is not bootstrapped yet")
    return ClusterCA.load_with_encrypted_key(
        cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *member_keys.all
    )
