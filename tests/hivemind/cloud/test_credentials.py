"""Tests cloud credentials from secrets and from the machine's instance role."""

import json
import random
import re
from collections.abc import Iterator
from ipaddress import ip_network
from typing import Any

import httpx2
import jwt
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.rsa import generate_private_key
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from api.interfaces.cloud_types import CloudAway, CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.aws import AwsKey
from hivemind.cloud.credentials import ExpiringCache, GoogleServiceAccountKey, InstanceRoleClient, fetch_google_token
from hivemind.cloud.driver_cache import DriverCache
from hivemind.cloud.error_translation import ErrorTranslatingDriver
from runtime.ssrf_protection import UserUrlGuard
from tests.hivemind.cloud.servers import URL, Server, served

AZURE = {"appId": "id", "password": "s", "tenant": "t"}


@pytest.fixture
def own_server() -> Iterator[tuple[str, list[str]]]:
    """The URL of a server on loopback that is a metadata server and EC2, and the requests that it got."""
    asked = []

    def text(content: str) -> Any:
        def answer(request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
            token = request.headers.get("x-amz-security-token", "")
            asked.append(f"{request.method} {request.url.path} {token}".strip())
            return httpx2.Response(200, text=content)

        return answer

    key = {"AccessKeyId": "ASIA", "SecretAccessKey": "s", "Token": "temporary", "Expiration": "2099-01-01T00:00:00Z"}
    server = Server(
        {
            "PUT /latest/api/token": text("session"),
            "GET /latest/meta-data/iam/security-credentials/": text("node-role"),
            "GET /latest/meta-data/iam/security-credentials/node-role": text(json.dumps(key)),
            "POST /": text("<A/>"),
        }
    )
    with served(server, "127.0.0.1") as url:
        yield url, asked


def make_driver_cache(secret: str = "", metadata_url: str | None = None) -> DriverCache:
    return DriverCache(
        UserUrlGuard([ip_network("127.0.0.0/8")]),
        secret=lambda name: secret.encode(),
        metadata_url=metadata_url,
        rng=random.Random(1),
    )


async def test_credentials_come_from_the_instance_role(own_server: tuple[str, list[str]]) -> None:
    url, asked = own_server
    provider = CloudProvider(name="aws", provider_type="aws", region="eu-west-1", endpoint=url)
    made = make_driver_cache(metadata_url=url)
    for _ in range(2):
        await (await made.get_driver(provider)).check()
    await made.aclose()
    role = "/latest/meta-data/iam/security-credentials/"
    requests = ["PUT /latest/api/token", f"GET {role}", f"GET {role}node-role", "POST / temporary", "POST / temporary"]
    assert asked == requests, "the key is asked for once"


async def test_a_malformed_response_is_a_provider_error() -> None:
    def page(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        return {"servers": [{"id": 1}]}

    with served(Server({"GET /v1/servers": page}), "127.0.0.1") as url:
        made = make_driver_cache("token")
        provider = CloudProvider(name="h", provider_type="hetzner", region="fsn1", secret="s", endpoint=url)
        with pytest.raises(CloudAway, match="unexpected response from provider 'h': KeyError"):
            await (await made.get_driver(provider)).instances()
        await made.aclose()


async def test_an_endless_provider_response_is_aborted(autojump_clock: Any) -> None:
    class Slow:
        async def types(self) -> None:
            await trio.sleep_forever()

    with pytest.raises(CloudAway, match="provider 'h' has not responded within 25 s"):
        await ErrorTranslatingDriver("h", Slow()).types()


async def test_credentials_come_from_the_google_and_azure_metadata_servers() -> None:
    def token(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        assert request.headers.get("metadata-flavor") == "Google" or request.headers.get("metadata") == "true"
        return {"access_token": "t", "expires_in": "3599" if "azure" in str(request.url) else 3599}

    server = Server(
        {
            "GET /computeMetadata/v1/instance/service-accounts/default/token": token,
            "GET /computeMetadata/v1/project/project-id": lambda request, match: httpx2.Response(
                200, text="my-project"
            ),
            "GET /metadata/identity/oauth2/token": token,
            "GET /metadata/instance/compute": lambda request, match: {"subscriptionId": "s"},
        }
    )
    async with httpx2.AsyncClient(transport=httpx2.MockTransport(server)) as client:
        role = InstanceRoleClient(client, URL)
        assert await role.fetch_google_token() == ("t", 3599)
        assert await role.fetch_google_project() == "my-project"
        assert await role.fetch_azure_token("https://management.azure.com/") == ("t", 3599)
        assert await role.fetch_azure_subscription() == "s"
        with pytest.raises(CloudRefusal, match="the leader's machine has no role"):
            await role.fetch_aws_key()


async def test_a_service_account_signs_its_request() -> None:
    private = generate_private_key(65537, 2048)
    pem = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()

    def token(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        form = dict(httpx2.QueryParams(request.content.decode()))
        claims = jwt.decode(form["assertion"], jwt.Key.load(private.public_key(), "RS256"), audience=f"{URL}/token")
        assert (claims["iss"], claims["scope"]) == ("a@p.iam", "https://www.googleapis.com/auth/compute")
        return {"access_token": "t", "expires_in": 3599}

    server = Server({"POST /token": token})
    async with httpx2.AsyncClient(transport=httpx2.MockTransport(server)) as client:
        key = GoogleServiceAccountKey(client_email="a@p.iam", private_key=pem, token_uri=f"{URL}/token")
        assert await fetch_google_token(client, key) == ("t", 3599)


async def test_credentials_are_renewed_before_they_expire(autojump_clock: Any) -> None:
    count = 0

    async def fetch() -> tuple[AwsKey, float]:
        nonlocal count
        count += 1
        return AwsKey(str(count), "s"), 3600.0

    key = ExpiringCache(fetch)
    assert [(await key()).key_id, (await key()).key_id] == ["1", "1"]
    await trio.sleep(3400)
    assert (await key()).key_id == "2"


@pytest.mark.parametrize(
    ("kind", "secret", "expected"),
    [
        ("aws", "AKIA", "expected ACCESS_KEY_ID:SECRET_ACCESS_KEY"),
        ("aws", "", "the nodes of this cluster are not cloud machines"),
        ("gcp", "{}", "expected the JSON key of a service account"),
        ("gcp", "not JSON", "expected credentials as JSON"),
        ("azure", json.dumps({**AZURE, "tenant": ""}), "expected a field tenantId or tenant"),
        ("azure", json.dumps(AZURE), "project: expected SUBSCRIPTION/GROUP"),
        ("hetzner", "two words", "expected an API token"),
    ],
)
async def test_unreadable_secrets_are_refused(kind: Any, secret: str, expected: str) -> None:
    provider = CloudProvider(
        name="x", provider_type=kind, region="r", secret="s" if secret else "", project="g", endpoint=URL
    )
    made = make_driver_cache(secret)
    with pytest.raises(CloudRefusal, match=expected) as raised:
        await made.get_driver(provider)
    assert "AKIA" not in str(raised.value)
    await made.aclose()
