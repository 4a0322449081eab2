"""Tests that clients with a pinned CA send requests only to the cluster's nodes, and only over TLS."""

import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import aclosing
from pathlib import Path

import pytest
import trio

from consensus.model.http_route import validate_domain, wildcard_of
from hivemind.client import Client, ClientError, SyncClient, UntrustedServer, fetch_ca, pinning
from hivemind.client.events import follow
from hivemind.client.exec import open_exec, open_port
from hivemind.client.plain import PlainClient, finished
from hivemind.installation import unpack
from hivemind.peer.ca import generate_private_key_pem, make_csr
from tests.support.tls_servers import DATA, make_ca, server_context, serving

CA = make_ca()


def request_with_plain_client(servers: Sequence[str]) -> object:
    with PlainClient(*servers, ca=CA.certificate_pem) as client:
        return finished(client.get("/cluster"))


def request_with_sync_client(servers: Sequence[str]) -> object:
    with SyncClient(*servers, ca=CA.certificate_pem) as client:
        return client.get("/cluster")


def request_with_async_client(servers: Sequence[str]) -> object:
    async def get() -> object:
        async with Client(*servers, ca=CA.certificate_pem) as client:
            return await client.get("/cluster")

    return trio.run(get)


def request_events(servers: Sequence[str]) -> None:
    async def first() -> None:
        async with aclosing(follow(servers[0], None, {}, None, ca=CA.certificate_pem)) as events:
            await anext(events)

    trio.run(first)


def request_exec(servers: Sequence[str]) -> None:
    async def run() -> None:
        async with open_exec(servers, None, "web-1", ["true"], ca=CA.certificate_pem):
            pytest.fail("connected")

    trio.run(run)


def request_port_forward(servers: Sequence[str]) -> None:
    async def run() -> None:
        async with open_port(servers, None, "web-1", 80, ca=CA.certificate_pem):
            pytest.fail("connected")

    trio.run(run)


def make_peer_channel_context(folder: Path) -> ssl.SSLContext:
    key, context = generate_private_key_pem(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (folder / "peer.pem").write_text(CA.sign_node_csr(make_csr(key, "node-1"), "node-1", now_s=time.time()) + key)
    context.load_cert_chain(folder / "peer.pem")
    return context


UNTRUSTED_SERVERS: dict[str, Callable[[Path], ssl.SSLContext | None]] = {
    "no TLS": lambda folder: None,
    "another cluster": lambda folder: server_context(folder, make_ca("c1")),
    "an app whose domain is the node's address": lambda folder: server_context(folder, CA, ("127.0.0.1",)),
    "the peer channel": make_peer_channel_context,
}


@pytest.mark.parametrize("stranger", UNTRUSTED_SERVERS)
@pytest.mark.parametrize(
    "ask",
    [
        request_with_plain_client,
        request_with_sync_client,
        request_with_async_client,
        request_events,
        request_exec,
        request_port_forward,
    ],
)
def test_no_request_reaches_a_server_with_another_certificate(
    tmp_path: Path, ask: Callable[..., object], stranger: str
) -> None:
    with serving(UNTRUSTED_SERVERS[stranger](tmp_path)) as server:
        with pytest.raises(UntrustedServer):
            ask([server.url])
        assert server.requests == []


@pytest.mark.parametrize("ask", [request_with_plain_client, request_with_sync_client, request_with_async_client])
def test_failover_skips_a_server_without_tls(tmp_path: Path, ask: Callable[..., object]) -> None:
    """The node's certificate has neither its address nor its name."""
    with serving(None) as plain, serving(server_context(tmp_path, CA)) as node:
        assert ask([plain.url, node.url]) == DATA
        assert (plain.requests, node.requests) == ([], ["https"])


def test_the_ca_is_fetched_by_the_fingerprint_of_join_tokens(tmp_path: Path) -> None:
    with serving(None) as plain, serving(server_context(tmp_path, CA)) as node:
        assert fetch_ca(plain.url, node.url, fingerprint=CA.fingerprint) == CA.certificate_pem
        with pytest.raises(UntrustedServer, match=f"but it has the CA {CA.fingerprint}"):
            fetch_ca(node.url, fingerprint=make_ca().fingerprint)
        with pytest.raises(ValueError, match="52 characters"):
            fetch_ca(node.url, fingerprint="abc")
    with pytest.raises(ClientError, match="ca: expected a certificate"):
        SyncClient(node.url, ca=CA.fingerprint)


def test_the_installer_pins_by_the_token_or_the_script(tmp_path: Path) -> None:
    assert unpack.API_NAME == pinning.API_NAME
    with serving(server_context(tmp_path, CA)) as node, serving(None) as plain:
        with pytest.raises(unpack.InstallError, match="does not know the join token"):
            unpack.download(node.url, f"hm1.{CA.fingerprint}.{'0' * 16}")
        assert unpack.download(node.secure_url, "", CA.certificate_pem)
        for url, ca in ((node.secure_url, make_ca()), (plain.url, CA)):
            with pytest.raises(unpack.InstallError, match="the download from"):
                unpack.download(url, "", ca.certificate_pem)
        assert (node.requests, plain.requests) == (["https", "https"], [])


@pytest.mark.parametrize("domain", [pinning.API_NAME, wildcard_of(pinning.API_NAME)])
def test_no_app_can_have_the_name_of_the_api(domain: str) -> None:
    with pytest.raises(ValueError, match="expected a domain"):
        validate_domain(domain)


@pytest.mark.parametrize(
    ("given", "used"),
    [("http://a:4483", "https://a:4483"), ("http://[::1]/x", "https://[::1]:80/x"), ("https://a", "https://a")],
)
def test_tls_uses_the_same_port_as_plain_http(given: str, used: str) -> None:
    assert pinning.secured(given) == used
