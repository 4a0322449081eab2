"""Fetches charts from HTTP and OCI repositories.

https://helm.sh/docs/topics/chart_repository/ and https://helm.sh/docs/topics/registries/
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar
from urllib.parse import urljoin, urlsplit

import httpx2
import trio

from api.formats.helm.charts import index
from api.formats.helm.charts.chart import MAX_BYTES, parse_yaml
from api.formats.helm.charts.model import ChartError, ChartRepository, ChartSearch, ChartVersion
from api.formats.helm.charts.versions import find_newest
from runtime.engine.registry_token import PlainTextLogin, authorization, basic_authorization, scheme_of
from runtime.request_errors import REQUEST_ERRORS
from runtime.user_urls import UserUrls

T = TypeVar("T")
_LAYER = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"
_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
_TIMEOUT_S = 60.0


async def fetch(
    urls: UserUrls, repository: ChartRepository, chart: str, version: str = "", *, devel: bool = False
) -> bytes:
    """Fetch a chart, as `HelmCharts.fetch` describes."""

    async def work(source: Source) -> bytes:
        if not chart:
            return await source.download(repository.url)
        return await (source.fetch_from_registry if repository.is_oci else source.fetch_from_index)(
            chart, version, devel=devel
        )

    return await _ask(urls, repository, work)


async def search(urls: UserUrls, repository: ChartRepository, wanted: ChartSearch) -> list[ChartVersion]:
    """Search a repository, as `HelmCharts.search` describes."""
    if repository.is_oci:
        raise ChartError(
            "registries cannot be searched; name the chart, as in `hivemind helm show chart REPOSITORY/CHART`"
        )

    async def work(source: Source) -> list[ChartVersion]:
        data = await source.index()
        return await trio.to_thread.run_sync(lambda: list(index.search(data, wanted)))

    return await _ask(urls, repository, work)


async def _ask(urls: UserUrls, repository: ChartRepository, work: Callable[[Source], Awaitable[T]]) -> T:
    try:
        with trio.fail_after(_TIMEOUT_S):
            async with urls.client(timeout_s=_TIMEOUT_S, follow_redirects=True) as client:
                return await work(Source(client, repository))
    except REQUEST_ERRORS as error:
        raise ChartError(f"repository {repository}: {str(error) or type(error).__name__}") from None
    except trio.TooSlowError:
        raise ChartError(f"repository {repository} did not answer within {_TIMEOUT_S:g} s") from None


class Source:
    """A repository, for the time of one request."""

    def __init__(self, client: httpx2.AsyncClient, repository: ChartRepository) -> None:
        self._client = client
        self._repository = repository

    async def _get(self, url: str, headers: Mapping[str, str]) -> httpx2.Response:
        """Send a GET request. Raises ChartError if the answer is too long."""
        async with self._client.stream("GET", url, headers=dict(headers)) as response:
            pieces, size = [], 0
            async for piece in response.aiter_bytes():
                pieces.append(piece)
                size += len(piece)
                if size > MAX_BYTES:
                    raise ChartError(f"{url}: expected {MAX_BYTES >> 20} MiB at most")
            # In a thread, because 15 MB take 20 ms.
            response._content = await trio.to_thread.run_sync(b"".join, pieces)
            return response

    @property
    def _basic(self) -> dict[str, str]:
        username, password = self._repository.username, self._repository.password
        return {} if username is None else {"Authorization": basic_authorization(username, password)}

    def _check(self, response: httpx2.Response, url: str) -> bytes:
        if response.status_code in (401, 403):
            raise ChartError(f"repository {self._repository} refused the login ({response.status_code})")
        if not response.is_success:
            raise ChartError(f"{url}: status {response.status_code}")
        return response.content

    async def download(self, url: str) -> bytes:
        return self._check(await self._get(url, self._basic), url)

    async def index(self) -> bytes:
        url = f"{self._repository.url.rstrip('/')}/index.yaml"
        data = self._check(await self._get(url, self._basic), url)
        return await trio.to_thread.run_sync(index.split_json_lines, data)

    async def fetch_from_index(self, chart: str, version: str, *, devel: bool = False) -> bytes:
        base = f"{self._repository.url.rstrip('/')}/"
        data = await self.index()
        found = await trio.to_thread.run_sync(lambda: index.choose_version(data, chart, version, devel=devel))
        if found is None:
            raise ChartError(f"repository {self._repository} has no chart {chart!r}")
        chosen, item = found
        urls = item.get("urls") or ()
        if not urls:
            raise ChartError(f"chart {chart!r} {chosen}: expected a URL in index.yaml")
        url = urljoin(base, str(urls[0]))
        if url.startswith("oci://"):
            other = ChartRepository(name=self._repository.name, url=url.rpartition("/")[0])
            name, _, tag = url.rpartition("/")[2].partition(":")
            return await Source(self._client, other).fetch_from_registry(name, tag or chosen)
        # Charts may be on another host, which must not get the login.
        same = urlsplit(url).netloc == urlsplit(base).netloc
        return self._check(await self._get(url, self._basic if same else {}), url)

    async def fetch_from_registry(self, chart: str, version: str, *, devel: bool = False) -> bytes:
        parts = urlsplit(self._repository.url)
        base = f"{scheme_of(parts.netloc)}://{parts.netloc}/v2{parts.path.rstrip('/')}/{chart}"
        headers = dict(self._basic)
        listed = await self._get(f"{base}/tags/list", headers)
        if listed.status_code == 401:
            headers = await self._fetch_token(listed.headers.get("www-authenticate", ""))
            listed = await self._get(f"{base}/tags/list", headers)
        if listed.status_code == 404:
            raise ChartError(f"repository {self._repository} has no chart {chart!r}")
        # A tag cannot have a plus sign.
        tags = [str(tag).replace("_", "+") for tag in parse_yaml(self._check(listed, base), base).get("tags") or ()]
        while "next" in listed.links:
            url = urljoin(f"{base}/tags/list", listed.links["next"]["url"])
            if urlsplit(url).netloc != parts.netloc:
                raise ChartError(f"{base}/tags/list: expected the next page on the same host, got {url}")
            listed = await self._get(url, headers)
            tags += [str(tag).replace("_", "+") for tag in parse_yaml(self._check(listed, url), url).get("tags") or ()]
        chosen = find_newest(tags, version, devel=devel)
        if chosen is None:
            raise index.make_version_error(chart, version, tags)
        url = f"{base}/manifests/{chosen.replace('+', '_')}"
        manifest = parse_yaml(self._check(await self._get(url, {**headers, "Accept": _MANIFEST}), url), url)
        layer = next((each for each in manifest.get("layers") or () if each.get("mediaType") == _LAYER), None)
        if layer is None:
            raise ChartError(f"{url}: expected a Helm chart")
        blob = f"{base}/blobs/{layer['digest']}"
        return self._check(await self._get(blob, headers), blob)

    async def _fetch_token(self, challenge: str) -> dict[str, str]:
        """Return the headers that the registry asks for. Raises ChartError."""
        repository = self._repository
        try:
            allowed = await authorization(self._client, challenge, repository.username, repository.password)
        except PlainTextLogin as error:
            raise ChartError(f"repository {repository}: {error}") from None
        except ValueError:
            allowed = None
        if allowed is None:
            raise ChartError(f"repository {repository} refused the login (401)")
        return {"Authorization": allowed}
