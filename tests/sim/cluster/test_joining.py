"""Tests joining a cluster: rejected nodes report the reason, and others wait until a seed responds."""

import re
import secrets
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx2
import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.peer.ca import ClusterCA, generate_private_key_pem, make_csr
from hivemind.peer.identity import Identity
from hivemind.peer.join_token import parse_token
from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT, Node
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

STARTUP_S = 60.0
Newcomer = Callable[..., Node]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimulatedCluster]:
    """A cluster of one node, which the other daemons try to join."""
    with SimulatedCluster(data_dir=tmp_path_factory.mktemp("member"), nodes=1) as cluster:
        yield cluster


@pytest.fixture
def make_joining_node(member: SimulatedCluster) -> Iterator[Newcomer]:
    """Makes daemons that are not members, and not started yet. They are stopped at the end of the test."""
    with ExitStack() as stack:

        def make(*options: str, name: str | None = None) -> Node:
            node = member.make_newcomer(*options, name=name)
            stack.callback(node.stop)
            return node

        yield make


def get_seed_address(cluster: SimulatedCluster) -> str:
    return f"{cluster.node(1).address}:{PEER_PORT}"


def status_of(cluster: SimulatedCluster, node: Node) -> str:
    with cluster.client(1) as client:
        return str(client.get(f"/api/nodes/{node.name}").json()["data"]["status"])


def members_state(cluster: SimulatedCluster) -> tuple[object, ...]:
    """The part of the State that must not change when a node is refused."""
    with cluster.client(1) as client:
        nodes = client.get("/api/nodes").json()["data"]["nodes"]
        status = client.get("/api/cluster").json()["data"]
    return [(node["id"], node["address"], node["status"]) for node in nodes], status["voters"], status["nodes"]


def start_expecting_refusal(node: Node) -> str:
    """Starts a daemon that must exit with status 1, and returns the last line of its log."""
    node.start()
    assert node.wait(STARTUP_S) == 1, node.log_tail()
    last: str = node.log_tail(1)
    assert last.startswith("hivemind: "), node.log_tail()
    assert "Traceback" not in node.log.read_text()
    return last


def join(cluster: SimulatedCluster, newcomer: Newcomer, token: str, *, name: str | None = None) -> Node:
    return newcomer("--join", get_seed_address(cluster), "--token", token, name=name)


def wait_for_log_line(node: Node, pattern: str) -> str:
    """Waits for a line of a daemon's log that matches `pattern`, and returns it."""

    def find() -> str | None:
        lines = node.log.read_text().splitlines() if node.log.exists() else []
        return next((line for line in lines if re.search(pattern, line)), None)

    return wait_until(find, STARTUP_S, f"{pattern!r} in the log of {node.name}")  # type: ignore[return-value]


def test_single_use_and_revoked_tokens_are_enforced(member: SimulatedCluster, make_joining_node: Newcomer) -> None:
    def run(*arguments: str) -> str:
        done = member.cli(1, "cluster", "token", *arguments)
        assert done.returncode == 0, done.stderr
        return str(done.stdout).strip()

    once, revoked, own = run("create", "--uses", "1", "--ttl", "1h"), run("create", "--description", "ci"), run()
    first = join(member, make_joining_node, once)
    first.start()
    wait_until(lambda: first.name in run("ls"), STARTUP_S, "the token's use")
    assert "the join token was used already" in start_expecting_refusal(join(member, make_joining_node, once))
    token_id = run("ls", "-q", "--filter", "description=ci")
    run("rm", token_id)
    assert run("ls", "-q") != ""
    assert run("rotate") == run() != own
    for token in (revoked, own):
        assert "the token was revoked" in start_expecting_refusal(join(member, make_joining_node, token))
    # Otherwise it would count as lost in the middle of a later test.
    first.stop()
    remove_node(member, first)


class TestRefused:
    def test_a_wrong_secret_is_refused(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        before, token = members_state(member), parse_token(member.join_token())
        node = join(member, make_joining_node, f"hm1.{token.fingerprint}.{secrets.token_hex(20)}")
        assert "the join token's secret is wrong, or the token was revoked" in start_expecting_refusal(node)
        assert "wrong join secret" in wait_for_log_line(member.node(1), f"join_denied.*{node.name}")
        assert members_state(member) == before

    def test_a_token_of_another_cluster_is_refused(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        before, token = members_state(member), parse_token(member.join_token())
        other = ClusterCA.generate("other", now_s=time.time())
        node = join(member, make_joining_node, f"hm1.{other.fingerprint}.{token.secret}")
        assert "its CA does not have the token's fingerprint: it is another cluster's" in start_expecting_refusal(node)
        wait_for_log_line(member.node(1), "another cluster's")
        assert token.secret not in member.node(1).log.read_text()
        assert members_state(member) == before

    @pytest.mark.parametrize("length", [3, 30, 70])
    def test_a_truncated_token_is_refused(
        self, member: SimulatedCluster, make_joining_node: Newcomer, length: int
    ) -> None:
        token = member.join_token()
        node = join(member, make_joining_node, token[:length])
        assert "join token" in start_expecting_refusal(node)

    def test_a_duplicate_node_id_is_refused(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        before = members_state(member)
        node = join(member, make_joining_node, member.join_token(), name=member.node(1).name)
        text = start_expecting_refusal(node)
        assert member.node(1).name in text
        assert "refused this node" in text
        wait_for_log_line(member.node(1), "join_denied")
        assert members_state(member) == before

    def test_a_missing_token_is_refused(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        node = make_joining_node("--join", get_seed_address(member))
        assert "`hivemind cluster token` prints it" in start_expecting_refusal(node)

    def test_an_expired_certificate_is_refused(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        """After a long absence, a node reports how to renew its certificate, and can renew it."""
        node = join(member, make_joining_node, member.join_token())
        node.start()
        wait_until(lambda: node.name in member.ready_nodes(1), STARTUP_S, "the newcomer is ready")
        node.kill9()
        wait_until(lambda: status_of(member, node) == "lost", 60, "it is lost", poll_s=1)
        replace_certificate(node, member, lifetime_s=1, ago_s=10)
        command = list(node.argv)
        del node.argv[node.argv.index("--join") : node.argv.index("--token") + 2]
        assert "has expired: start it with --join and --token to renew it" in start_expecting_refusal(node)
        node.argv = command
        node.start()
        wait_until(lambda: node.name in member.ready_nodes(1), 60, f"it is back: {node.log_tail()}")
        wait_for_log_line(node, "certificate_expired")
        assert not Identity.load(node.data_dir).expired(time.time())
        node.stop()
        remove_node(member, node)

    def test_a_certificate_of_a_foreign_ca_is_refused(
        self, member: SimulatedCluster, make_joining_node: Newcomer
    ) -> None:
        """A node that has all secrets, but no certificate of the cluster's CA, is accepted by no member."""
        node = join(member, make_joining_node, member.join_token())
        node.start()
        wait_until(lambda: node.name in member.ready_nodes(1), STARTUP_S, "the newcomer is ready")
        assert node.sigterm() == 0
        before = members_state(member)
        replace_certificate(
            node, member, ca=ClusterCA.generate(Identity.load(node.data_dir).cluster_id, now_s=time.time())
        )
        size = member.node(1).log.stat().st_size
        node.start()
        wait_for_log_line(node, "link_.*(certificate|trust|unknown ca|refused|denied|TLS)")
        wait_until(
            lambda: re.search("certificate|trust|unknown ca|TLS", member.node(1).log.read_text()[size:]),
            STARTUP_S,
            "the member says why",
        )
        assert status_of(member, node) != "ready"
        assert members_state(member)[1:] == before[1:]
        node.kill9()
        remove_node(member, node)


def replace_certificate(
    node: Node,
    cluster: SimulatedCluster,
    *,
    ca: ClusterCA | None = None,
    lifetime_s: float = 3600.0,
    ago_s: float = 0.0,
) -> None:
    """Gives a stopped node another certificate, by default signed by the cluster's own CA."""
    identity = Identity.load(node.data_dir)
    key_pem = generate_private_key_pem()
    authority = ca or cluster_ca(cluster)
    now_s = time.time() - ago_s
    certificate = authority.sign_node_csr(make_csr(key_pem, node.name), node.name, now_s=now_s, lifetime_s=lifetime_s)
    changed = Identity(
        node_id=identity.node_id,
        cluster_id=identity.cluster_id,
        key_pem=key_pem,
        certificate_pem=certificate,
        ca_pems=identity.ca_pems,
        member_key=identity.member_key,
        keyring=identity.keyring,
    )
    changed.save(node.data_dir)


def cluster_ca(cluster: SimulatedCluster) -> ClusterCA:
    """The cluster's CA, decrypted from the founding command in the founder's log, as any member can."""
    founder = Identity.load(cluster.node(1).data_dir)
    for path in sorted((cluster.node(1).data_dir / "raft").rglob("*")):
        data = path.read_bytes() if path.is_file() else b""
        for match in re.finditer(rb"ca_key_sealed", data):
            for start in range(match.end(), match.end() + 4):
                # The value is encoded as bin 8 or bin 16 of msgpack: a length, then the bytes.
                size = int.from_bytes(data[start + 1 : start + (2 if data[start] == 0xC4 else 3)])
                begin = start + (2 if data[start] == 0xC4 else 3)
                if data[start] in (0xC4, 0xC5):
                    sealed = data[begin : begin + size]
                    return ClusterCA.load_with_encrypted_key(founder.ca_pems[0], sealed, founder.member_key)
    raise AssertionError("no sealed CA key in the founder's log")


def remove_node(cluster: SimulatedCluster, node: Node) -> None:
    with cluster.client(1, timeout_s=30) as client:
        answer = client.delete(f"/api/nodes/{node.name}", params={"force": "true"})
        assert answer.status_code == 200, answer.text


class TestAdmitted:
    def test_a_node_retries_until_its_seed_is_up(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        node = join(member, make_joining_node, member.join_token())
        assert member.node(1).sigterm() == 0
        node.start()
        wait_for_log_line(node, "join_failed.*reason")
        wait_for_log_line(node, "join_retry.*after_s=0.5")
        wait_for_log_line(node, "joining.*attempt=3")
        member.node(1).start()
        wait_until(lambda: node.name in member.ready_nodes(1), 60, "the newcomer is ready", errors=(Exception,))

        # An init system uses the same command for a restart. The node is a member now, and ignores the seed.
        assert node.sigterm() == 0
        joins = node.log.read_text().count("joining")
        node.start()
        wait_until(lambda: node.log.read_text().count("node_ready") == 2, 60, "it is back")
        assert node.log.read_text().count("joining") == joins
        node.stop()
        remove_node(member, node)

    def test_the_second_seed_is_used_if_the_first_is_no_node(
        self, member: SimulatedCluster, make_joining_node: Newcomer
    ) -> None:
        unused = free_addresses(1, (PEER_PORT,))[0]
        options = (
            "--join",
            f"{unused}:{PEER_PORT}",
            "--join",
            get_seed_address(member),
            "--token",
            member.join_token(),
        )
        node = make_joining_node(*options)
        node.start()
        wait_until(lambda: node.name in member.ready_nodes(1), STARTUP_S, "the newcomer is ready")
        assert unused in wait_for_log_line(node, "join_failed")
        assert get_seed_address(member) in wait_for_log_line(node, "joined ")
        node.stop()
        remove_node(member, node)


class TestWithAState:
    """Starts with the options of a joining node on a data-dir that has an identity already."""

    def test_a_node_of_another_cluster_can_join_only_after_leaving(
        self, member: SimulatedCluster, make_joining_node: Newcomer
    ) -> None:
        """The node was started without a seed before, and founded a cluster of its own."""
        node = make_joining_node("--admin-password", member.admin_password)
        alone = list(node.argv)
        node.start()
        wait_for_log_line(node, "node_ready")
        assert node.sigterm() == 0
        place = alone.index("--admin-password")
        node.argv[place : place + 2] = ["--join", get_seed_address(member), "--token", member.join_token()]
        asked = list(node.argv)
        text = start_expecting_refusal(node)
        for word in (
            get_seed_address(member),
            Identity.load(member.node(1).data_dir).cluster_id,
            str(node.data_dir),
            "leave",
        ):
            assert word in text

        node.argv = alone
        node.start()
        health = f"{node.url}/api/health"
        errors = (httpx2.TransportError,)
        wait_until(
            lambda: httpx2.get(health, trust_env=False, verify=False).is_success, 60, "it goes on", errors=errors
        )
        environment = member.login_variables(1) | {"HIVEMIND_SERVER": node.url}
        left = CliRunner().invoke(cli, ["leave", "--yes"], env=environment, catch_exceptions=False)
        assert left.exit_code == 0, left.stderr
        assert node.wait(60) == 0, node.log_tail()
        node.argv = asked
        node.start()
        wait_until(lambda: node.name in member.ready_nodes(1), 60, f"it has joined: {node.log_tail()}")
        node.stop()
        remove_node(member, node)

    def test_a_copy_of_a_member_is_detected(self, member: SimulatedCluster, make_joining_node: Newcomer) -> None:
        """After cloning a virtual machine, two nodes have the same name. Without a check, each would run a cluster of
        its own."""
        node = join(member, make_joining_node, member.join_token(), name=member.node(1).name)
        shutil.copytree(member.node(1).data_dir / "identity", node.data_dir / "identity")
        text = start_expecting_refusal(node)
        assert f"node {node.name} is running at {get_seed_address(member)}" in text
        assert f"If {node.data_dir} is a copy, empty it" in text

    def test_a_joined_node_restarts_with_its_original_join_options(
        self, member: SimulatedCluster, tmp_path: Path, make_joining_node: Newcomer
    ) -> None:
        """The token's file is missing, the seed is down, and the list of seeds contains the node's own address."""
        token = tmp_path / "token"
        token.write_text(member.join_token())
        node = make_joining_node("--join", get_seed_address(member), "--token-file", str(token))
        node.argv += ["--join", node.address]
        node.start()
        wait_until(lambda: node.name in member.ready_nodes(1), STARTUP_S, "the newcomer is ready")
        assert node.sigterm() == 0
        token.unlink()
        assert member.node(1).sigterm() == 0
        node.start()
        assert "settings=token_file " in wait_for_log_line(node, "settings_ignored")
        member.node(1).start()
        wait_until(lambda: node.log.read_text().count("node_ready") == 2, 60, "it is back")
        member.wait_ready([1])
        node.stop()
        remove_node(member, node)


def test_joining_through_the_api_port_is_recognised_as_a_mistake(
    member: SimulatedCluster, make_joining_node: Newcomer
) -> None:
    address = f"{member.node(1).address}:{API_PORT}"
    node = make_joining_node("--join", address, "--token", member.join_token())
    assert f"{address} was not joined: this is an HTTP port" in start_expecting_refusal(node)
