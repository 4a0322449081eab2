"""Tests joining a cluster without a certificate."""

import ssl
import time
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio

from api.auth.passwords import Argon2Hasher
from consensus.model.node import NodeFacts
from hivemind.config import load
from hivemind.lifecycle.errors import StartupError
from hivemind.lifecycle.node_identity import obtain_identity
from hivemind.peer import (
    PeerConfig,
    PeerIncompatible,
    PeerRefusal,
    PeerTimeout,
    PeerUnreachable,
    PeerUntrusted,
    request_join,
)
from hivemind.peer.ca import ClusterCA, generate_private_key_pem, load_certificate, make_csr
from hivemind.peer.certificate_names import certificate_name
from hivemind.peer.join_client import identify_peer, request_secret_proof
from hivemind.peer.join_token import JoinToken, make_token, secret_hash, secret_matches
from hivemind.peer.shared_secret_auth import MembershipStatement, derive_join_secret, respond_to_challenge

SECRET = bytes(range(20))
DAY_S = 86_400


class FakeJoinHandler:
    """A simplified version of the daemon's join handler."""

    def __init__(self, ca: ClusterCA) -> None:
        self.ca = ca
        self.kept = secret_hash(make_token(ca.fingerprint, SECRET).secret)
        self.requests: list[tuple[str, Any]] = []

    async def join(self, address: str, body: Any) -> Any:
        self.requests.append((address, body))
        if not secret_matches(body["secret"], self.kept):
            raise PeerRefusal("wrong_token", "the join token's secret is not valid any more")
        certificate = self.ca.sign_node_csr(body["csr_pem"], body["node_id"], now_s=time.time())
        return {"certificate_pem": certificate, "greeting": body["body"]["hello"]}


async def start_seed(cluster: Any, **kwargs: Any) -> tuple[Any, FakeJoinHandler]:
    channel = cluster.channel("seed", **kwargs)
    door = FakeJoinHandler(cluster.ca)
    channel.register_join_handler(door.join)
    await cluster.start(channel)
    return channel, door


async def send_join_request(channel: Any, token: Any, timeout_s: float = 5) -> Any:
    csr = make_csr(generate_private_key_pem(), "new")
    return await request_join(
        channel.address, token, node_id="new", csr_pem=csr, body={"hello": 1}, timeout_s=timeout_s
    )


async def test_a_joining_node_gets_its_certificate(cluster: Any) -> None:
    channel, door = await start_seed(cluster)
    answer = await send_join_request(channel, make_token(cluster.ca.fingerprint, SECRET))
    assert answer["greeting"] == 1
    assert certificate_name(load_certificate(answer["certificate_pem"])).node_id == "new"
    assert door.requests[0][0].startswith("127.")


async def test_a_wrong_secret_is_refused_with_the_seeds_message(cluster: Any, logs: Any) -> None:
    channel, _ = await start_seed(cluster)
    with pytest.raises(PeerRefusal, match="not valid any more") as caught:
        await send_join_request(channel, make_token(cluster.ca.fingerprint, bytes(20)))
    assert caught.value.code == "wrong_token"
    assert any("join rejected" in str(entry.get("reason")) for entry in logs)


async def test_the_secret_is_not_sent_to_another_cluster(cluster: Any, logs: Any, eventually: Any) -> None:
    channel, door = await start_seed(cluster)
    other = ClusterCA.generate("alpha", now_s=time.time())
    with pytest.raises(PeerUntrusted, match="does not have the token's fingerprint"):
        await send_join_request(channel, make_token(other.fingerprint, SECRET))
    await eventually(lambda: any("the joiner refused us" in str(entry.get("reason")) for entry in logs))
    assert door.requests == []


async def test_a_seed_that_shows_a_ca_which_did_not_sign_it_is_not_trusted(cluster: Any) -> None:
    """The CA's certificate is public, so sending the right one proves nothing."""
    twin = ClusterCA.generate("alpha", now_s=time.time())
    identity = cluster.identity("seed", ca=twin)
    impostor = msgspec.structs.replace(identity, ca_pems=(cluster.ca.certificate_pem,))
    channel, door = await start_seed(cluster, identity=impostor)
    with pytest.raises(PeerUntrusted, match="not issued by this cluster's CA"):
        await send_join_request(channel, make_token(cluster.ca.fingerprint, SECRET))
    assert door.requests == []


async def test_a_seed_with_an_expired_certificate_is_not_trusted(cluster: Any) -> None:
    expired = cluster.identity("seed", age_s=864_000, lifetime_s=86_400)
    channel, door = await start_seed(cluster, identity=expired)
    with pytest.raises(PeerUntrusted, match="expired"):
        await send_join_request(channel, make_token(cluster.ca.fingerprint, SECRET))
    assert door.requests == []


async def test_unreachable_seeds_raise_an_error(cluster: Any) -> None:
    token = make_token(cluster.ca.fingerprint, SECRET)
    channel, _ = await start_seed(cluster)
    address = channel.address
    await channel.aclose()
    with pytest.raises(PeerUnreachable, match="cannot connect"):
        await send_join_request(channel, token)
    (hole,) = await trio.open_tcp_listeners(0, host=address[0])
    async with hole:
        with pytest.raises(PeerTimeout) as caught:
            await request_join(hole.socket.getsockname(), token, node_id="new", csr_pem="", body={}, timeout_s=0.3)
        assert not caught.value.ambiguous


async def test_a_node_without_a_certificate_can_only_join(cluster: Any) -> None:
    channel = cluster.channel("seed", config=PeerConfig())
    await cluster.start(channel)
    with pytest.raises(PeerUnreachable, match="does not accept join requests yet"):
        await send_join_request(channel, make_token(cluster.ca.fingerprint, SECRET))


async def test_a_node_can_be_identified_without_a_token(cluster: Any, logs: Any) -> None:
    channel, door = await start_seed(cluster)
    met = await identify_peer(channel.address, node_id="curious")
    assert (met.node_id, met.cluster_id) == ("seed", "alpha")
    assert certificate_name(met.certificate).node_id == "seed"
    assert not door.requests
    assert not [entry for entry in logs if entry["event"] == "peer_refused"]


@pytest.mark.parametrize("tls", [True, False])
async def test_an_http_port_is_recognised(cluster: Any, nursery: trio.Nursery, tls: bool) -> None:
    """It is probably the API's port, and a retry would not help."""
    context = cluster.identity("web").server_context()
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["http/1.1"])

    async def answer(stream: trio.abc.Stream) -> None:
        async with stream:
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    if tls:
        serve = partial(trio.serve_ssl_over_tcp, answer, 0, context, host="127.0.0.1", https_compatible=True)
    else:
        serve = partial(trio.serve_tcp, answer, 0, host="127.0.0.1")
    listeners = await nursery.start(serve)
    listener = listeners[0].transport_listener if tls else listeners[0]
    token = make_token(cluster.ca.fingerprint, SECRET)
    with pytest.raises(PeerIncompatible, match="expected a member's peer port"):
        await request_join(listener.socket.getsockname(), token, node_id="new", csr_pem="", body={}, timeout_s=5)


@pytest.mark.parametrize(("days", "words"), [(400, "set the clock$"), (95, "start it with --join and --token")])
async def test_a_wrong_clock_is_named_as_the_reason_for_an_expired_certificate(
    cluster: Any, tmp_path: Path, days: float, words: str
) -> None:
    """Running members renew their certificates, so an expired one means that a clock is wrong."""
    seed_identity = cluster.identity("seed", lifetime_s=100 * DAY_S)
    channel, _ = await start_seed(cluster, identity=seed_identity)
    cluster.identity("late").save(tmp_path)
    config = load({"data_dir": str(tmp_path), "join": (f"{channel.address[0]}:{channel.address[1]}",)}, {})
    facts = NodeFacts(address="127.0.0.1", api_port=1, peer_port=2)
    with pytest.raises(StartupError, match=words):
        await obtain_identity(
            config,
            facts,
            boot_id="b",
            hash_password=Argon2Hasher().hash,
            announce=print,
            now_s=lambda: time.time() + days * DAY_S,
        )


@pytest.mark.slow
async def test_a_shared_secret_names_the_cluster_without_a_token(cluster: Any) -> None:
    channel, _ = await start_seed(cluster)
    secret = derive_join_secret("a shared secret of 32 characters")
    token = JoinToken(cluster.ca.fingerprint, secret)

    async def vouch(_: str, request: Any) -> Any:
        return respond_to_challenge(request, MembershipStatement(member=True), token)

    channel.register_secret_proof_handler(vouch)
    assert await request_secret_proof(channel.address, secret, node_id="new") == (
        MembershipStatement(member=True),
        token,
    )
    other = derive_join_secret("another secret with 32 characters")
    assert await request_secret_proof(channel.address, other, node_id="new") == (MembershipStatement(member=True), None)


@pytest.mark.slow
async def test_the_relayed_proof_of_another_node_is_refused(cluster: Any) -> None:
    """A node in the middle may relay the members' CA and proof, but has no certificate of that CA."""
    channel, _ = await start_seed(cluster)
    secret = derive_join_secret("a shared secret of 32 characters")
    members = ClusterCA.generate("theirs", now_s=time.time())

    async def relay(_: str, request: Any) -> Any:
        return respond_to_challenge(request, MembershipStatement(member=True), JoinToken(members.fingerprint, secret))

    channel.register_secret_proof_handler(relay)
    assert await request_secret_proof(channel.address, secret, node_id="new") == (
        MembershipStatement(member=True),
        None,
    )
    identity = msgspec.structs.replace(
        cluster.identity("seed"), ca_pems=(cluster.ca.certificate_pem, members.certificate_pem)
    )
    channel.use(identity)
    with pytest.raises(PeerUntrusted, match="not issued by this cluster's CA"):
        await request_secret_proof(channel.address, secret, node_id="new")
