"""Tests CA rotation on three nodes under load: no request fails, pinned clients switch, and the old CA is rejected."""

import itertools
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from hivemind.client import Basic, SyncClient, fetch_ca
from hivemind.client.pinning import API_NAME, accepts, fingerprint, pinned_context
from hivemind.peer.ca import ClusterCA
from hivemind.peer.identity import Identity
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support import forked
from tests.support.cluster import API_PORT, PEER_PORT, Cluster, clean_environment
from tests.support.leaders import wait_all_voting
from tests.support.tls_servers import server_context, serving


@pytest.fixture(params=["loopback", pytest.param("hosts", marks=[pytest.mark.lab, pytest.mark.soak])])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        if request.param == "hosts":
            made: Cluster = LabCluster(stack.enter_context(Lab(3)), data_dir=tmp_path / "cluster")
        else:
            made = Cluster(data_dir=tmp_path / "cluster")
        wait_all_voting(stack.enter_context(made))
        yield made


def is_accepted_as_member(identity: Identity, address: str) -> bool:
    """Whether the peer port takes the certificate. In TLS 1.3, its refusal comes after the client's handshake."""
    context = identity.client_context()
    context.verify_mode = ssl.CERT_NONE
    with socket.create_connection((address, PEER_PORT), timeout=30) as plain, context.wrap_socket(plain) as tls:
        try:
            tls.sendall(b"\xff" * 16)
            tls.recv(1)
        except ssl.SSLError as error:
            return "ALERT" not in (error.reason or "")
        except ConnectionError:
            pass
    return True


def test_the_ca_is_rotated_under_requests(cluster: Cluster, tmp_path: Path, figure) -> None:
    urls = [f"https://{node.address}:{API_PORT}" for node in cluster.nodes]
    stolen, old_token = Identity.load(cluster.node(3).data_dir), cluster.join_token()
    (old_ca,) = stolen.ca_pems
    (tmp_path / "old.pem").write_text(old_ca)
    (home := tmp_path / "home").mkdir()
    credentials = Basic("admin", cluster.admin_password)

    def hivemind(*arguments: str, **more: str) -> subprocess.CompletedProcess[str]:
        done = forked.run_text([*cluster.program, *arguments], clean_environment() | {"HOME": str(home), **more})
        assert done.returncode == 0, done.stderr
        return done

    login = ("login", "--server", urls[0], "--username", "admin", "--password", cluster.admin_password)
    hivemind(*login, "--ca-fingerprint", fingerprint(old_ca))
    assert all(is_accepted_as_member(stolen, node.address) for node in cluster.nodes)
    done = threading.Event()

    def keep_asking(url: str) -> int:
        for count in itertools.count(1):
            # A new connection each time, and no second try. Two of the nodes forward the write to the leader.
            with SyncClient(url, ca=old_ca, credentials=credentials, retry_for_s=0) as client:
                client.put("/config/tracing.service_name", {"value": f"name-{count}"})
            if done.is_set():
                return count
        raise AssertionError

    with ThreadPoolExecutor(3) as pool:
        askers = [pool.submit(keep_asking, url) for url in urls]
        try:
            for _ in range(2):
                hivemind("cluster", "rotate-ca")
        finally:
            done.set()
    figure(f"{sum(asker.result() for asker in askers)} writes during two rotations of the CA, and none failed")

    (new_ca,) = {pem for node in cluster.nodes for pem in Identity.load(node.data_dir).ca_pems}
    assert new_ca != old_ca
    assert not any(is_accepted_as_member(stolen, node.address) for node in cluster.nodes)
    assert cluster.join_token().split(".")[1] == fingerprint(new_ca) != old_token.split(".")[1]

    assert fingerprint(new_ca) in hivemind("node", "ls").stderr
    assert hivemind("node", "ls").stderr == ""
    assert hivemind(*login).stderr == ""
    script = {"HIVEMIND_CA_FINGERPRINT": fingerprint(old_ca)}
    assert "put that into HIVEMIND_CA_FINGERPRINT" in hivemind("node", "ls", **script).stderr
    assert fetch_ca(urls[1], fingerprint=fingerprint(old_ca)) == old_ca
    curl = ["curl", "-fsS", "--noproxy", "*", "--cacert", str(tmp_path / "old.pem"), f"{urls[2]}/api/health"]
    subprocess.run(curl, check=True, capture_output=True, timeout=60)

    # All daemons start at once with the old join token in their settings, and must find each other by the new CA.
    for node in cluster.nodes:
        node.sigterm()
    for node in cluster.nodes:
        node.start()
    cluster.wait_ready([1, 2, 3])
    hivemind("admin", "config", "set", "tracing.service_name", "afterwards")


def test_a_client_that_has_the_new_ca_rejects_the_earlier_one(tmp_path: Path) -> None:
    earlier, later = (ClusterCA.generate("c1", now_s=time.time()) for _ in range(2))
    chain = earlier.cross_sign(later) + earlier.certificate_pem + later.certificate_pem
    context = pinned_context(earlier.certificate_pem)

    def is_accepted(ca: ClusterCA, chain_pem: str = "") -> bool:
        with serving(server_context(tmp_path, ca, (API_NAME,), chain_pem)) as server:
            return accepts(context, f"https://127.0.0.1:{server.server_port}")

    assert not is_accepted(later, earlier.certificate_pem + later.certificate_pem)
    assert [is_accepted(earlier), is_accepted(later, chain), is_accepted(earlier)] == [True, True, False]
    assert is_accepted(later, chain)
