"""Tests failure states that need manual recovery. Each test runs the commands that the daemon suggests."""

import re
import shlex
import shutil
import subprocess
import time

import pytest
from msgspec.structs import replace

from hivemind.peer.ca import ClusterCA, make_csr
from hivemind.peer.identity import Identity
from hivemind.recovery import offline
from tests.support.cluster import PEER_PORT, Cluster
from tests.support.leaders import wait_all_voting
from tests.support.machine_clones import open_clone
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def read_advice(node):
    """Wait until a daemon refuses to go on, and return the commands in its last line."""
    assert node.wait(60) != 0
    assert "Traceback" not in node.log.read_text()
    return re.findall(r"`([^`]+)`", node.log_tail(1))


def adapt_command(command, node):
    """Return a command of the manual for the data directory of `node`."""
    return command.replace("/var/lib/hivemind", str(node.data_dir))


def run_advice(cluster, command):
    program, *words = shlex.split(command)
    done = cluster.cli(1, *words) if program == "hivemind" else subprocess.run([program, *words], capture_output=True)
    assert done.returncode == 0, done.stderr


def join_again(cluster, node, advice, *, member):
    move = adapt_command("mv /var/lib/hivemind/raft /var/lib/hivemind/raft.old", node)
    assert move in advice
    assert "--join MEMBER --token TOKEN" in advice
    run_advice(cluster, move)
    token = cluster.data_dir / "join-token"
    token.write_text(cluster.cli(member.number, "cluster", "token", "create").stdout)
    node.argv += ["--join", f"{member.address}:{PEER_PORT}", "--token-file", str(token)]
    node.start()


def write(cluster, number, name):
    body = {"name": name, "value": "x"}
    with cluster.client(number) as client:
        wait_until(lambda: client.post("/api/security/secrets/create", json=body).is_success, 60, "a write")


def list_written(cluster, number):
    with cluster.client(number) as client:
        return {each["name"] for each in client.get("/api/security/secrets").json()["data"]["secrets"]}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(nodes=3, data_dir=tmp_path, options=["--restart-grace", "5s"]) as running:
        wait_all_voting(running)
        write(running, 1, "first")
        yield running


def test_a_cluster_recovers_after_its_certificates_expired_while_it_was_off(cluster):
    for node in cluster.nodes:
        node.sigterm()
    for node in cluster.nodes:
        identity, state = Identity.load(node.data_dir), offline.replay(node.data_dir / "raft").state
        ca = ClusterCA.load_with_encrypted_key(
            state.cluster.ca_certificate_pem.decode(), state.cluster.ca_key_sealed, *identity.member_keys
        )
        request = make_csr(identity.key_pem, identity.node_id)
        expired = ca.sign_node_csr(request, identity.node_id, now_s=time.time() - 100 * 86400)
        replace(identity, certificate_pem=expired).save(node.data_dir)
        # Without these flags, as after an installation.
        node.argv = node.argv[: node.argv.index("--join")] if "--join" in node.argv else node.argv
        node.start()
    for node in cluster.nodes:
        command = adapt_command("hivemind admin renew --from /var/lib/hivemind", node)
        assert read_advice(node) == [command]
        run_advice(cluster, command)
        node.start()
    cluster.wait_ready([1, 2, 3])
    assert list_written(cluster, 3) == {"first"}


def test_a_clone_that_replaces_its_original_gets_working_advice(tmp_path):
    with Cluster(nodes=1, data_dir=tmp_path / "cluster") as cluster, open_clone(cluster.node(1), tmp_path) as clone:
        clone.start()
        command = adapt_command("hivemind admin readmit --from /var/lib/hivemind", clone)
        assert read_advice(clone) == [command]
        cluster.node(1).sigterm()
        run_advice(cluster, command)
        cluster.nodes[0] = clone
        clone.start()
        cluster.wait_ready([1])


def test_a_node_with_a_damaged_log_recovers(cluster):
    node = cluster.node(3)
    node.sigterm()
    (node.data_dir / "raft/votes").unlink()
    node.start()
    join_again(cluster, node, read_advice(node), member=cluster.node(1))
    cluster.wait_ready([1, 2, 3])
    wait_all_voting(cluster)
    assert list_written(cluster, 3) == {"first"}


def test_a_node_with_an_older_log_catches_up_before_it_is_ready(cluster, tmp_path):
    node = cluster.node(2)
    node.sigstop()
    shutil.copytree(node.data_dir / "raft", tmp_path / "older")
    node.sigcont()
    write(cluster, 2, "second")
    write(cluster, 2, "third")
    node.kill9()
    shutil.rmtree(node.data_dir / "raft")
    (tmp_path / "older").rename(node.data_dir / "raft")
    node.start()
    cluster.wait_ready([1, 2, 3])
    wait_until(lambda: list_written(cluster, 2) == {"first", "second", "third"}, 60, "the newer entries")


def test_nodes_that_kept_running_rejoin_after_a_recovery(cluster, tmp_path):
    recovered, *others = cluster.nodes
    recovered.sigterm()
    write(cluster, 2, "abandoned")
    with cluster.client(2) as client:
        (seen,) = client.get("/api/events?limit=1&consistent=true").json()["data"]["events"]
    for node in others:
        node.sigstop()
    run_advice(cluster, f"hivemind admin recover --yes --from {recovered.data_dir}")
    recovered.start()
    cluster.wait_ready([1])
    write(cluster, 1, "recovered")
    with cluster.client(1) as client:
        assert client.get(f"/api/events?since={seen['id']}").json()["data"]["events"][0]["type"] == "gap"
    for node in others:
        node.sigcont()

    for node in others:
        advice = read_advice(node)
        (backup,) = (each for each in advice if "admin backup" in each)
        run_advice(cluster, backup.replace("FILE", str(tmp_path / f"{node.name}.backup")))
        join_again(cluster, node, advice, member=recovered)
    cluster.wait_ready([1, 2, 3])
    assert list_written(cluster, 3) == {"first", "recovered"}
