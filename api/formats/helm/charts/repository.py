"""Fetches Helm charts from HTTP and OCI repositories.

https://helm.sh/docs/topics/chart_repository/
"""

from collections.abc import Awaitable, Callable, Mapping
from urllib.parse import urljoin, urlsplit

import httpx2
import trio
from msgspec.structs import replace

from api.formats.helm.charts import repository_index
from api.formats.helm.charts.chart_archive import MAX_BYTES
from api.formats.helm.charts.model import ChartError, ChartRepository, ChartSearchCriteria, ChartVersion
from api.formats.helm.charts.oci_registry import fetch_from_registry
from runtime.engine.errors import LoginUnavailable
from runtime.engine.registry_client import basic_authorization
from runtime.engine.registry_login import NoLogins, RegistryLogins
from runtime.request_errors import REQUEST_ERRORS, describe_error
from runtime.ssrf_protection import UserUrlGuard

_TIMEOUT_S = 60.0


async def fetch(
    urls: UserUrlGuard,
    repository: ChartRepository,
    chart: str,
    version: str = "",
    *,
    devel: bool = False,
    logins: RegistryLogins | None = None,
) -> bytes:
    """Fetch the archive of the newest version of `chart` that satisfies `version`. Raises ChartError."""

    async def work(source: RepositoryClient) -> bytes:
        if not chart:
            return await source.download(repository.url)
        if repository.is_oci:
            return await source.fetch_from_registry(repository, chart, version, devel=devel)
        return await source.fetch_from_index(chart, version, devel=devel)

    return await _run_with_repository_client(urls, repository, work, logins)


async def search(urls: UserUrlGuard, repository: ChartRepository, wanted: ChartSearchCriteria) -> list[ChartVersion]:
    """Search a repository's index, and return the matching chart versions. Raises ChartError."""
    if repository.is_oci:
        raise ChartError(
            "registries cannot be searched; name the chart, as in `hivemind helm show chart REPOSITORY/CHART`"
        )

    async def work(source: RepositoryClient) -> list[ChartVersion]:
        data = await source.fetch_index()
        return await trio.to_thread.run_sync(lambda: list(repository_index.search(data, wanted)))

    return await _run_with_repository_client(urls, repository, work)


async def _run_with_repository_client[T](
    urls: UserUrlGuard,
    repository: ChartRepository,
    work: Callable[[RepositoryClient], Awaitable[T]],
    logins: RegistryLogins | None = None,
) -> T:
    try:
        with trio.fail_after(_TIMEOUT_S):
            async with urls.client(timeout_s=_TIMEOUT_S, follow_redirects=True) as client:
                return await work(RepositoryClient(client, repository, logins or NoLogins()))
    except REQUEST_ERRORS as error:
        raise ChartError(f"repository {repository}: {describe_error(error)}") from None
    except trio.TooSlowError:
        raise ChartError(f"repository {repository} did not respond within {_TIMEOUT_S:g} s") from None


class RepositoryClient:
    """A client for one repository, which lives for the duration of one request."""

    def __init__(self, client: httpx2.AsyncClient, repository: ChartRepository, logins: RegistryLogins) -> None:
        self._client = client
        self._repository = repository
        self._logins = logins

    async def _get(self, url: str, headers: Mapping[str, str]) -> httpx2.Response:
        """Send a GET request. Raises ChartError if the response is too large."""
        async with self._client.stream("GET", url, headers=dict(headers)) as response:
            pieces, size = [], 0
            async for piece in response.aiter_bytes():
                pieces.append(piece)
                size += len(piece)
                if size > MAX_BYTES:
                    raise ChartError(f"{url}: expected {MAX_BYTES >> 20} MiB at most")
            # Use a thread, because joining 15 MB takes 20 ms.
            response._content = await trio.to_thread.run_sync(b"".join, pieces)
            return response

    @property
    def _basic_auth_headers(self) -> dict[str, str]:
        username, password = self._repository.username, self._repository.password
        return {} if username is None else {"Authorization": basic_authorization(username, password)}

    def _get_body_or_raise(self, response: httpx2.Response, url: str) -> bytes:
        if response.status_code in (401, 403):
            raise ChartError(f"repository {self._repository} refused the credentials ({response.status_code})")
        if not response.is_success:
            raise ChartError(f"{url}: status {response.status_code}")
        return response.content

    async def download(self, url: str) -> bytes:
        return self._get_body_or_raise(await self._get(url, self._basic_auth_headers), url)

    async def fetch_index(self) -> bytes:
        url = f"{self._repository.url.rstrip('/')}/index.yaml"
        data = self._get_body_or_raise(await self._get(url, self._basic_auth_headers), url)
        return await trio.to_thread.run_sync(repository_index.convert_json_index_to_lines, data)

    async def fetch_from_index(self, chart: str, version: str, *, devel: bool = False) -> bytes:
        base = f"{self._repository.url.rstrip('/')}/"
        data = await self.fetch_index()
        found = await trio.to_thread.run_sync(
            lambda: repository_index.choose_newest_matching_version(data, chart, version, devel=devel)
        )
        if found is None:
            raise ChartError(f"repository {self._repository} has no chart {chart!r}")
        chosen, item = found
        urls = item.get("urls") or ()
        if not urls:
            raise ChartError(f"chart {chart!r} {chosen}: expected a URL in index.yaml")
        url = urljoin(base, str(urls[0]))
        if url.startswith("oci://"):
            place, _, name = url.rpartition("/")
            other = ChartRepository(url=place, namespace=self._repository.namespace)
            return await self.fetch_from_registry(other, name, "" if ":" in name else chosen)
        # Do not send the credentials if the chart is on another host, or its URL drops TLS.
        same = urlsplit(url)[:2] in (urlsplit(base)[:2], ("https", urlsplit(base).netloc))
        return self._get_body_or_raise(await self._get(url, self._basic_auth_headers if same else {}), url)

    async def fetch_from_registry(
        self, repository: ChartRepository, chart: str, version: str, *, devel: bool = False
    ) -> bytes:
        """Fetch a chart from an OCI registry, with the repository's credentials or else those of its namespace."""
        if repository.namespace and repository.username is None:
            image = f"{repository.url.removeprefix('oci://')}/{chart}"
            try:
                login = await self._logins.login_for(image, repository.namespace)
            except LoginUnavailable as error:
                raise ChartError(str(error)) from None
            if login is not None:
                repository = replace(repository, username=login.username, password=login.password)
        return await fetch_from_registry(self._client, repository, chart, version, devel=devel)
