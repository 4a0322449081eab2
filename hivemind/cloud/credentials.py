"""Obtain credentials for cloud provider APIs, from a secret or from the machine's instance role.

A role's credentials come from the machine's metadata server, which has the same address in all clouds.
"""

import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import httpx2
import msgspec
import trio
from msgspec import Struct
lazy import jwt

from api.interfaces.cloud_types import CloudAway, CloudRefusal
from consensus.encoding.timestamp import parse_deadline
from hivemind.cloud.aws import AwsKey
from hivemind.cloud.http_client import Authorise, parse_json_object
from runtime.request_errors import REQUEST_ERRORS, describe_error

_RENEWAL_MARGIN_S = 300.0
"""How long before they expire credentials are renewed."""
_METADATA_TIMEOUT_S = 3.0


class ExpiringCache[T]:
    """A cached value that is fetched again shortly before it expires. Call the instance to get the value.

    `fetch` returns the value and its lifetime in seconds.
    """

    def __init__(self, fetch: Callable[[], Awaitable[tuple[T, float]]]) -> None:
        self._fetch = fetch
        self._value: T | None = None
        self._until = 0.0
        self._fetching = trio.Lock()

    async def __call__(self) -> T:
        async with self._fetching:
            if self._value is None or trio.current_time() >= self._until:
                self._value, lifetime_s = await self._fetch()
                self._until = trio.current_time() + max(lifetime_s / 2, lifetime_s - _RENEWAL_MARGIN_S)
            return self._value


def make_bearer_auth(token: Callable[[], Awaitable[str]]) -> Authorise:
    async def authorise(request: httpx2.Request) -> None:
        request.headers["Authorization"] = f"Bearer {await token()}"

    return authorise


class GoogleServiceAccountKey(Struct, frozen=True):
    """The JSON key file of a Google Cloud service account."""

    client_email: str
    private_key: str
    token_uri: str
    project_id: str = ""
    private_key_id: str = ""


async def fetch_google_token(client: httpx2.AsyncClient, key: GoogleServiceAccountKey) -> tuple[str, float]:
    """Exchange a service account key for an access token (RFC 7523).

    Return the token and its lifetime in seconds.
    """
    now_s = int(time.time())
    claims = {
        "iss": key.client_email,
        "scope": "https://www.googleapis.com/auth/compute",
        "aud": key.token_uri,
        "iat": now_s,
        "exp": now_s + 3600,
    }
    headers = {"kid": key.private_key_id} if key.private_key_id else None
    try:
        signed = jwt.encode(claims, jwt.Key.load(key.private_key, "RS256"), headers=headers)
    except (ValueError, TypeError, jwt.PyJWTError) as error:
        raise CloudRefusal(f"the secret's private_key is invalid: {error}") from error
    form = {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": signed}
    return await _fetch_oauth_token(client, key.token_uri, form)


class AzureServicePrincipal(Struct, frozen=True, kw_only=True):
    """The credentials of an Azure service principal. `authority` is the URL of the login server."""

    tenant: str
    client_id: str
    client_secret: str
    subscription: str
    authority: str


async def fetch_azure_token(client: httpx2.AsyncClient, key: AzureServicePrincipal, resource: str) -> tuple[str, float]:
    form = {
        "grant_type": "client_credentials",
        "client_id": key.client_id,
        "client_secret": key.client_secret,
        "scope": f"{resource.rstrip('/')}/.default",
    }
    return await _fetch_oauth_token(client, f"{key.authority.rstrip('/')}/{key.tenant}/oauth2/v2.0/token", form)


async def _fetch_oauth_token(client: httpx2.AsyncClient, url: str, form: Mapping[str, str]) -> tuple[str, float]:
    try:
        answer = await client.post(url, data=dict(form))
    except REQUEST_ERRORS as error:
        raise CloudAway(f"{url}: {describe_error(error)}", refused=True) from error
    content = parse_json_object(answer)
    if answer.is_success and "access_token" in content:
        return str(content["access_token"]), float(content.get("expires_in", 3600))
    words = content.get("error_description") or content.get("error") or f"responded with {answer.status_code}"
    if answer.status_code >= 500 or answer.status_code == 429:
        raise CloudAway(f"{url}: {words}", refused=True)
    raise CloudRefusal(f"the credentials were rejected: {words}")


class InstanceRoleClient:
    """Fetches the credentials of this machine's instance role from the metadata server at `url`."""

    def __init__(self, client: httpx2.AsyncClient, url: str) -> None:
        self._client = client
        self._url = url.rstrip("/")

    async def fetch_aws_key(self) -> tuple[AwsKey, float]:
        """Fetch the role's temporary AWS key with IMDSv2. Return the key and its lifetime in seconds."""
        session = (
            await self._request_metadata("PUT", "/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "300"})
        ).text
        headers = {"X-aws-ec2-metadata-token": session}
        path = "/latest/meta-data/iam/security-credentials/"
        role = (await self._request_metadata("GET", path, headers)).text.strip().partition("\n")[0]
        found = self._json(await self._request_metadata("GET", path + role, headers))
        lifetime_s = parse_deadline(found["Expiration"]) - time.time()
        return AwsKey(found["AccessKeyId"], found["SecretAccessKey"], found["Token"]), lifetime_s

    async def fetch_google_token(self) -> tuple[str, float]:
        found = self._json(await self._request_google_metadata("instance/service-accounts/default/token"))
        return found["access_token"], float(found["expires_in"])

    async def fetch_google_project(self) -> str:
        return (await self._request_google_metadata("project/project-id")).text.strip()

    async def fetch_azure_token(self, resource: str) -> tuple[str, float]:
        params = {"api-version": "2018-02-01", "resource": resource}
        found = self._json(
            await self._request_metadata("GET", "/metadata/identity/oauth2/token", {"Metadata": "true"}, params)
        )
        return found["access_token"], float(found["expires_in"])

    async def fetch_azure_subscription(self) -> str:
        params = {"api-version": "2021-02-01"}
        return str(
            self._json(await self._request_metadata("GET", "/metadata/instance/compute", {"Metadata": "true"}, params))[
                "subscriptionId"
            ]
        )

    async def _request_google_metadata(self, path: str) -> httpx2.Response:
        return await self._request_metadata("GET", f"/computeMetadata/v1/{path}", {"Metadata-Flavor": "Google"})

    async def _request_metadata(
        self, method: str, path: str, headers: Mapping[str, str], params: Mapping[str, str] | None = None
    ) -> httpx2.Response:
        try:
            answer = await self._client.request(
                method, self._url + path, headers=dict(headers), params=params, timeout=_METADATA_TIMEOUT_S
            )
        except REQUEST_ERRORS as error:
            raise CloudRefusal(
                "the leader's machine has no role: set `secret`, or give a role to all machines of the cluster"
            ) from error
        if not answer.is_success:
            raise CloudRefusal(
                f"the leader's machine has no role: its metadata server responded with {answer.status_code}"
            )
        return answer

    @staticmethod
    def _json(answer: httpx2.Response) -> Any:
        try:
            return msgspec.json.decode(answer.content)
        except msgspec.DecodeError as error:
            raise CloudAway(f"the metadata server's response is not JSON: {error}") from error
