"""Tests TLS on the API port, and replacing certificates while the daemon runs."""

import os
import re
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import httpx2
import pytest

from hivemind.api_server import certificate
from hivemind.api_server.certificate import CertificateFiles
from hivemind.client import SyncClient, fetch_ca
from hivemind.peer.ca import ClusterCA, generate_private_key_pem, make_csr
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT, Cluster, Node
from tests.support.leftovers import end_leftovers
from tests.support.waiting import wait_until

CURL_WRONG_PIN = 90


@pytest.fixture
def first_node(tmp_path: Path) -> Iterator[Node]:
    """A daemon that is not started yet. Tests add options to its `argv`."""
    (address,) = free_addresses(1, (API_PORT, PEER_PORT))
    node = Node(1, "node-1", address, tmp_path, [sys.executable, "-m", "hivemind", "daemon", "--runtime", "process"])
    yield node
    node.close()


def write_certificate_files(folder: Path, ca: ClusterCA, address: str) -> CertificateFiles:
    files = CertificateFiles(folder / "api.pem", folder / "api-key.pem")
    names = certificate.list_subject_alt_names("node-1", [address])
    certificate.write(files, ca, names, now=certificate.get_certificate_time())
    return files


def make_trusting_context(*certificates_pem: str) -> ssl.SSLContext:
    return ssl.create_default_context(cadata="\n".join(certificates_pem))


def get_health_status(node: Node, context: ssl.SSLContext) -> int:
    with httpx2.Client(verify=context, trust_env=False) as client:
        return client.get(f"https://{node.address}:{API_PORT}/api/health").status_code


def is_connection_refused(node: Node, context: ssl.SSLContext) -> bool:
    try:
        get_health_status(node, context)
    except httpx2.TransportError:
        return True
    return False


def test_replaced_files_apply_to_new_connections_and_invalid_ones_are_ignored(tmp_path: Path, first_node: Node) -> None:
    """With a CA for clients, these need a certificate. Open connections are not affected by replaced files."""
    now_s = time.time()
    first, second, clients = (ClusterCA.generate(name, now_s=now_s) for name in ("c1", "c2", "clients"))
    files = write_certificate_files(tmp_path, first, first_node.address)
    client_ca, pair = tmp_path / "clients.pem", tmp_path / "client.pem"
    client_ca.write_text(clients.certificate_pem)
    key = generate_private_key_pem()
    pair.write_text(clients.sign_node_csr(make_csr(key, "somebody"), "somebody", now_s=now_s) + key)
    first_node.argv += ["--tls-cert", str(files.certificate), "--tls-key", str(files.key)]
    first_node.argv += ["--tls-client-ca", str(client_ca)]
    first_node.start()
    old, new = make_trusting_context(first.certificate_pem), make_trusting_context(second.certificate_pem)
    for context in (old, new):
        context.load_cert_chain(pair)
    wait_until(lambda: get_health_status(first_node, old) == 200, 30, "it answers", errors=(httpx2.TransportError,))
    assert is_connection_refused(first_node, make_trusting_context(first.certificate_pem)), "without a certificate"
    assert is_connection_refused(first_node, new), "by another CA"
    with httpx2.Client(verify=old, trust_env=False, base_url=f"https://{first_node.address}:{API_PORT}") as kept:
        assert kept.get("/api/health").status_code == 200
        write_certificate_files(tmp_path, second, first_node.address)
        wait_until(
            lambda: get_health_status(first_node, new) == 200, 20, "the new one", errors=(httpx2.TransportError,)
        )
        assert is_connection_refused(first_node, old)
        assert kept.get("/api/health").status_code == 200
        broken = tmp_path / "broken"
        broken.write_text("rubbish")
        os.replace(broken, files.certificate)
        wait_until(lambda: "tls_reload_failed" in first_node.log.read_text(), 20, "a log entry about the invalid files")
        assert get_health_status(first_node, new) == 200
        assert kept.get("/api/health").status_code == 200


def test_the_cluster_ca_issues_a_certificate_that_clients_can_verify(tmp_path: Path, first_node: Node) -> None:
    first_node.argv += ["--tls", "auto"]
    first_node.start()
    chain = first_node.data_dir / "api-tls/certificate.pem"
    wait_until(chain.exists, 30, "it is made")
    ca = hivemind("admin", "ca", "--data-dir", str(first_node.data_dir))
    assert ca.returncode == 0, ca.stderr
    wait_until(
        lambda: get_health_status(first_node, make_trusting_context(ca.stdout)) == 200,
        30,
        "it answers",
        errors=(httpx2.TransportError,),
    )
    assert is_connection_refused(first_node, ssl.create_default_context())
    with pytest.raises(httpx2.TransportError):
        httpx2.get(f"{first_node.url}/api/health", trust_env=False)
    (tmp_path / "ca.pem").write_text(ca.stdout)
    server = {"HIVEMIND_SERVER": f"https://{first_node.address}:{API_PORT}"}
    trusted = {"SSL_CERT_FILE": str(tmp_path / "ca.pem"), **server}
    assert hivemind("wait", "--nodes", "1", **trusted).returncode == 0
    # Short commands have a client of their own. Without a login, the server refuses them.
    assert hivemind("ps", **trusted).returncode == ExitCode.AUTHENTICATION
    unknown = hivemind("ps", **server)
    assert (unknown.returncode, "certificate verify failed" in unknown.stderr) == (ExitCode.CONNECTION, True)
    missing = hivemind("ps", SSL_CERT_FILE=str(tmp_path / "none"), **server)
    assert (missing.returncode, missing.stderr.startswith("hivemind: SSL_CERT_FILE: ")) == (ExitCode.GENERAL, True)
    assert hivemind("admin", "ca", "--data-dir", str(tmp_path)).stderr.startswith("hivemind: no identity in ")


def hivemind(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "hivemind", *arguments]
    return subprocess.run(argv, env=os.environ | environment, capture_output=True, text=True, timeout=60, check=False)


def test_the_documented_tls_commands_work(tmp_path: Path, first_node: Node) -> None:
    password, home = "correct-horse-1", tmp_path / "home"
    home.mkdir()
    # Leftovers are found by the node's name, which other tests must not share.
    name = f"node-{os.urandom(3).hex()}"
    first_node.argv += ["--admin-password", password, "--name", name]
    first_node.start()
    unchecked = ssl._create_unverified_context()
    wait_until(
        lambda: get_health_status(first_node, unchecked) == 200, 30, "it answers", errors=(httpx2.TransportError,)
    )
    own = f"--data-dir {first_node.data_dir}"
    words = {
        "admin ca": f"admin ca {own}",
        "NODE": first_node.address,
        "FINGERPRINT": hivemind("admin", "ca", "--fingerprint", *own.split()).stdout.strip(),
    }
    words |= {f"https://{name}:4483": f"https://{first_node.address}:{API_PORT}" for name in ("NODE", "10.0.0.1")}
    cluster = SimpleNamespace(nodes=[first_node], node=lambda number: first_node, admin_password=password)
    # No DNS server knows the domain; test_api_domain.py logs in there.
    words["https://hive.example.com"] = f"https://{first_node.address}:{API_PORT}"
    try:
        Reader(cluster, home, words).follow(*pages(["tls"]))
    finally:
        # The proxy outlives the daemon.
        first_node.stop()
        end_leftovers(tmp_path, "", [name])


def test_one_port_speaks_both_protocols_by_default(tmp_path: Path) -> None:
    with Cluster(nodes=1, data_dir=tmp_path) as cluster, ExitStack() as stack:
        node = cluster.node(1)
        for first_bytes in (b"", b"\x16", b"G"):
            silent = stack.enter_context(socket.create_connection((node.address, API_PORT)))
            silent.sendall(first_bytes)
        ca = fetch_ca(node.url, fingerprint=cluster.join_token().split(".")[1])
        with SyncClient(node.url, ca=ca) as client:
            client.login("admin", cluster.admin_password)
            client.deploy({"name": "web", "image": "busybox", "command": ["sleep", "600"]})
        assert httpx2.get(f"{node.url}/api/health", trust_env=False).status_code == 200

        assert cluster.cli(1, "login").returncode == 0
        saved = {"HOME": str(tmp_path)}
        assert hivemind("wait", "web", **saved).returncode == 0
        assert hivemind("exec", "web", "echo", "hello", **saved).stdout == "hello\n"

        fetch = hivemind("cluster", "token", "--command", **saved).stdout.partition(" | ")[0]
        script = subprocess.run(fetch.split(), capture_output=True, text=True, check=True).stdout
        assert f"server='https://{node.address}:{API_PORT}'" in script
        assert ca in script
        wrong = re.sub(r"sha256//\S+", f"sha256//{'A' * 43}=", fetch)
        assert subprocess.run(wrong.split(), capture_output=True, check=False).returncode == CURL_WRONG_PIN

        stack.enter_context(socket.create_connection((node.address, API_PORT)))
        assert node.sigterm() == 0
        assert "connections_aborted" not in node.log.read_text()
