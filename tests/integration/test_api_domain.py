"""Tests serving the dashboard and the API at a domain, with the real HAProxy and an ACME certificate."""

import hashlib
import os
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from tests.integration.test_certificates import configure_acme, wait_until_served
from tests.support.cluster import API_PORT, PEER_PORT, Cluster, Node, clean_environment
from tests.support.pebble import pebble
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.pebble, pytest.mark.haproxy]

DOMAIN = "hive.example.com"
ANN, BOB = "127.0.0.11", "127.0.0.12"
"""The source addresses of two clients."""
CLI_WITH_DNS = """
import runpy, socket, sys
domain, address = sys.argv.pop(1), sys.argv.pop(1)
resolve = socket.getaddrinfo
socket.getaddrinfo = lambda host, *a, **k: resolve(address if host in (domain, domain.encode()) else host, *a, **k)
runpy.run_module("hivemind", run_name="__main__")
"""


class Site:
    def __init__(self, cluster: Cluster, root: Path) -> None:
        self.cluster, self.root = cluster, root
        self.admin = ("admin", cluster.admin_password)

    def client(self, node: Node, source: str = ANN) -> httpx2.Client:
        def name_domain(request: httpx2.Request) -> None:
            request.extensions["sni_hostname"] = DOMAIN

        return httpx2.Client(
            base_url=f"https://{node.address}",
            headers={"Host": DOMAIN},
            transport=httpx2.HTTPTransport(verify=ssl.create_default_context(cafile=self.root), local_address=source),
            event_hooks={"request": [name_domain]},
            timeout=60,
            trust_env=False,
        )

    def cli(self, home: Path, *arguments: str) -> str:
        argv = [sys.executable, "-c", CLI_WITH_DNS, DOMAIN, self.cluster.node(2).address, *arguments]
        environment = {**clean_environment(), "HOME": str(home), "SSL_CERT_FILE": str(self.root), "no_proxy": "*"}
        done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_refused(self, node: Node) -> None:
        def is_refused() -> bool:
            with self.client(node) as client:
                try:
                    client.get("/api/health")
                except httpx2.ConnectError:
                    return True
            return False

        wait_until(is_refused, 60, f"{node.name} refuses connections", errors=(httpx2.TransportError,))

    def wait_status(self, node: Node, status: int) -> None:
        with self.client(node) as client:
            wait_until(
                lambda: client.get("/api/health").status_code == status,
                60,
                f"status {status} at {node.name}",
                errors=(httpx2.TransportError,),
            )


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("api-domain")
    # Trust in proxies at the node's own port must not let the domain's clients choose their address.
    options = ["--tls", "required", "--trusted-proxies", ANN]
    with (
        Cluster(nodes=2, data_dir=folder / "cluster", options=options) as cluster,
        pebble(folder / "pebble", PEBBLE_WFE_NONCEREJECT="0") as server,
    ):
        configure_acme(cluster, server)
        server.lead(DOMAIN, [node.address for node in cluster.nodes])
        assert cluster.cli(1, "admin", "config", "set", "domains.api", DOMAIN).returncode == 0
        wait_until_served(cluster.nodes, DOMAIN, server.root)
        (folder / "root.pem").write_text(server.root)
        yield Site(cluster, folder / "root.pem")


def test_every_node_serves_the_dashboard_and_redirects_plain_http(site: Site) -> None:
    for node in site.cluster.nodes:
        with site.client(node) as client:
            page = client.get("/").raise_for_status()
            assert "text/html" in page.headers["content-type"]
            # The page stays at the domain when its node ends.
            assert node.address not in page.headers["content-security-policy"]
            assert client.get("/api/apps").status_code == 401
            assert client.get("/api/cluster", auth=site.admin).json()["data"]["node_id"] == node.name
            plain = client.get(f"http://{node.address}/api/apps?a=b", headers={"X-Forwarded-Proto": "https"})
            assert (plain.status_code, plain.headers["location"]) == (308, f"https://{DOMAIN}/api/apps?a=b")
            script = client.get("/install").text
            assert f"server='https://{node.address}:{API_PORT}'\njoin='{node.address}:{PEER_PORT}'" in script


def test_the_audit_log_and_the_lockout_see_the_real_client(site: Site) -> None:
    forged = {"X-Forwarded-For": "127.0.0.1", "X-Real-IP": "127.0.0.1", "Forwarded": "for=127.0.0.1;proto=http"}
    wrong = {"username": "nobody", "password": "wrong-password"}
    with site.client(site.cluster.node(1), ANN) as ann, site.client(site.cluster.node(1), BOB) as bob:
        body = {"name": "motd", "content": "hello"}
        ann.post("/api/config-files", json=body, headers=forged, auth=site.admin).raise_for_status()
        records = bob.get("/api/audit", auth=site.admin).json()["data"]["records"]
        assert next(record["address"] for record in records if record["target"] == "/config-files") == ANN

        wait_until(lambda: ann.post("/api/auth/login", json=wrong, headers=forged).status_code == 429, 60, "lockout")
        assert bob.post("/api/auth/login", json=wrong).status_code == 401


def test_event_streams_and_large_uploads_pass(site: Site) -> None:
    node, blob = site.cluster.node(1), os.urandom(32 << 20)
    digest = f"sha256:{hashlib.sha256(blob).hexdigest()}"
    with site.client(node) as client:
        client.auth = site.admin
        with client.stream("GET", "/api/stream/events") as events:
            app = {"name": "idle", "image": "busybox", "command": ["sleep", "600"]}
            client.post("/api/deploy", json=app).raise_for_status()
            assert any("idle" in line for line in events.iter_lines())

        place = client.post("/v2/default/big/blobs/uploads/").raise_for_status().headers["location"]
        client.put(httpx2.URL(place).copy_add_param("digest", digest), content=iter([blob])).raise_for_status()
        assert client.get(f"/v2/default/big/blobs/{digest}").content == blob
    assert "/v2/" not in (node.data_dir / "proxy/requests.log").read_text()


def test_the_command_line_logs_in_with_the_public_certificate(site: Site, tmp_path: Path) -> None:
    site.cli(tmp_path, "login", "--server", f"https://{DOMAIN}", "--password", site.cluster.admin_password)
    row = site.cli(tmp_path, "domain", "ls").splitlines()[1]
    assert all(part in row for part in (DOMAIN, "(dashboard and API)", "valid", "2/2")), row
    site.cli(tmp_path, "run", "--name", "web", "busybox", "sleep", "600")
    site.cli(tmp_path, "wait", "web")
    # By a WebSocket.
    assert site.cli(tmp_path, "exec", "web", "echo", "hello") == "hello\n"


def test_the_setting_can_be_unset_and_set_again(site: Site) -> None:
    node = site.cluster.node(2)
    with site.cluster.client(1) as admin:
        admin.delete("/api/config/domains.api").raise_for_status()
        site.wait_refused(node)
        assert admin.get("/api/domains").json()["data"]["domains"] == []
        admin.put("/api/config/domains.api", json={"value": DOMAIN}).raise_for_status()
    site.wait_status(node, 200)


def test_a_node_that_requires_client_certificates_does_not_serve_the_domain(site: Site) -> None:
    node = site.cluster.node(2)
    usual = list(node.argv)
    node.sigterm()
    node.argv += ["--tls", "auto", "--tls-client-ca", str(site.root)]
    node.start()

    def message() -> str:
        with site.cluster.client(1) as admin:
            return str(admin.get(f"/api/domains/{DOMAIN}").json()["data"]["message"])

    wait_until(lambda: "tls_client_ca" in message(), 60, message, errors=(KeyError,))
    site.wait_refused(node)
    site.wait_status(site.cluster.node(1), 200)

    node.sigterm()
    node.argv = usual
    node.start()
    site.wait_status(node, 200)
