"""Tests that ``tls: required`` refuses requests that have crossed a network without TLS."""

from ipaddress import ip_network
from typing import Any

import pytest
from msgspec.structs import replace
from quart.testing import WebsocketResponseError

from api.app import create_app
from api.http.proxies import is_sent_in_cleartext
from consensus.replica.acme_challenges import PREFIX

OWN, FAR, PROXY = "10.0.0.1", "203.0.113.9", "10.0.0.5"
TRUSTED = (ip_network("127.0.0.1"), ip_network(PROXY))


@pytest.mark.parametrize(
    ("scheme", "peer", "headers", "in_clear"),
    [
        ("http", FAR, {}, True),
        ("ws", FAR, {}, True),
        ("https", FAR, {}, False),
        ("wss", FAR, {}, False),
        ("http", "127.0.0.1", {}, False),
        ("http", "::ffff:127.0.0.1", {}, False),
        ("http", OWN, {}, False),
        ("http", "172.17.0.2", {}, True),
        ("http", FAR, {"x-forwarded-for": "127.0.0.1", "x-forwarded-proto": "https"}, True),
        ("http", PROXY, {"x-forwarded-for": "127.0.0.1", "x-forwarded-proto": "https"}, True),
        ("https", PROXY, {"x-forwarded-for": FAR, "x-forwarded-proto": "https"}, False),
        ("https", PROXY, {"x-forwarded-for": FAR, "x-forwarded-proto": "http"}, True),
        ("http", "127.0.0.1", {"x-forwarded-for": FAR, "x-forwarded-proto": "https"}, False),
        ("http", "127.0.0.1", {"forwarded": f"for={FAR};proto=https"}, False),
        ("http", "127.0.0.1", {"x-forwarded-for": FAR}, True),
        ("http", "127.0.0.1", {"x-forwarded-for": FAR, "x-forwarded-proto": "https, http"}, True),
    ],
)
def test_cleartext_requests_are_detected(scheme: str, peer: str, headers: dict[str, str], in_clear: bool) -> None:
    listed = [(name.encode(), value.encode()) for name, value in headers.items()]
    scope = {"scheme": scheme, "client": (peer, 1), "server": (OWN, 4483), "headers": listed}
    assert is_sent_in_cleartext(scope, TRUSTED) is in_clear


@pytest.mark.slow
async def test_cleartext_is_refused_on_every_endpoint_except_acme(make_world: Any) -> None:
    deps = make_world().deps
    client = create_app(replace(deps, settings=replace(deps.settings, requires_tls=True))).test_client()
    far = {"client": (FAR, 1)}
    for path in ("/", "/docs", "/install", "/v2/", "/api/health", "/api/auth/login"):
        answer = await client.get(path, scope_base=far)
        assert (answer.status_code, "use https://" in await answer.get_data(as_text=True)) == (403, True)
    assert (await client.get("/api/health", scope_base=far, scheme="https")).status_code == 200
    assert (await client.get(f"{PREFIX}token", scope_base=far)).status_code == 404
    refusal = pytest.RaisesExc(WebsocketResponseError, check=lambda error: error.response.status_code == 403)
    with pytest.RaisesGroup(refusal, allow_unwrapped=True, flatten_subgroups=True):
        async with client.websocket("/api/requests", scope_base=far) as socket:
            await socket.receive()
