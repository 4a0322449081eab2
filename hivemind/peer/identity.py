"""A node's identity: its ids, private key and certificate, and the keys that all members share.

It is one file, `<data-dir>/identity/identity.json`, because key and certificate must change together.
"""

import ssl
import tempfile
from contextlib import suppress
from pathlib import Path

import msgspec
from cryptography import x509

from consensus import atomic_files
from hivemind.peer.ca import CERTIFICATE_LIFETIME_S, load_certificate, load_private_key
from hivemind.peer.certificate_names import CertificateName, certificate_name
from runtime.peers.errors import CertificateInvalid, IdentityBroken, IdentityMissing

FOLDER = "identity"
FILE = "identity.json"
_NO_CHECK_TIME = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name."""


class Identity(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A node's ids, private key and certificate, and the cluster's shared keys. Its `repr` shows no key."""

    node_id: str
    cluster_id: str
    key_pem: str
    certificate_pem: str
    ca_pems: tuple[str, ...]
    """The trusted CA certificates: one, or two while the CA is being rotated."""
    member_key: bytes
    """The 32-byte key, shared by all members, that decrypts the secrets in the replicated state."""
    keyring: bytes
    """The gossip keyring, as `membership` encodes it."""
    other_member_keys: tuple[bytes, ...] = ()
    """Previous member keys, which decrypt older backups, and upcoming keys that are not in use yet."""
    ca_step: int = 0
    """The CA rotation step (`Cluster.ca_step`) that `ca_pems` and the certificate belong to.

    A lagging copy of the cluster state may show a lower step.
    """
    earlier_fingerprints: tuple[str, ...] = ()
    """Fingerprints of previously trusted CAs. The join token in the node's settings may name one of them."""

    def __repr__(self) -> str:
        return f"Identity(node_id={self.node_id!r}, cluster_id={self.cluster_id!r})"

    @property
    def member_keys(self) -> tuple[bytes, ...]:
        """All member keys, the one in use first."""
        return (self.member_key, *self.other_member_keys)

    @property
    def certificate(self) -> x509.Certificate:
        return load_certificate(self.certificate_pem)

    def check_consistency(self) -> None:
        """Check that the key, the certificate and the ids are consistent. Does not check for expiry.

        Raises:
            IdentityBroken: the message says which of them is wrong.
        """
        try:
            certificate = self.certificate
            name = certificate_name(certificate)
            fits = load_private_key(self.key_pem).public_key() == certificate.public_key()
            for pem in self.ca_pems:
                load_certificate(pem)
        except CertificateInvalid as error:
            raise IdentityBroken(f"identity of {self.node_id}: {error}") from error
        if not fits:
            raise IdentityBroken(f"identity of {self.node_id}: the key does not belong to the certificate")
        if name != CertificateName(cluster_id=self.cluster_id, node_id=self.node_id):
            raise IdentityBroken(
                f"identity of {self.node_id} in {self.cluster_id}: "
                f"the certificate is for {name.node_id} in {name.cluster_id}"
            )
        if not self.ca_pems:
            raise IdentityBroken(f"identity of {self.node_id}: no CA certificate")
        if any(len(key) != 32 for key in self.member_keys):
            raise IdentityBroken(f"identity of {self.node_id}: the member key is not 32 bytes")

    @classmethod
    def load(cls, data_dir: Path) -> Identity:
        """Read and check the identity in `data_dir`.

        Raises:
            IdentityMissing: the file is missing.
            IdentityBroken: the file cannot be read, or its contents are inconsistent.
        """
        return cls._read(data_dir / FOLDER / FILE)

    @classmethod
    def load_from_data_dir_or_copy(cls, folder: Path) -> Identity:
        """Read and check the identity in `folder`.

        `folder` is a data directory, or a copy of its `identity` folder under any name.
        """
        copy = folder / FILE
        return cls._read(copy) if copy.exists() and not (folder / FOLDER).exists() else cls.load(folder)

    @classmethod
    def _read(cls, path: Path) -> Identity:
        try:
            raw = path.read_bytes()
        except FileNotFoundError as error:
            raise IdentityMissing(f"no identity in {path}") from error
        except OSError as error:
            raise IdentityBroken(f"{path} cannot be read: {error.strerror}") from error
        try:
            identity = msgspec.json.decode(raw, type=cls)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise IdentityBroken(f"{path} is damaged: {error}") from error
        identity.check_consistency()
        return identity

    def save(self, data_dir: Path) -> None:
        """Replace the identity on disk, atomically and durably."""
        self.check_consistency()
        folder = data_dir / FOLDER
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.chmod(0o700)
        atomic_files.write(folder / FILE, msgspec.json.format(msgspec.json.encode(self), indent=1))
        atomic_files.sync_directory(data_dir)

    @property
    def valid_from_s(self) -> float:
        """The Unix time from which the certificate is valid."""
        return self.certificate.not_valid_before_utc.timestamp()

    def is_renewal_due(self, now_s: float) -> bool:
        """Return whether two thirds of the certificate's lifetime have passed.

        Backdating does not count as lifetime.
        """
        start_s, end_s = self.valid_from_s, self.certificate.not_valid_after_utc.timestamp()
        return now_s >= end_s - min(end_s - start_s, CERTIFICATE_LIFETIME_S) / 3

    def is_not_yet_valid(self, now_s: float) -> bool:
        """Whether the certificate is not valid yet."""
        return now_s < self.valid_from_s

    def expired(self, now_s: float) -> bool:
        """Whether the certificate has expired. The node must then join again with a token."""
        return now_s > self.certificate.not_valid_after_utc.timestamp()

    def server_context(self) -> ssl.SSLContext:
        """Return the server's TLS context. Clients without a certificate are accepted, but can only join."""
        context = self._make_tls_context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL
        context.num_tickets = 0
        return context

    def client_context(self) -> ssl.SSLContext:
        """Return the client's TLS context.

        :mod:`hivemind.peer.hello_handshake` checks the names after the TLS handshake.
        """
        context = self._make_tls_context(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    def _make_tls_context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # With this curve, a handshake takes a third of the CPU time of the default, which generates keys for several
        # curves. Older nodes offer it by default. An OpenSSL that lacks the curve keeps its default.
        with suppress(ssl.SSLError):
            context.set_ecdh_curve("X25519")
        # `CurrentTlsIdentity.check_peer_certificate` checks the dates.
        context.verify_flags |= _NO_CHECK_TIME
        context.load_verify_locations(cadata="\n".join(self.ca_pems))
        # ssl reads keys only from files. This one has mode 0600 and is deleted at once.
        with tempfile.NamedTemporaryFile(suffix=".pem") as file:
            file.write(f"{self.key_pem}\n{self.certificate_pem}".encode())
            file.flush()
            context.load_cert_chain(file.name)
        return context
