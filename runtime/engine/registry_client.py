"""An HTTP client for reading manifests, blobs and tags from external image registries.

Image pulls are done by the container engine, not by this client.

Credentials are never sent before the registry asks for them, because GHCR and ECR Public reject such requests without
an authentication challenge. Credentials go only to the registry and to the token server that it names.

Sources: the OCI distribution specification, and https://distribution.github.io/distribution/spec/auth/token/
"""

import base64
import hashlib
import ipaddress
import math
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Any

import anyio
import anyio.to_thread
import httpx2
import msgspec
from msgspec import Struct

from runtime.engine.registry_challenge import Challenge, parse_challenge
from runtime.engine.registry_login import get_registry_api_host
from runtime.request_errors import REQUEST_ERRORS, describe_error, parse_retry_after_s

_Write = Callable[[bytes], Awaitable[object]]
MAX_DOCUMENT_BYTES = 16 * 1024 * 1024
"""The maximum size of a manifest, a token, or all pages of a tag list. Registries accept manifests of 4 MiB."""
_MAX_REDIRECTS = 10
_RETRY_DELAYS_S = (0.5, 1.0, 2.0, 4.0)
"""The delay before each retry of a request, unless the registry asks for a longer one."""
_RETRYABLE_STATUSES = (429, 502, 503, 504)
_TOKEN_LIFETIME_S = 60.0
"""The lifetime of a token whose server does not state one, as in the specification."""
_TOKEN_MARGIN_S = 5.0
"""A token is not used this close to its expiry: ECR Public responds to an expired token with 400 and no challenge."""
_ACCEPT = ", ".join(
    (
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.docker.distribution.manifest.v2+json",
    )
)
_REPOSITORY = re.compile(r"[A-Za-z0-9][\w.-]*(/[A-Za-z0-9][\w.-]*)*", re.ASCII)
_TAG = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}")


class RegistryError(Exception):
    """A registry request failed. The message is for users, and is worded to follow the registry's name."""


class AccessRefused(RegistryError):
    """Access was denied, with or without credentials. Many registries respond the same for a missing repository."""


class NotInRegistry(RegistryError):
    """The registry has no such repository, manifest or blob."""


class Descriptor(Struct, frozen=True, rename="camel"):
    """An OCI descriptor: a manifest's reference to a blob."""

    digest: str
    size: int
    media_type: str = ""
    platform: dict[str, Any] | None = None


class Manifest(Struct, frozen=True):
    """The manifest of an image or another artifact. An image index has only `manifests`."""

    layers: list[Descriptor] | None = None
    config: Descriptor | None = None
    manifests: list[Descriptor] | None = None


class _Tags(Struct, frozen=True):
    tags: list[str] | None = None


class _Token(Struct, frozen=True):
    token: str | None = None
    access_token: str | None = None
    expires_in: float | None = None


class _Error(Struct, frozen=True):
    code: str | None = None
    message: str | None = None


class _ErrorBody(Struct, frozen=True):
    """An error response body, in any of three formats.

    The OCI specification uses `errors`, Docker Hub uses `details`, and OAuth 2 uses `error_description`.
    """

    errors: list[_Error] | None = None
    details: str | None = None
    error_description: str | None = None


class _BufferedResponse(Struct, frozen=True):
    response: httpx2.Response
    body: bytes


class _CachedAuthorization(Struct, frozen=True):
    """A cached Authorization header value and its expiry time."""

    authorization: str
    until_s: float


class RegistryClient:
    """A read-only client for one registry, with one set of credentials.

    Its methods raise RegistryError, and have no timeout of their own.

    Args:
        host: the registry's host and port, as in image names.
        username: "" if `password` is an identity token (OAuth 2); None for anonymous access.
        patience_s: the total time that a request may wait between retries while the registry is busy or rate-limiting.
        is_plain: whether to use plain HTTP; None means only for loopback addresses, as engines do by default.
    """

    def __init__(
        self,
        http: httpx2.AsyncClient,
        host: str,
        username: str | None = None,
        password: str | None = None,
        *,
        patience_s: float = 30.0,
        is_plain: bool | None = None,
    ) -> None:
        try:
            url = httpx2.URL(f"https://{get_registry_api_host(host)}/v2/")
        except httpx2.InvalidURL, UnicodeError:
            raise RegistryError(f"has no valid host: {host!r}") from None
        self._is_plain = is_plain
        self._url = httpx2.URL(f"http://{host}/v2/") if is_plain or (is_plain is None and _is_loopback(url)) else url
        self._http = http
        self._login = (username or "", password or "") if username or password else None
        self._patience_s = patience_s
        # By server, repository and kind of request: ACR has different scopes for tags and for content.
        self._challenges: dict[tuple[str, str, bool], Challenge] = {}
        self._grants: dict[tuple[str, Challenge], _CachedAuthorization] = {}

    async def resolve(self, repository: str, reference: str) -> str | None:
        """Resolve a tag or digest to a digest, or return None if the registry does not report it.

        Docker Hub does not count this request as a pull.
        """
        answer = await self._request("HEAD", repository, self._build_manifest_url(repository, reference))
        digest: str = answer.response.headers.get("Docker-Content-Digest", "")
        if _DIGEST.fullmatch(reference):
            return reference if digest == reference else None
        return digest if _DIGEST.fullmatch(digest) else None

    async def fetch_manifest(self, repository: str, reference: str) -> Manifest:
        """Fetch the manifest for a tag or digest, and verify it against the requested or reported digest."""
        answer = await self._request("GET", repository, self._build_manifest_url(repository, reference))
        digest = reference if _DIGEST.fullmatch(reference) else answer.response.headers.get("Docker-Content-Digest", "")
        if _DIGEST.fullmatch(digest):
            await _check_digest(answer.body, digest)
        return _decode(answer.body, Manifest, "manifest")

    async def fetch_blob(self, repository: str, blob: Descriptor, *, max_bytes: int) -> bytes:
        """Return the content of `blob`, checked against its digest."""
        if not _DIGEST.fullmatch(blob.digest):
            raise RegistryError(f"sent a manifest with the invalid digest {blob.digest[:200]!r}")
        if blob.size > max_bytes:
            raise RegistryError(f"has {blob.size} bytes in {blob.digest}; expected {max_bytes >> 20} MiB at most")
        url = self._build_url(repository, f"blobs/{blob.digest}")
        answer = await self._request("GET", repository, url, max_bytes=max_bytes, is_blob=True)
        await _check_digest(answer.body, blob.digest)
        return answer.body

    async def stream_blob(self, repository: str, blob: Descriptor, write: _Write) -> None:
        """Stream a blob of any size to `write`. The caller must verify its digest."""
        if not _DIGEST.fullmatch(blob.digest):
            raise RegistryError(f"sent a manifest with the invalid digest {blob.digest[:200]!r}")
        url, max_bytes = self._build_url(repository, f"blobs/{blob.digest}"), max(blob.size, MAX_DOCUMENT_BYTES)
        await self._request("GET", repository, url, max_bytes=max_bytes, is_blob=True, write=write)

    async def list_tags(self, repository: str) -> list[str]:
        """Return all tags of a repository, following pagination. Credentials may allow pulling but not listing."""
        url, size = self._build_url(repository, "tags/list"), 0
        tags: list[str] = []
        seen = {url}
        while True:
            answer = await self._request("GET", repository, url, is_list=True)
            tags += _decode(answer.body, _Tags, "list of tags").tags or ()
            if (link := answer.response.links.get("next")) is None:
                return tags
            url, size = _resolve_url(answer.response.url, link["url"]), size + len(answer.body)
            if _format_origin(url) not in (_format_origin(self._url), _format_origin(answer.response.url)):
                raise RegistryError(f"has the next page of tags at {_format_origin(url)}; expected the same host")
            if url in seen or size > MAX_DOCUMENT_BYTES:
                raise RegistryError("sent a list of tags that does not end")
            seen.add(url)

    def _build_url(self, repository: str, path: str) -> httpx2.URL:
        if not _REPOSITORY.fullmatch(repository):
            raise RegistryError(f"cannot have {repository!r}: expected a name of letters, digits and . _ - /")
        return _resolve_url(self._url, f"{repository}/{path}")

    def _build_manifest_url(self, repository: str, reference: str) -> httpx2.URL:
        if not (_TAG.fullmatch(reference) or _DIGEST.fullmatch(reference)):
            raise RegistryError(f"cannot have {reference!r}: expected a tag, or sha256: and 64 hexadecimal digits")
        return self._build_url(repository, f"manifests/{reference}")

    async def _request(
        self,
        method: str,
        repository: str,
        url: httpx2.URL,
        *,
        max_bytes: int = MAX_DOCUMENT_BYTES,
        is_list: bool = False,
        is_blob: bool = False,
        write: _Write | None = None,
    ) -> _BufferedResponse:
        """Send a request, authenticating when challenged, and return the successful response."""

        def build(place: httpx2.URL) -> httpx2.Request:
            headers = {} if is_list or is_blob else {"Accept": _ACCEPT}
            challenge = self._challenges.get((_format_origin(place), repository, is_list))
            if challenge is not None and (grant := self._find_cached_authorization(place, challenge)) is not None:
                headers["Authorization"] = grant.authorization
            return self._http.build_request(method, place, headers=headers)

        granted: set[tuple[str, Challenge]] = set()
        for _ in range(_MAX_REDIRECTS):
            # A blob is verified by its digest, so a redirect to plain HTTP storage is acceptable.
            answer = await self._send_with_redirects(build, url, max_bytes, may_downgrade=is_blob, write=write)
            url, response = answer.response.url, answer.response
            challenge = parse_challenge(response.headers.get("WWW-Authenticate", ""))
            if response.status_code != 401 or challenge is None:
                break
            if challenge.realm and not challenge.scopes:
                challenge = Challenge(challenge.realm, challenge.service, (f"repository:{repository}:pull",))
            key = (_format_origin(url), challenge)
            if key in granted:
                break
            self._challenges[_format_origin(url), repository, is_list] = challenge
            known = self._find_cached_authorization(url, challenge)
            if known is None or known.authorization == response.request.headers.get("Authorization"):
                if not challenge.realm and self._find_login(url) is None:
                    break
                self._grants[key] = await self._obtain_authorization(url, challenge)
                granted.add(key)
        if not response.is_success:
            raise self._make_request_error(answer, url)
        return answer

    def _find_cached_authorization(self, url: httpx2.URL, challenge: Challenge) -> _CachedAuthorization | None:
        grant = self._grants.get((_format_origin(url), challenge))
        return grant if grant is not None and anyio.current_time() < grant.until_s else None

    def _find_login(self, url: httpx2.URL) -> tuple[str, str] | None:
        """Return the credentials for challenges from `url`, or None for a server that the registry redirected to."""
        return self._login if _format_origin(url) == _format_origin(self._url) else None

    async def _obtain_authorization(self, url: httpx2.URL, challenge: Challenge) -> _CachedAuthorization:
        """Obtain an Authorization header that satisfies the challenge from `url`."""
        login = self._find_login(url)
        if not challenge.realm:
            assert login is not None
            return _CachedAuthorization(basic_authorization(*login), math.inf)
        realm = _resolve_url(url, challenge.realm)
        is_local = _is_loopback(realm) and _is_loopback(url)
        if realm.scheme != "https" and not is_local and not (self._is_plain and realm.host == self._url.host):
            raise RegistryError(f"is not safe: its credentials would go to {_format_origin(realm)} in plain text")
        service: Mapping[str, str] = {"service": challenge.service} if challenge.service else {}
        query = realm.copy_merge_params({**service, "scope": list(challenge.scopes)})

        def build(place: httpx2.URL) -> httpx2.Request:
            if login is None or _format_origin(place) != _format_origin(realm):
                return self._http.build_request("GET", place)
            if login[0]:
                return self._http.build_request("GET", place, headers={"Authorization": basic_authorization(*login)})
            form = {"grant_type": "refresh_token", "refresh_token": login[1], "client_id": "hivemind", **service}
            return self._http.build_request("POST", place, data={**form, "scope": " ".join(challenge.scopes)})

        answer = await self._send_with_redirects(
            build, realm if login is not None and not login[0] else query, MAX_DOCUMENT_BYTES
        )
        if answer.response.status_code == 404:
            raise RegistryError(f"names the token server {_format_origin(realm)}, which responded with 404")
        if not answer.response.is_success:
            raise self._make_request_error(answer, url)
        document = _decode(answer.body, _Token, "token")
        token = document.token or document.access_token or ""
        if not re.fullmatch(r"[!-~]+", token):
            raise RegistryError("sent no valid token")
        lifetime_s = max(document.expires_in or 0.0, _TOKEN_LIFETIME_S)
        return _CachedAuthorization(f"Bearer {token}", anyio.current_time() + lifetime_s - _TOKEN_MARGIN_S)

    async def _send_with_redirects(
        self,
        build: Callable[[httpx2.URL], httpx2.Request],
        url: httpx2.URL,
        max_bytes: int,
        *,
        may_downgrade: bool = False,
        write: _Write | None = None,
    ) -> _BufferedResponse:
        """Send a request, following redirects and retrying while the server is busy.

        `build` creates the request for each URL, and so decides which credentials that URL gets.
        """
        pauses_s, patience_s, redirects = list(_RETRY_DELAYS_S), self._patience_s, 0
        while True:
            answer = await self._send(build(url), max_bytes, write)
            response = answer.response
            if response.has_redirect_location:
                before, url, redirects = url, _resolve_url(url, response.headers["Location"]), redirects + 1
                if redirects > _MAX_REDIRECTS:
                    raise RegistryError(f"redirects more than {_MAX_REDIRECTS} times")
                if (before.scheme, url.scheme) == ("https", "http") and not may_downgrade:
                    raise RegistryError(f"is not safe: it redirects to {_format_origin(url)} in plain text")
                continue
            if response.status_code not in _RETRYABLE_STATUSES or not pauses_s:
                return answer
            pause_s = max(pauses_s.pop(0), parse_retry_after_s(response))
            if pause_s > patience_s:
                return answer
            patience_s -= pause_s
            await anyio.sleep(pause_s)

    async def _send(self, request: httpx2.Request, max_bytes: int, write: _Write | None) -> _BufferedResponse:
        """Send a single HTTP request and read its body, up to `max_bytes`.

        If `write` is given, the body of a successful response is streamed to it instead of being buffered.
        """
        pieces, size = [], 0
        try:
            response = await self._http.send(request, stream=True, follow_redirects=False)
            async with aclosing(response), aclosing(response.aiter_bytes()) as body:
                async for piece in body:
                    if write is not None and response.is_success:
                        await write(piece)
                    else:
                        max_bytes = max_bytes if write is None else MAX_DOCUMENT_BYTES
                        pieces.append(piece)
                    size += len(piece)
                    if size > max_bytes:
                        raise RegistryError(f"sent too much: expected {max_bytes >> 20} MiB at most")
        except REQUEST_ERRORS as error:
            where = (
                "" if _format_origin(request.url) == _format_origin(self._url) else f" at {_format_origin(request.url)}"
            )
            raise RegistryError(f"cannot be reached{where}: {describe_error(error)}") from None
        return _BufferedResponse(response, await _run_in_thread_if_large(size, lambda: b"".join(pieces)))

    def _make_request_error(self, answer: _BufferedResponse, url: httpx2.URL) -> RegistryError:
        """Return the error for a failed request to `url`, or to its token server."""
        status, message = answer.response.status_code, _parse_error_message(answer.body)
        if self._login is not None and self._login[1]:
            message = message.replace(self._login[1], "<hidden>")
        said = f"({status}): {message[:300]}" if message else f"({status})"
        if status == 404:
            return NotInRegistry(f"did not find it {said}")
        if _format_origin(url) != _format_origin(self._url):
            return RegistryError(f"redirects to {_format_origin(url)}, which failed {said}")
        if status in (401, 403):
            return AccessRefused(
                f"refused {'access without credentials' if self._login is None else 'the credentials'} {said}"
            )
        wait_s = parse_retry_after_s(answer.response)
        advice = f"; try again in {wait_s:.0f} s" if wait_s else ""
        return RegistryError(f"{'limits the rate of requests' if status == 429 else 'failed'} {said}{advice}")


def basic_authorization(username: str, password: str | None) -> str:
    """Return the value of the header Authorization for basic authentication."""
    return "Basic " + base64.b64encode(f"{username}:{password or ''}".encode()).decode()


def _format_origin(url: httpx2.URL) -> str:
    """Return a URL's scheme, host and port. Messages show only this much, because the query may hold a signature."""
    return f"{url.scheme}://{url.netloc.decode()}"


def _is_loopback(url: httpx2.URL) -> bool:
    try:
        return ipaddress.ip_address(url.host).is_loopback
    except ValueError:
        return url.raw_host == b"localhost"


def _resolve_url(base: httpx2.URL, link: str) -> httpx2.URL:
    try:
        url = base.join(link)
        if url.scheme in ("http", "https") and url.host:
            # Otherwise the HTTP client would send the URL's credentials instead of the token.
            return url.copy_with(userinfo=b"") if url.userinfo else url
    except (httpx2.InvalidURL, ValueError) as error:
        raise RegistryError(f"sent an invalid URL: {error}") from None
    raise RegistryError("sent an invalid URL: expected http:// or https:// and a host")


def _decode[T](body: bytes, kind: type[T], name: str) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise RegistryError(f"sent no valid {name}: {error}") from None


def _parse_error_message(body: bytes) -> str:
    """Extract the error message from a response body as one printable line, or "" if the format is unknown."""
    try:
        failure = _decode(body, _ErrorBody, "error")
    except RegistryError:
        return ""
    texts = [*(each.message or each.code for each in failure.errors or ()), failure.details, failure.error_description]
    line = "; ".join(filter(None, texts))[:10_000]
    return " ".join("".join(letter if letter.isprintable() else " " for letter in line).split())


async def _check_digest(content: bytes, digest: str) -> None:
    algorithm = digest.partition(":")[0]
    found = (
        f"{algorithm}:"
        f"{await _run_in_thread_if_large(len(content), lambda: hashlib.new(algorithm, content).hexdigest())}"
    )
    if found != digest:
        raise RegistryError(f"sent other content than {digest}: its digest is {found}")


async def _run_in_thread_if_large[T](size: int, work: Callable[[], T]) -> T:
    """Run `work`, which processes `size` bytes, in a thread if it would block the event loop for milliseconds."""
    return await anyio.to_thread.run_sync(work) if size > 1024 * 1024 else work()
