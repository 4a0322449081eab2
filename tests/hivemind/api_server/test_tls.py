"""Tests TLS on the API port: certificates from the cluster CA, and certificate files replaced at runtime."""

import ssl
from pathlib import Path

import pytest
from cryptography import x509

from hivemind.api_server import certificate
from hivemind.api_server.certificate import LIFETIME, CertificateFiles
from hivemind.api_server.tls import ReloadingTlsContext
from hivemind.client.pinning import pinned_context
from hivemind.config import ConfigError, load
from hivemind.lifecycle.errors import StartupError
from hivemind.peer.ca import ClusterCA
from hivemind.peer.certificate_names import certificate_name
from runtime.peers.errors import CertificateInvalid

NOW = certificate.get_certificate_time()
NAMES = certificate.list_subject_alt_names("node-1", ["127.8.8.8", "0.0.0.0"])


def write_certificate_files(folder: Path, ca: ClusterCA, name: str = "api") -> CertificateFiles:
    files = CertificateFiles(folder / f"{name}.pem", folder / f"{name}-key.pem")
    certificate.write(files, ca, NAMES, now=NOW)
    return files


@pytest.fixture(scope="module")
def ca() -> ClusterCA:
    return ClusterCA.generate("c1", now_s=NOW.timestamp())


def fetch_server_certificate(server: ssl.SSLContext, client: ssl.SSLContext, name: str) -> bytes:
    """The server's certificate (DER), as the client got it. Raises ssl.SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname=name),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(6):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    certificate = ends[0].getpeercert(binary_form=True)
    assert certificate is not None
    return certificate


def make_trusting_context(ca: ClusterCA) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=ca.certificate_pem)


@pytest.mark.parametrize("name", ["node-1", "localhost", "127.8.8.8", "127.0.0.1", "::1"])
def test_clients_that_trust_the_cluster_reach_the_node_by_all_its_names(
    tmp_path: Path, ca: ClusterCA, name: str
) -> None:
    tls = ReloadingTlsContext(write_certificate_files(tmp_path, ca), None)
    tls.load()
    assert fetch_server_certificate(tls.context(), make_trusting_context(ca), name)
    with pytest.raises(ssl.SSLCertVerificationError):
        fetch_server_certificate(tls.context(), make_trusting_context(ca), "elsewhere")
    with pytest.raises(ssl.SSLCertVerificationError):
        fetch_server_certificate(
            tls.context(), make_trusting_context(ClusterCA.generate("c2", now_s=NOW.timestamp())), name
        )


def test_the_certificate_is_not_valid_for_the_peer_channel(tmp_path: Path, ca: ClusterCA) -> None:
    certificate = x509.load_pem_x509_certificate(write_certificate_files(tmp_path, ca).certificate.read_bytes())
    with pytest.raises(CertificateInvalid):
        certificate_name(certificate)


def test_a_certificate_is_renewed_before_expiry_and_for_new_names(tmp_path: Path, ca: ClusterCA) -> None:
    files = write_certificate_files(tmp_path, ca)
    pem = ca.certificate_pem
    assert files.key.stat().st_mode & 0o777 == 0o600
    assert certificate.is_certificate_current(files, pem, NAMES, now=NOW)
    assert not certificate.is_certificate_current(
        files, ClusterCA.generate("c1", now_s=0).certificate_pem, NAMES, now=NOW
    )
    assert not certificate.is_certificate_current(files, pem, NAMES, now=NOW + LIFETIME * 0.7)
    assert not certificate.is_certificate_current(files, pem, (*NAMES, "other"), now=NOW)
    assert not certificate.is_certificate_current(CertificateFiles(tmp_path / "x", tmp_path / "y"), pem, NAMES, now=NOW)


def test_a_renewal_keeps_the_key_that_install_commands_pin(tmp_path: Path, ca: ClusterCA) -> None:
    files = write_certificate_files(tmp_path, ca)
    pin, later = certificate.public_key_pin(files.certificate), NOW + LIFETIME * 0.7
    certificate.write(files, ca, NAMES, now=later)
    assert certificate.is_certificate_current(files, ca.certificate_pem, NAMES, now=later)
    assert certificate.public_key_pin(files.certificate) == pin
    files.key.write_text("damaged")
    assert not certificate.is_certificate_current(files, ca.certificate_pem, NAMES, now=later)


def test_clients_that_pin_the_ca_get_its_certificate_despite_a_custom_one(tmp_path: Path, ca: ClusterCA) -> None:
    other = ClusterCA.generate("public", now_s=NOW.timestamp())
    own = ReloadingTlsContext(write_certificate_files(tmp_path, ca), None)
    given = ReloadingTlsContext(write_certificate_files(tmp_path, other, "given"), None, own.context)
    own.load()
    given.load()
    assert fetch_server_certificate(given.context(), pinned_context(ca.certificate_pem), "any.name")
    assert fetch_server_certificate(given.context(), make_trusting_context(other), "localhost")


@pytest.mark.parametrize(
    ("flags", "speaks_tls", "accepts_plain_http"),
    [
        ({}, True, True),
        ({"tls": "required"}, True, True),
        ({"tls": "off"}, False, True),
        ({"tls": "auto"}, True, False),
        *(({"tls": tls, "tls_cert": "c", "tls_key": "k"}, True, False) for tls in ("off", "optional", "required")),
    ],
)
def test_tls_settings_of_released_versions_keep_their_meaning(
    tmp_path: Path, flags: dict[str, str], speaks_tls: bool, accepts_plain_http: bool
) -> None:
    config = load({"data_dir": str(tmp_path), "bind": "127.0.0.1", **flags}, {})
    assert (config.speaks_tls, config.accepts_plain_http) == (speaks_tls, accepts_plain_http)


def test_new_certificate_files_apply_to_new_connections_and_invalid_ones_are_ignored(
    tmp_path: Path, ca: ClusterCA
) -> None:
    files = write_certificate_files(tmp_path, ca)
    tls = ReloadingTlsContext(files, None)
    tls.load()
    before = fetch_server_certificate(tls.context(), make_trusting_context(ca), "localhost")
    tls._reload_if_changed()
    assert fetch_server_certificate(tls.context(), make_trusting_context(ca), "localhost") == before
    write_certificate_files(tmp_path, ca)
    tls._reload_if_changed()
    after = fetch_server_certificate(tls.context(), make_trusting_context(ca), "localhost")
    assert after != before
    files.certificate.write_text("rubbish")
    tls._reload_if_changed()
    assert fetch_server_certificate(tls.context(), make_trusting_context(ca), "localhost") == after
    with pytest.raises(StartupError, match="TLS: expected"):
        ReloadingTlsContext(files, None).load()


def test_a_client_certificate_is_required_when_a_client_ca_is_set(tmp_path: Path, ca: ClusterCA) -> None:
    files = write_certificate_files(tmp_path, ca)
    (tmp_path / "ca.pem").write_text(ca.certificate_pem)
    tls = ReloadingTlsContext(files, tmp_path / "ca.pem")
    tls.load()
    client = make_trusting_context(ca)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        fetch_server_certificate(tls.context(), client, "localhost")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"tls_cert": "c.pem"}, "go together"),
        ({"tls": "auto", "tls_cert": "c", "tls_key": "k"}, "one of them"),
        ({"tls_client_ca": "c"}, "without TLS"),
        ({"tls": "yes"}, "off or auto"),
    ],
)
def test_conflicting_settings_are_rejected(tmp_path: Path, flags: dict[str, str], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        load({"data_dir": str(tmp_path), "bind": "127.0.0.1", **flags}, {})
