"""Tests that one setting adds a private CA to all outgoing connections, and that each reports a missing CA."""

import ssl
import subprocess
from pathlib import Path

import pytest

from runtime.outgoing_tls import PRIVATE_CAS, PrivateCas
from runtime.pipelines.checkout import _make_node_environment
from tests.support.cluster import Cluster
from tests.support.git_server import GitServer
from tests.support.tls_servers import serving

ADVICE = "its certificate is not trusted"


def make_plain_ca(folder: Path) -> tuple[str, ssl.SSLContext]:
    """A CA as people make it, without the key usage that Python 3.13 wants, and the context of its server."""
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    for arguments in (
        f"req -x509 {key} -subj /CN=company -keyout ca.key -out ca.pem",
        f"req -x509 {key} -subj /CN=server -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key"
        " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem", folder / "server.key")
    return (folder / "ca.pem").read_text(), context


def test_every_connection_reports_the_missing_ca_until_the_cluster_has_it(tmp_path: Path) -> None:
    ca, context = make_plain_ca(tmp_path)
    options = ["--allowed-targets", "127.0.0.0/8"]
    with serving(context) as server, Cluster(nodes=1, data_dir=tmp_path / "cluster", options=options) as cluster:
        url, place = server.secure_url, f"127.0.0.1:{server.server_port}"
        receiver = {"name": "chat", "webhook": {"url": url}}
        mail = {"name": "mail", "email": {"to": ["a@b.test"], "from": "c@b.test", "server": place, "tls": "tls"}}
        provider = {"name": "id", "issuer": url, "client_id": "a", "dashboard_url": "https://a.test"}
        logging = "/observability/logging"
        connections = {
            "webhook": [("/alert-receivers", receiver), ("/alert-receivers/chat/test", None)],
            "logs": [(f"{logging}/configure", {"endpoint": url}), (f"{logging}/test", None)],
            "traces": [("/observability/tracing/configure", {"endpoint": url}), ("/observability/tracing/test", None)],
            "login provider": [("/login-providers", provider), ("/auth/sso/start", {"provider": "id"})],
            "charts": [("/helm/templates", {"name": "web", "chart": "web", "repo": url})],
        }
        # This server would not answer their protocols.
        only_refused = {
            "mail": [("/alert-receivers", mail), ("/alert-receivers/mail/test", None)],
            "syslog": [(f"{logging}/configure", {"endpoint": f"syslog+tls://{place}"}), (f"{logging}/test", None)],
        }
        with cluster.client(1, timeout_s=60) as client:

            def connect(requests: list) -> str:
                return [client.post(f"/api{path}", json=body).text for path, body in requests][-1]

            for name, requests in (only_refused | connections).items():
                assert "tls.trusted_ca" in connect(requests), name
            for wrong in ("ca.pem", ca + (tmp_path / "ca.key").read_text()):
                assert client.put("/api/config/tls.trusted_ca", json={"value": wrong}).status_code == 400
            assert server.requests == []
            done = cluster.cli(1, "admin", "config", "set", "tls.trusted_ca", "--", ca)
            assert done.returncode == 0, done.stderr
            for name, requests in connections.items():
                before = len(server.requests)
                assert (ADVICE in connect(requests), len(server.requests) > before) == (False, True), name


@pytest.mark.parametrize("is_given", [False, True])
def test_git_trusts_the_private_ca(tmp_path: Path, is_given: bool) -> None:
    with GitServer(tmp_path) as git:
        before = PRIVATE_CAS.set(PrivateCas(lambda: git.certificate.read_text() * is_given, tmp_path / "trusted"))
        try:
            environment = _make_node_environment() | {"no_proxy": "*"}
        finally:
            PRIVATE_CAS.reset(before)
        done = subprocess.run(["git", "ls-remote", git.url], env=environment, capture_output=True, check=False)
    assert (done.returncode == 0) == is_given, done.stderr
