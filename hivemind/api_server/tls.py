"""Manages the TLS certificates of the API port.

The certificate is either issued by the cluster's CA, or read from user-supplied files that may be replaced at any time.
"""

import ssl
from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from consensus.model.cluster import Cluster
from consensus.replica.state_machine import StateMachine
from hivemind.api_server import certificate
from hivemind.api_server.certificate import CertificateFiles
from hivemind.client.pinning import API_NAME
from hivemind.config import DaemonConfig
from hivemind.credentials.sealing import MemberKeys
from hivemind.lifecycle.errors import StartupError
from hivemind.peer.ca import ClusterCA
from hivemind.peer.identity import Identity
from runtime.network.floating_listeners import FloatingAddressWatcher
from runtime.supervision.problems import record_problem
from runtime.supervision.supervisor import Component

log = structlog.get_logger()

FILE_POLL_S = 2.0
"""The interval for checking the files for changes. A check costs a few stat(2) calls."""
RENEWAL_POLL_S = 30.0
"""The interval for checking the node's own certificate. A clock correction can invalidate it at any time."""


class ReloadingTlsContext:
    """A TLS server context that is reloaded when its files change.

    `run` polls the files, and keeps the old context if the new files are invalid.

    Args:
        pinned: returns the context for clients that request the server name `API_NAME`, or None to serve them these
            files too.

    Attributes:
        public_key_pin: the hash of the certificate's public key. None until the files are loaded.
    """

    def __init__(
        self,
        files: CertificateFiles,
        client_ca: Path | None,
        pinned: Callable[[], ssl.SSLContext | None] | None = None,
    ) -> None:
        self.public_key_pin: str | None = None
        self._pinned = pinned
        self._files = files
        self._client_ca = client_ca
        self._context: ssl.SSLContext | None = None
        self._seen: tuple[tuple[int, int], ...] = ()

    def context(self) -> ssl.SSLContext:
        if self._context is None:
            raise RuntimeError("load the files first")
        return self._context

    def load(self) -> None:
        """Load the certificate and key. Raises StartupError if the files cannot be used."""
        try:
            self._seen = self._read_file_mtimes_and_inodes()
            self._context = self._make_context()
        except (OSError, ValueError) as error:
            paths = ", ".join(map(str, self._list_watched_files()))
            raise StartupError(f"TLS: expected a certificate, its key and PEM files ({paths}): {error}") from error

    async def run(self) -> None:
        while True:
            await trio.sleep(FILE_POLL_S)
            if problem := await trio.to_thread.run_sync(self._reload_if_changed):
                record_problem("tls_reload_failed", problem, again_s=FILE_POLL_S)

    def _reload_if_changed(self) -> str:
        """Reload the files if they have changed. Return the error message if that fails, and otherwise ""."""
        try:
            now = self._read_file_mtimes_and_inodes()
            if now == self._seen:
                return ""
            self._context = self._make_context()
        except (OSError, ValueError) as error:
            log.warning("tls_reload_failed", error=str(error))
            return str(error)
        self._seen = now
        log.info("tls_reloaded", certificate=str(self._files.certificate))
        return ""

    def _list_watched_files(self) -> list[Path]:
        return [self._files.certificate, self._files.key, *([self._client_ca] if self._client_ca else [])]

    def _read_file_mtimes_and_inodes(self) -> tuple[tuple[int, int], ...]:
        return tuple((stat.st_mtime_ns, stat.st_ino) for stat in (path.stat() for path in self._list_watched_files()))

    def _make_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(["http/1.1"])
        context.load_cert_chain(self._files.certificate, self._files.key)
        if self._client_ca is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(self._client_ca)
        if self._pinned is not None:
            context.sni_callback = self._choose_context_by_sni
        self.public_key_pin = certificate.public_key_pin(self._files.certificate)
        return context

    def _choose_context_by_sni(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: object) -> None:
        if name == API_NAME and self._pinned is not None and (context := self._pinned()) is not None:
            connection.context = context


class ApiCertificates:
    """Provides and renews the certificates of the API port.

    The node has its own certificate from the cluster's CA, which it renews before it expires. If `tls_cert` is set,
    clients get that user-supplied certificate instead, unless they pin the cluster's CA. The node's own certificate
    also covers the floating IP addresses, so a client that trusts the CA can connect to whichever node holds the
    address.
    """

    def __init__(self, config: DaemonConfig, identity: Identity, fsm: StateMachine, member_keys: MemberKeys) -> None:
        folder = config.data_dir / "api-tls"
        self._files = CertificateFiles(folder / "certificate.pem", folder / "key.pem")
        self._node_id = identity.node_id
        self._own_addresses = config.advertise, config.bind
        self._floating = FloatingAddressWatcher(fsm)
        self._identity = identity
        self._renewing = trio.Lock()
        self._fsm = fsm
        self._member_keys = member_keys
        self._client_ca = config.tls_client_ca
        self._own = ReloadingTlsContext(self._files, config.tls_client_ca)
        self._has_own = trio.Event()
        self._given: ReloadingTlsContext | None = None
        if config.tls_cert is not None and config.tls_key is not None:
            given = CertificateFiles(config.tls_cert, config.tls_key)
            self._given = ReloadingTlsContext(given, config.tls_client_ca, self._get_node_certificate_context)
        self._waits = config.tls == "auto"

    async def load_and_list_components(self) -> list[Component]:
        """Load the configured files, and return the background components that keep all certificates up to date.

        Raises:
            StartupError: the files cannot be used.
        """
        parts = [Component("api-certificate", self._keep_renewing, optional=False)]
        if self._given is not None:
            await trio.to_thread.run_sync(self._given.load)
            parts.append(Component("tls-files", self._given.run, optional=False))
        elif self._waits:
            await self.renew_if_needed()
        if self._client_ca is not None:
            parts.append(Component("tls-client-ca", self._reload_client_ca_on_change, optional=False))
        return parts

    async def context(self) -> ssl.SSLContext:
        """Return the TLS context for a new connection.

        On a node that has just joined, this waits until the CA's key is available to sign its certificate.
        """
        if self._given is not None:
            return self._given.context()
        await self._has_own.wait()
        return self._own.context()

    def public_key_pin(self) -> str | None:
        """Return the hash of the public key that clients such as curl see, or None until there is a certificate."""
        return (self._given or self._own).public_key_pin

    def _get_node_certificate_context(self) -> ssl.SSLContext | None:
        return self._own.context() if self._has_own.is_set() else None

    async def _reload_client_ca_on_change(self) -> None:
        await self._has_own.wait()
        await self._own.run()

    async def _keep_renewing(self) -> None:
        while True:
            changed = self._floating.get_next_change_event()
            await self.renew_if_needed()
            with trio.move_on_after(RENEWAL_POLL_S):
                await changed.wait()

    async def renew_if_needed(self) -> None:
        """Ensure that the node has a valid certificate.

        Issuing a new certificate waits for the CA's key to be in this node's copy of the cluster state.
        """
        async with self._renewing:
            names = certificate.list_subject_alt_names(
                self._node_id, [*self._own_addresses, *sorted(self._fsm.state.addresses)]
            )
            if not await trio.to_thread.run_sync(
                self._is_certificate_current, self._find_cluster_with_current_ca(), names
            ):
                while (cluster := self._find_cluster_with_current_ca()) is None:
                    await self._fsm.watch.wait_past_index(self._fsm.watch.index)
                await trio.to_thread.run_sync(self._issue_certificate, cluster, names)
            await trio.to_thread.run_sync(self._own.load)
            self._has_own.set()

    def _find_cluster_with_current_ca(self) -> Cluster | None:
        """Return the cluster's stored record, or None if it may still contain an earlier CA.

        That is the case while the local Raft state is older than the CA in the node's identity file, as after a
        restart.
        """
        cluster = self._fsm.state.cluster
        return cluster if cluster is not None and cluster.ca_step >= self._identity.ca_step else None

    def _is_certificate_current(self, cluster: Cluster | None, names: tuple[str, ...]) -> bool:
        if cluster is not None:
            chain_pem: str | None = cluster.ca_chain_pem
        else:
            # After a CA rotation, only the cluster state has the chain.
            chain_pem = None if self._identity.ca_step else self._identity.ca_pems[0]
        return certificate.is_certificate_current(self._files, chain_pem, names, now=certificate.get_certificate_time())

    def _issue_certificate(self, cluster: Cluster, names: tuple[str, ...]) -> None:
        ca = ClusterCA.load_with_encrypted_key(
            cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *self._member_keys.all
        )
        certificate.write(
            self._files, ca, names, now=certificate.get_certificate_time(), chain_pem=cluster.ca_chain_pem
        )
