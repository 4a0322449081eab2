"""Tests that domains get ACME certificates on every node, also when the node that ordered them is lost."""

import os
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from runtime.data_mounts.memory_folder import node_memory_folder
from tests.support.cluster import Cluster, Node
from tests.support.knot import TSIG_SECRET, knot
from tests.support.leaders import leader, wait_all_voting
from tests.support.pebble import Pebble, pebble
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.pebble, pytest.mark.haproxy]

HTTP_PORT, HTTPS_PORT = 80, 443


def configure_acme(cluster: Cluster, server: Pebble) -> None:
    with cluster.client(1) as client:
        answer = client.post("/api/config-files", json={"name": "acme-ca", "content": server.ca})
        if answer.status_code == 409:
            answer = client.put("/api/config-files/acme-ca", json={"content": server.ca})
        answer.raise_for_status()
        for key, value in (("acme_ca", "acme-ca"), ("acme_directory", server.directory)):
            client.put(f"/api/config/domains.{key}", json={"value": value}).raise_for_status()


def deploy(cluster: Cluster, name: str, *domains: str) -> None:
    body = {
        "name": name,
        "image": "hivemind/whoami",
        "ports": [{"container_port": 80}],
        "routes": [{"domain": domain} for domain in domains],
    }
    with cluster.client(1, timeout_s=60) as client:
        answer = client.post("/api/deploy", json=body)
        assert answer.status_code < 300, answer.text


def list_certificates(cluster: Cluster, node: Node) -> dict[str, dict[str, Any]]:
    with cluster.client(node.number) as client:
        return {each["name"]: each for each in client.get("/api/certificates").json()["data"]["certificates"]}


def fetch_served_certificate(node: Node, domain: str, root: str) -> x509.Certificate:
    """The certificate that a client with the CA `root` gets for `domain` at `node`. Raises OSError."""
    context = ssl.create_default_context(cadata=root)
    with (
        socket.create_connection((node.address, HTTPS_PORT), timeout=30) as connection,
        context.wrap_socket(connection, server_hostname=domain) as secure,
    ):
        der = secure.getpeercert(binary_form=True)
    assert der is not None
    return x509.load_der_x509_certificate(der)


def private_key(cluster: Cluster, node: Node) -> bytes:
    """A line of the private key that the node's proxy uses."""
    with cluster.client(node.number) as client:
        cluster_id = client.get("/api/cluster").json()["data"]["id"]
    (file,) = node_memory_folder(cluster_id, f"proxy-{node.name}").path.glob("certificate-*.pem")
    lines = file.read_bytes().splitlines()
    return lines[lines.index(b"-----BEGIN PRIVATE KEY-----") + 1]


def files_with(text: bytes, folder: Path) -> list[Path]:
    """The files below `folder` that contain `text`. Daemons may delete others meanwhile."""
    found = []
    for parent, _, names in os.walk(folder):
        for file in (Path(parent, name) for name in names):
            with suppress(FileNotFoundError):
                if file.is_file() and text in file.read_bytes():
                    found.append(file)
    return found


def wait_until_served(nodes: Sequence[Node], domain: str, root: str) -> x509.Certificate:
    """Wait until all `nodes` serve the same certificate."""

    def same() -> x509.Certificate | None:
        found = {fetch_served_certificate(node, domain, root) for node in nodes}
        return found.pop() if len(found) == 1 else None

    found = wait_until(same, 60, f"{domain} at all nodes", errors=(OSError,), poll_s=0.2)
    assert found is not None
    return found


def point_domain_at_followers(cluster: Cluster, server: Pebble, domain: str) -> tuple[Node, list[Node]]:
    """Lets `domain` have the addresses of all nodes but the leader. Returns the leader and the others."""
    chief = leader(cluster)
    others = [node for node in cluster.nodes if node is not chief]
    server.lead(domain, [node.address for node in others])
    return chief, others


def test_a_new_leader_continues_with_the_same_acme_order(three: Cluster, tmp_path: Path) -> None:
    """The leader is killed while the server checks the domain."""
    slow = {"PEBBLE_VA_NOSLEEP": "0", "PEBBLE_VA_SLEEPTIME": "5", "PEBBLE_WFE_NONCEREJECT": "0"}
    with pebble(tmp_path / "pebble", http_port=HTTP_PORT, **slow) as server:
        configure_acme(three, server)
        # The server would find an error if it asked a node that is gone.
        chief, others = point_domain_at_followers(three, server, "late.example.com")
        deploy(three, "late", "late.example.com")
        wait_until(lambda: "POST /chalZ/" in server.log.read_text(), 60, server.log.read_text)
        if leader(three) is not chief:
            # On a busy machine, there can be an election at any time.
            chief, others = point_domain_at_followers(three, server, "late.example.com")
        chief.kill9()
        wait_until_served(others, "late.example.com", server.root)
        text = server.log.read_text()
        assert text.count("POST /order-plz") == 1, text
        chief.start()
        wait_until_served(three.nodes, "late.example.com", server.root)
        wait_all_voting(three)
        with three.client(others[0].number) as client:
            client.delete("/api/apps/late").raise_for_status()


@pytest.mark.guarantee
def test_domains_get_certificates_which_are_renewed(three: Cluster, tmp_path: Path) -> None:
    cluster = three
    with pebble(tmp_path / "pebble", http_port=HTTP_PORT, lifetime_s=45, PEBBLE_WFE_NONCEREJECT="30") as server:
        configure_acme(cluster, server)
        server.lead("shop.example.com", [node.address for node in cluster.nodes])
        deploy(cluster, "shop", "shop.example.com", "nowhere.example.com")
        first = wait_until_served(cluster.nodes, "shop.example.com", server.root)

        for node in cluster.nodes:
            assert files_with(private_key(cluster, node), cluster.data_dir) == []

        # The server finds no address for the other one.
        def reason() -> str:
            return str(list_certificates(cluster, cluster.node(3))["nowhere.example.com"]["reason"])

        wait_until(lambda: "nowhere.example.com" in reason(), 60, reason)

        def renewed() -> bool:
            now = fetch_served_certificate(cluster.node(2), "shop.example.com", server.root)
            return now.serial_number != first.serial_number and now.not_valid_before_utc < first.not_valid_after_utc

        wait_until(renewed, 90, "another certificate before the first expires", poll_s=0.5)
        with cluster.client(1) as client:
            client.delete("/api/apps/shop").raise_for_status()


@pytest.mark.lego
@pytest.mark.soak
def test_a_wildcard_is_served_after_lego_has_set_its_record(tmp_path: Path) -> None:
    with (
        knot(tmp_path / "knot", port=53) as names,
        pebble(tmp_path / "pebble", dns=names.dns) as server,
        Cluster(data_dir=tmp_path / "cluster", nodes=1) as cluster,
    ):
        configure_acme(cluster, server)
        (tmp_path / "dns.env").write_text(names.variables)
        for command in (
            f"secret create dns-login {tmp_path / 'dns.env'}",
            f"admin config set domains.dns_resolvers {names.address}",
            "admin config set domains.dns_provider_secret dns-login",
            "admin config set domains.dns_provider rfc2136",
        ):
            done = cluster.cli(1, *command.split())
            assert done.returncode == 0, done.stderr
        deploy(cluster, "shop", "*.example.com")
        wait_until_served(cluster.nodes, "any.example.com", server.root)
        assert names.find("_acme-challenge.example.com") == []
        assert files_with(TSIG_SECRET.encode(), cluster.data_dir) == []
